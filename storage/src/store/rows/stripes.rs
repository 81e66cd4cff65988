//! Makes read-modify-write atomic for each key (S1), without holding a lock while a write waits for the disk.
//!
//! The storage engine takes writes into a queue, and its reads do not return a write until it has been *published*. If
//! Ann's write of `cart` is still queued when Bob's arrives, Bob's must build on hers, but cannot get it from the
//! engine. So this file keeps a copy of each queued write.
//!
//! Keys are spread over a fixed number of *stripes*. Each stripe has a lock, and a list of such copies (`StripeQueue`).
//!
//! 1. A write [locks](Stripes::lock) the stripe. It builds on the key's [last queued write](StripeGuard::latest), or
//!    reads the engine if there is none.
//! 2. It [adds itself](StripeGuard::push) to the list, is queued in the engine, and releases the lock.
//! 3. When the engine is done with the write, its writer thread [removes](Stripes::finish) the write from the list.
//!
//! Hints are written in the same way, under the stripe of their key.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rondo_ring::Token;

use crate::Key;
use crate::engine::{Durability, EngineError};
use crate::store::WriteCallback;

/// The number of stripes. Keys of different stripes never wait for each other. Keys of one stripe wait for at most one
/// disk read.
const STRIPES: usize = 1_024;

/// A write that the engine has not finished yet.
struct QueuedWrite {
    id: u64,
    /// The row's key in the engine.
    row: Bytes,
    /// The engine's generation when the write was queued. This number rises whenever a write fails, and the engine then
    /// fails all writes that were queued under an older one.
    generation: u64,
    durability: Durability,
    /// The row's new value: an encoded object.
    object: Bytes,
    /// The callbacks of later merges (writes from other replicas) whose data this write already contains. Such a merge
    /// writes nothing, and is acknowledged together with this write.
    waiters: Vec<WriteCallback>,
}

/// The queued writes of one stripe, oldest first. The engine's queue limits their total number.
#[derive(Default)]
struct StripeQueue {
    /// The id of the last write. While it is the same, no write has been queued.
    last_id: u64,
    writes: VecDeque<QueuedWrite>,
}

/// The two locks of one stripe.
///
/// A write holds `exclusive` for its whole read-modify-write, which may read the disk. `queue` is only held briefly. It
/// is separate so that the engine's writer thread, which takes it when a write is done, never waits for such a read.
#[derive(Default)]
struct Stripe {
    exclusive: Mutex<()>,
    queue: Mutex<StripeQueue>,
    /// The node's highest dot counter at the time when a hint of the stripe was last removed or lost.
    ///
    /// A fallback that coordinates a write has only its hints to build on, and may have forgotten its earlier writes:
    ///
    /// 1. It writes `x` with the counter 10, delivers the hint, and removes it. This field rises to at least 10.
    /// 2. It writes `y` with the counter 25, for a client that has not seen `x`.
    /// 3. If the clock of `y` covered 10, the replicas would drop `x`. So it covers only counters above this field.
    hints_forgotten_upto: AtomicU64,
}

impl Stripe {
    fn forget_hint(&self, counter: u64) {
        self.hints_forgotten_upto.fetch_max(counter, Ordering::SeqCst);
    }
}

/// All stripes of the store.
pub(in crate::store) struct Stripes {
    stripes: Box<[Stripe]>,
}

/// The id of a stripe's last write, taken while none was queued.
///
/// A reader takes it, reads the engine, and caches the value only if the id is still the same. Otherwise it could put
/// an old value into the cache after a write has put a newer one there.
#[derive(Clone, Copy)]
pub(in crate::store) struct StripeVersion(u64);

/// The state of a key after its last queued write.
pub(in crate::store) struct LatestWrite {
    pub(in crate::store) id: u64,
    pub(in crate::store) object: Bytes,
    pub(in crate::store) durability: Durability,
}

/// The exclusive right to read, change and queue the keys of one stripe.
pub(in crate::store) struct StripeGuard<'a> {
    stripe: &'a Stripe,
    _held: MutexGuard<'a, ()>,
}

impl Stripes {
    /// Creates the stripes. `counter` is the highest dot counter of earlier processes, any of whose hints may have been
    /// removed or lost.
    pub(in crate::store) fn new(counter: u64) -> Self {
        let stripe = |_| Stripe { hints_forgotten_upto: counter.into(), ..Stripe::default() };
        Self { stripes: (0..STRIPES).map(stripe).collect() }
    }

    /// Locks the stripe of the key. Waits while another thread holds it.
    pub(in crate::store) fn lock(&self, key: &Key) -> StripeGuard<'_> {
        let stripe = self.of(key.token());
        StripeGuard { stripe, _held: stripe.exclusive.lock() }
    }

    /// Locks the stripe of the key. `None` if another thread holds it, which may be waiting for the disk.
    pub(in crate::store) fn try_lock(&self, key: &Key) -> Option<StripeGuard<'_>> {
        let stripe = self.of(key.token());
        Some(StripeGuard { stripe, _held: stripe.exclusive.try_lock()? })
    }

    /// Waits until every lock that is held now has been released.
    pub(in crate::store) fn wait_for_held_locks(&self) {
        for stripe in &self.stripes {
            drop(stripe.exclusive.lock());
        }
    }

    /// The stripe's version, for [`if_unchanged`](Self::if_unchanged). Take it before the engine is read. `None` while
    /// a write is queued, because the read may miss that write even if it is done by the time the read ends.
    pub(in crate::store) fn version(&self, token: Token) -> Option<StripeVersion> {
        let queue = self.of(token).queue.lock();
        if queue.writes.is_empty() { Some(StripeVersion(queue.last_id)) } else { None }
    }

    /// Calls `act` unless a write of the stripe was queued since this version was taken. No write of the stripe can be
    /// queued while `act` runs.
    pub(in crate::store) fn if_unchanged(&self, token: Token, since: StripeVersion, act: impl FnOnce()) {
        let queue = self.of(token).queue.lock();
        if queue.last_id == since.0 {
            act();
        }
    }

    /// Removes a finished write from the queue, and returns the callbacks that waited for it.
    ///
    /// Calls `note(row, object, is_last)` under the queue's lock. `is_last` says that no later write of the row is
    /// queued. Only then may the caller cache the object, because a later write may already be published.
    pub(in crate::store) fn finish(
        &self,
        token: Token,
        id: u64,
        note: impl FnOnce(Bytes, Bytes, bool),
    ) -> Vec<WriteCallback> {
        let mut queue = self.of(token).queue.lock();
        let position = queue.writes.iter().position(|pending| pending.id == id);
        let Some(finished) = position.and_then(|position| queue.writes.remove(position)) else { return Vec::new() };

        let is_last = !queue.writes.iter().any(|pending| pending.row == finished.row);
        note(finished.row, finished.object, is_last);
        finished.waiters
    }

    /// Like [`StripeGuard::forget_hint`], for all stripes.
    pub(in crate::store) fn note_hints_lost_upto(&self, counter: u64) {
        for stripe in &self.stripes {
            stripe.forget_hint(counter);
        }
    }

    /// Whether a write of the key is queued.
    pub(in crate::store) fn is_queued(&self, key: &Key) -> bool {
        self.of(key.token()).queue.lock().writes.iter().any(|pending| pending.row == key.row())
    }

    /// The number of queued writes in all stripes.
    pub(in crate::store) fn pending(&self) -> usize {
        self.stripes.iter().map(|stripe| stripe.queue.lock().writes.len()).sum()
    }

    fn of(&self, token: Token) -> &Stripe {
        // The trailing bits select the stripe. The leading bits are the partition, and a node holds only some
        // partitions.
        &self.stripes[token.0 as usize % STRIPES]
    }
}

impl StripeGuard<'_> {
    /// The last queued write of the key. `generation` is the engine's current one, read before this call. A write that
    /// was queued under an older generation has failed or will fail (E6), so the result is then `None`.
    pub(in crate::store) fn latest(&self, key: &Key, generation: u64) -> Option<LatestWrite> {
        self.latest_row(key.row(), generation)
    }

    /// Like [`latest`](Self::latest), for any row that changes under this stripe's lock. A hint belongs to the stripe
    /// of its key.
    pub(in crate::store) fn latest_row(&self, row: &Bytes, generation: u64) -> Option<LatestWrite> {
        let queue = self.stripe.queue.lock();
        let pending = queue.writes.iter().rev().find(|pending| pending.row == row)?;
        if pending.generation != generation {
            return None;
        }

        Some(LatestWrite { id: pending.id, object: pending.object.clone(), durability: pending.durability })
    }

    /// Adds a write that is about to be queued, and returns its id.
    pub(in crate::store) fn push(&self, row: Bytes, generation: u64, durability: Durability, object: Bytes) -> u64 {
        let mut queue = self.stripe.queue.lock();
        queue.last_id += 1;
        let id = queue.last_id;
        queue.writes.push_back(QueuedWrite { id, row, generation, durability, object, waiters: Vec::new() });
        id
    }

    /// Records that a hint of the stripe is removed or lost. It may contain a write whose dot has a counter up to this
    /// one.
    pub(in crate::store) fn forget_hint(&self, counter: u64) {
        self.stripe.forget_hint(counter);
    }

    /// A counter above which the stripe's hints still contain every write that this node coordinated as a fallback.
    pub(in crate::store) fn hints_forgotten_upto(&self) -> u64 {
        self.stripe.hints_forgotten_upto.load(Ordering::SeqCst)
    }

    /// Removes a write that the engine did not accept.
    pub(in crate::store) fn withdraw(&self, id: u64) {
        self.stripe.queue.lock().writes.retain(|pending| pending.id != id);
    }

    /// Adds `done` to the callbacks that wait for the queued write `id`. Gives `done` back if that write has finished.
    pub(in crate::store) fn join(&self, id: u64, done: WriteCallback) -> Result<(), WriteCallback> {
        let mut queue = self.stripe.queue.lock();
        match queue.writes.iter_mut().find(|pending| pending.id == id) {
            Some(pending) => {
                pending.waiters.push(done);
                Ok(())
            }
            None => Err(done),
        }
    }
}

/// Calls all callbacks with the same result.
pub(in crate::store) fn notify(waiters: Vec<WriteCallback>, result: &Result<(), EngineError>) {
    for done in waiters {
        done(result.clone());
    }
}
