//! Makes read-modify-write atomic for each key (S1), without holding a lock while a write waits for the disk.
//!
//! Keys are spread over a fixed number of *stripes*. Each stripe has a lock, and a list of its writes that are still in
//! the engine's queue.
//!
//! 1. A write [locks](Stripes::lock) the stripe. It builds on the key's [last queued write](StripeGuard::latest), if
//!    there is one, because the engine does not return that write yet.
//! 2. It [adds itself](StripeGuard::push) to the list, is queued in the engine, and releases the lock.
//! 3. When the engine is done with the write, the writer's thread [removes](Stripes::finish) it from the list.
//!
//! A write is *published* once the engine returns it to readers. `generation` is the engine's, which rises whenever a
//! write fails.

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
    row: Bytes,
    generation: u64,
    durability: Durability,
    object: Bytes,
    /// The callbacks of merges whose data this write already contains. They write nothing, and are acknowledged with
    /// it.
    waiters: Vec<WriteCallback>,
}

/// The queued writes of one stripe, oldest first. The engine's queue limits their total number.
#[derive(Default)]
struct StripeQueue {
    /// The id of the last write. While it is the same, no write has been queued.
    last_id: u64,
    writes: VecDeque<QueuedWrite>,
}

/// The locks of one stripe. They are separate because the engine's writer takes `queue` when a write is done. It must
/// not wait for a thread that reads the disk while holding `exclusive`.
#[derive(Default)]
struct Stripe {
    exclusive: Mutex<()>,
    queue: Mutex<StripeQueue>,
    /// The node's highest dot counter at the time when a hint of the stripe was last removed or lost.
    ///
    /// When this node coordinates a write as a fallback, it builds on its hints for the key. Its earlier writes up to
    /// this counter may be missing from them, so the new write must not claim to replace those.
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

/// The id of a stripe's last write, taken while none was queued. A reader uses it to find out whether a write has raced
/// with its read, before it caches the value.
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
    /// `note` is called under the queue's lock with the row key, the envelope, and whether this was the row's last
    /// queued write. If it was not, the later write may already be published.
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
    /// The last queued write of the key, if it was queued under the engine's current generation. An older write has
    /// failed or will fail (E6). Read the generation before this call.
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

    /// Calls `done` together with the callback of a queued write. Returns `done` if that write has left the queue.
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
