//! Chooses the storage instance, the actor in this node's dots, and replaces it whenever the node may have lost a
//! write.
//!
//! When a replica coordinates a write, the object's context claims all earlier dots of the same instance as seen. That
//! is safe only if the replica still has those writes (S2). Otherwise this could happen:
//!
//! 1. n1, with the instance a, coordinates Ann's write as (a, 1), and sends it to n2. Its own write to the disk fails.
//! 2. n1 coordinates Bob's concurrent write as (a, 2). Its context covers (a, 1), but it lacks Ann's value.
//! 3. n2 concludes that Ann's write was replaced, and drops it.
//!
//! So after step 1, n1 continues as a new instance b. The context of (b, 2) claims nothing about a, and n2 keeps both
//! values. The instance is also replaced when a partition in which it has written is lost or removed.
//!
//! The engine's *generation* is a number that rises with every failed write; it has nothing to do with a bucket's
//! generation. A [`Session`] is a generation and the instance that goes with it.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rondo_ring::{PartitionCount, PartitionId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::clock::DotClock;
use crate::engine::Engine;
use crate::store::{ServingState, Store};
use crate::versions::ActorId;

/// The storage instance for one generation of the engine. A write takes it before it reads the copy of the key on which
/// it builds.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Session {
    pub(in crate::store) generation: u64,
    pub(in crate::store) actor: ActorId,
    /// This node still has every write of this instance with a higher counter, so a new context may claim only those
    /// dots. It is 0 on a replica.
    pub(in crate::store) knows_after: u64,
}

impl Session {
    /// The session of a replica, which keeps everything that it wrote.
    pub(in crate::store) fn new(generation: u64, actor: ActorId) -> Self {
        Self { generation, actor, knows_after: 0 }
    }

    /// The session for writes that this node coordinates as a fallback. They are stored as hints, and removed after
    /// their delivery. `knows_after` is the counter up to which that may have happened.
    ///
    /// These writes get a separate instance. If this node later became a replica of the key, it would otherwise claim
    /// all their dots without having their values.
    pub(in crate::store) fn for_fallback(self, knows_after: u64) -> Self {
        let actor = ActorId(xxh3_64_with_seed(b"standing in for the owners", self.actor.0));
        Self { actor, knows_after, ..self }
    }
}

/// The partitions in which the current instance may have made a dot. Losing any other partition is no reason to replace
/// the instance. That matters because each new instance makes the contexts of the keys that it writes longer.
#[derive(Debug)]
pub(in crate::store) struct UsedPartitions(Box<[AtomicBool]>);

impl UsedPartitions {
    /// Starts with all partitions, because earlier processes may have used the same instance.
    pub(in crate::store) fn new(partitions: PartitionCount) -> Self {
        Self((0..partitions.get()).map(|_| AtomicBool::new(true)).collect())
    }

    /// Notes that the current instance makes a dot in this partition.
    pub(in crate::store) fn note(&self, partition: PartitionId) {
        let is_used = &self.0[usize::from(partition.0)];
        if !is_used.load(Ordering::Relaxed) {
            is_used.store(true, Ordering::SeqCst);
        }
    }

    fn any_of(&self, partitions: &[PartitionId]) -> bool {
        partitions.iter().any(|partition| self.0[usize::from(partition.0)].load(Ordering::SeqCst))
    }

    fn clear(&self) {
        for is_used in &self.0 {
            is_used.store(false, Ordering::SeqCst);
        }
    }
}

/// Where the dots of this node come from: the current storage instance, and the clock for its counters (S2).
pub(in crate::store) struct DotSource {
    session: Mutex<Session>,
    counters: DotClock,
}

impl DotSource {
    /// `counter` is the highest counter that an earlier process is known to have used.
    pub(in crate::store) fn new(engine: &dyn Engine, actor: ActorId, counter: u64) -> Self {
        Self { session: Mutex::new(Session::new(engine.generation(), actor)), counters: DotClock::new(counter) }
    }

    /// Sets the instance with which the store begins to serve.
    pub(in crate::store) fn begin(&self, engine: &dyn Engine, actor: ActorId) {
        *self.session.lock() = Session::new(engine.generation(), actor);
    }

    /// The instance of the last session. Unlike [`session`](Self::session), this does not replace it after a failed
    /// write.
    pub(in crate::store) fn last_instance(&self) -> ActorId {
        self.session.lock().actor
    }

    /// Returns a dot counter above all earlier ones and above `above`, and normally not below the time `now_us`. `None`
    /// if no counter is left.
    pub(in crate::store) fn next_counter(&self, above: u64, now_us: u64) -> Option<u64> {
        self.counters.next(above, now_us)
    }

    /// The highest dot counter that was issued so far.
    pub(in crate::store) fn last_counter(&self) -> u64 {
        self.counters.last()
    }

    /// The engine's generation and the instance for it, which is new if a write has failed since the last call.
    ///
    /// Call it before reading the state that a write builds on. If that state comes from a queued write that then
    /// fails, the engine fails the new write too, because its generation is outdated (E6).
    pub(in crate::store) fn session(&self, engine: &dyn Engine) -> Session {
        let mut session = self.session.lock();

        // The generation is read under the lock, so that an instance never makes dots under two generations.
        let generation = engine.generation();
        if generation != session.generation {
            let before = session.actor;
            *session = Session::new(generation, successor(before, generation));
            tracing::warn!(%before, now = %session.actor, "a write failed: new dots use a new storage instance");
        }
        *session
    }

    /// Replaces the instance if it may have written to one of these partitions, whose rows are lost or removed. Other
    /// replicas may still have those writes, and a later dot of the same instance would mark them as replaced.
    pub(in crate::store) fn replace_instance_if_used(&self, serving: &ServingState, lost: &[PartitionId]) {
        let mut session = self.session.lock();
        if serving.used_partitions.any_of(lost) {
            // Clear first. In the other order, a write under the new instance could note its partition, and have that
            // note erased.
            serving.used_partitions.clear();
            session.actor = successor(session.actor, session.generation);
        }
    }
}

impl Store {
    /// A number that changes whenever a write fails (E6).
    pub fn generation(&self) -> u64 {
        self.core.engine.generation()
    }
}

/// The next instance id. It is as random as the previous one, and the same in every run of a simulation.
fn successor(actor: ActorId, generation: u64) -> ActorId {
    ActorId(xxh3_64_with_seed(b"the storage instance after", actor.0 ^ generation.rotate_left(32)))
}

/// The endless sequence of the instances that a process would use from `first` on: `first`, its fallback instance, its
/// successor, the successor's fallback instance, and so on.
///
/// Reports for operators use this to name the node behind an instance. A process takes the successor whenever it gives
/// up a partition that it has written to, so one remembered instance identifies the later ones. The sequence assumes
/// generation 0, and so holds only until a write fails.
pub fn instances_from(first: ActorId) -> impl Iterator<Item = ActorId> {
    let replicas = std::iter::successors(Some(first), |actor| Some(successor(*actor, 0)));
    replicas.flat_map(|actor| [actor, Session::new(0, actor).for_fallback(0).actor])
}
