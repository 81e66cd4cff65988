//! Keeps requests from starving on a key that transactions lock one after the other (N14).
//!
//! A request that meets an intent polls, and the first one to arrive after the intent has gone gets the key. That can be a
//! newcomer every time. So the leader remembers whom it has turned away. Once a request has been overtaken, later
//! transactions are told that the key is still locked, until that request has come back. A transaction that was aborted has
//! waited for its keys once already, so it goes before all that were not.
//!
//! This only delays requests, so it is kept in memory, and a new leader begins without it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use rondo_simulation::{mutant, reached};

use super::Proposal;
use crate::Key;
use crate::versions::intent::{Lock, Prepare, Role, Serial};
use crate::versions::row::register::{Kept, Operation, RegisterOutcome, Verdict};

const KEYS_MAX: usize = 1_000;
/// For each key. Single writes lock nothing, so those that find no room pass while the key is kept free for another one.
const WAITERS_MAX: usize = 16;
/// A request that has not polled for so long has ended.
const ABSENCE_MAX: Duration = Duration::from_millis(250);

/// The requests that wait for each busy key, in the order of their turns.
#[derive(Default)]
pub(in crate::store) struct Waiters(OnceLock<Cache<Bytes, Arc<Mutex<Vec<Waiter>>>>>);

/// A request for a key.
#[derive(Clone, Copy)]
struct Request {
    write_id: u64,
    was_aborted: bool,
}

struct Waiter {
    request: Request,
    /// The intent that it has met last.
    met: Serial,
    /// The key stands idle until its next holder polls, so a request that was not overtaken yet takes its chance.
    was_overtaken: bool,
    polled_at: Duration,
}

impl Waiters {
    /// Returns the verdict, or `Locked` if the request is a transaction that has to let another request go first. Call it with
    /// the key locked. `now` returns the time on the steady clock.
    pub(super) fn arbitrate<'a>(
        &self,
        proposal: &Proposal,
        verdict: Verdict<'a>,
        now: impl Fn() -> Duration,
    ) -> Verdict<'a> {
        let Some(request) = Request::of(proposal) else { return verdict };
        if let Verdict::Keep(Kept { outcome: RegisterOutcome::Locked(lock), .. }) = &verdict {
            note(&mut self.queue_of(&proposal.key).lock(), request, lock.serial, now());
            return verdict;
        }
        let Some(queue) = self.0.get().and_then(|keys| keys.get(proposal.key.row())) else { return verdict };
        let (mut queue, now) = (queue.lock(), now());
        let takes_key = matches!((&proposal.operation, &verdict), (Operation::Prepare(_), Verdict::Write(_)));
        match starving_before(&queue, request, now) {
            // An earlier attempt may have laid the intent on other replicas, and must be completed.
            Some(serial) if takes_key && proposal.attempted_after.is_none() => {
                reached("keys kept for a waiter");
                note(&mut queue, request, serial, now);
                // That intent is gone, so an attempt to resolve it does nothing.
                Verdict::locked(Lock { serial, role: Role::Undecided })
            }
            _ => {
                queue.retain(|waiter| waiter.request.write_id != request.write_id);
                verdict
            }
        }
    }

    fn queue_of(&self, key: &Key) -> Arc<Mutex<Vec<Waiter>>> {
        let keys = self.0.get_or_init(|| Cache::new(KEYS_MAX));
        keys.get(key.row()).unwrap_or_else(|| {
            let queue = Arc::default();
            // A copy, because the key may be a slice of a large network buffer.
            keys.insert(Bytes::copy_from_slice(key.row()), Arc::clone(&queue));
            queue
        })
    }
}

impl Request {
    fn of(proposal: &Proposal) -> Option<Self> {
        let was_aborted = match &proposal.operation {
            Operation::Prepare(prepare) => prepare.attempt & Prepare::AFTER_ABORT != 0,
            _ => false,
        };
        Some(Self { write_id: proposal.change()?.metadata.write_id, was_aborted })
    }

    /// Its index in the queue, or the one that it would get.
    fn place_in(self, queue: &[Waiter]) -> usize {
        let is_ahead = |waiter: &&Waiter| {
            waiter.request.write_id != self.write_id && (waiter.request.was_aborted || !self.was_aborted)
        };
        queue.iter().take_while(is_ahead).count()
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

/// Notes that a request was turned away because of this intent.
fn note(queue: &mut Vec<Waiter>, request: Request, met: Serial, now: Duration) {
    if let Some(waiter) = queue.iter_mut().find(|waiter| waiter.request.write_id == request.write_id) {
        waiter.was_overtaken |= met > waiter.met;
        waiter.met = met.max(waiter.met);
        waiter.polled_at = now;
    } else {
        queue.insert(request.place_in(queue), Waiter { request, met, was_overtaken: false, polled_at: now });
    }

    queue.retain(|waiter| waiter.is_present(now));
    queue.truncate(WAITERS_MAX);
}

/// If a request that goes before this one is starving: the intent that it has met last.
fn starving_before(queue: &[Waiter], request: Request, now: Duration) -> Option<Serial> {
    let ahead = &queue[..request.place_in(queue)];
    let starving = ahead.iter().find(|waiter| waiter.is_starving() && waiter.is_present(now))?;
    (!mutant("lets waiters be overtaken")).then_some(starving.met)
}
