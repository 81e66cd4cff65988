//! Keeps requests from starving on a key that transactions lock one after the other (N14).
//!
//! A request that finds a key locked by an intent polls the leader. The first request to arrive after the intent has
//! gone gets the key, and that could be a newcomer every time. So the leader remembers the requests that it turned
//! away:
//!
//! 1. Ann's request finds the key locked by T1, and is noted as a waiter.
//! 2. T1 ends, and T2 locks the key before Ann polls again. Her next poll finds T2's intent: she has been *overtaken*.
//! 3. T2 ends, and T3 arrives. It is told that the key is still locked, until Ann has come back.
//!
//! A waiter is *starving* once it has been overtaken. A transaction that is retried after an abort has waited for its
//! keys once already, so it is starving from the start, and goes ahead of the other waiters.
//!
//! Only a request that would lock the key is made to wait for a starving one. A write outside a transaction leaves the
//! key free, so it always goes ahead.
//!
//! This only delays requests, so the waiters are kept in memory, and a new leader begins without any.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use rondo_simulation::{mutant, reached};

use super::LeaderRequest;
use crate::Key;
use crate::versions::intent::{IntentSerial, Lock, Prepare, Role};
use crate::versions::row::register::{Operation, RegisterOutcome, RegisterVerdict, UnchangedRegister};

/// The most keys whose waiters are remembered.
const KEYS_MAX: usize = 1_000;
/// The most waiters that are remembered for each key. Any others still poll, but the key is not kept free for them.
const WAITERS_MAX: usize = 16;
/// A request that has not polled for this long is taken to have ended.
const ABSENCE_MAX: Duration = Duration::from_millis(250);

/// The requests that wait for each busy key, in the order of their turns.
#[derive(Default)]
pub(in crate::store) struct Waiters(OnceLock<Cache<Bytes, Arc<Mutex<Vec<Waiter>>>>>);

/// Identifies a request across its polls.
#[derive(Clone, Copy)]
struct Requester {
    write_id: u64,
    /// Whether it is a transaction that was aborted, and is now attempted again.
    was_aborted: bool,
}

/// A request that was turned away.
struct Waiter {
    request: Requester,
    /// The latest intent that has blocked it. An `IntentSerial` identifies an intent of a key, and later intents have
    /// higher ones.
    blocked_by: IntentSerial,
    /// Whether another transaction has got the key while it waited. Only then is the key kept free for it, because a
    /// key that is kept free stands idle until the waiter polls.
    was_overtaken: bool,
    polled_at: Duration,
}

impl Waiters {
    /// Returns `verdict` unchanged, or `Locked` if the request is a transaction that has to let another request go
    /// first. Call it under the store's mutex for the key. `now` returns the time on a monotonic clock.
    ///
    /// The verdict is the leader's decision on the request: to write a new version (`Write`), or to leave the register
    /// as it is (`Keep`).
    pub(super) fn arbitrate<'a>(
        &self,
        proposal: &LeaderRequest,
        verdict: RegisterVerdict<'a>,
        now: impl Fn() -> Duration,
    ) -> RegisterVerdict<'a> {
        let Some(request) = Requester::of(proposal) else { return verdict };

        // The key really is locked, so the request becomes a waiter.
        if let RegisterVerdict::Keep(UnchangedRegister { outcome: RegisterOutcome::Locked(lock), .. }) = &verdict {
            note_waiter(&mut self.queue_of(&proposal.key).lock(), request, lock.serial, now());
            return verdict;
        }

        let Some(queue) = self.0.get().and_then(|keys| keys.get(proposal.key.row())) else { return verdict };
        let mut queue = queue.lock();
        let now = now();

        // Only a transaction's `Prepare` locks the key. If it was attempted before (`attempted_after`), that attempt
        // may have written the intent on other replicas. It must then be completed, so it does not wait.
        let locks_key = matches!((&proposal.operation, &verdict), (Operation::Prepare(_), RegisterVerdict::Write(_)));
        let may_wait = locks_key && proposal.attempted_after.is_none();

        if let Some(serial) = blocker_of_starving_waiter(&queue, request, now)
            && may_wait
        {
            reached("keys kept for a waiter");
            note_waiter(&mut queue, request, serial, now);

            // The key is in fact free. The response names an intent that is gone, so if the transaction tries to clear
            // that intent, nothing happens.
            return RegisterVerdict::locked(Lock { serial, role: Role::Undecided });
        }

        // The request has had its turn.
        queue.retain(|waiter| waiter.request.write_id != request.write_id);
        verdict
    }

    /// Returns the key's queue of waiters, and creates it if there is none.
    fn queue_of(&self, key: &Key) -> Arc<Mutex<Vec<Waiter>>> {
        let keys = self.0.get_or_init(|| Cache::new(KEYS_MAX));
        if let Some(queue) = keys.get(key.row()) {
            return queue;
        }

        // The key is copied, because it may be a slice of a large network buffer.
        let queue = Arc::default();
        keys.insert(Bytes::copy_from_slice(key.row()), Arc::clone(&queue));
        queue
    }
}

impl Requester {
    /// `None` for a request that carries no change, such as a read.
    fn of(proposal: &LeaderRequest) -> Option<Self> {
        // `Prepare` is a transaction's request to lock the key. A bit of its attempt number marks a retry after an
        // abort.
        let was_aborted = match &proposal.operation {
            Operation::Prepare(prepare) => prepare.attempt & Prepare::AFTER_ABORT != 0,
            _ => false,
        };
        Some(Self { write_id: proposal.change()?.metadata.write_id, was_aborted })
    }

    /// The request's index in the queue, or the index that it would get: behind all others, except that an aborted
    /// transaction goes before the requests that were not aborted.
    fn position_in(self, queue: &[Waiter]) -> usize {
        queue.iter().take_while(|waiter| waiter.request.goes_before(self)).count()
    }

    /// Whether this waiting request stays ahead of `arriving`. It is false for the same request, so that `position_in`
    /// stops at its own entry.
    fn goes_before(self, arriving: Self) -> bool {
        let is_same = self.write_id == arriving.write_id;
        let has_lower_priority = arriving.was_aborted && !self.was_aborted;
        !is_same && !has_lower_priority
    }
}

impl Waiter {
    fn is_present(&self, now: Duration) -> bool {
        now < self.polled_at + ABSENCE_MAX
    }

    fn is_starving(&self) -> bool {
        self.was_overtaken || self.request.was_aborted
    }
}

/// Notes that a request was turned away because of this intent, and forgets the waiters that have ended.
fn note_waiter(queue: &mut Vec<Waiter>, request: Requester, blocked_by: IntentSerial, now: Duration) {
    if let Some(waiter) = queue.iter_mut().find(|waiter| waiter.request.write_id == request.write_id) {
        if blocked_by > waiter.blocked_by {
            waiter.was_overtaken = true;
            waiter.blocked_by = blocked_by;
        }
        waiter.polled_at = now;
    } else {
        let waiter = Waiter { request, blocked_by, was_overtaken: false, polled_at: now };
        queue.insert(request.position_in(queue), waiter);
    }

    queue.retain(|waiter| waiter.is_present(now));
    queue.truncate(WAITERS_MAX);
}

/// If a waiter ahead of this request is starving, returns the latest intent that has blocked that waiter.
fn blocker_of_starving_waiter(queue: &[Waiter], request: Requester, now: Duration) -> Option<IntentSerial> {
    let ahead = &queue[..request.position_in(queue)];
    let starving = ahead.iter().find(|waiter| waiter.is_starving() && waiter.is_present(now))?;

    if mutant("lets waiters be overtaken") {
        return None;
    }
    Some(starving.blocked_by)
}
