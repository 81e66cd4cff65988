//! Keeps requests from starving on a key that transactions lock one after the other (N14).
//!
//! A request that meets an intent polls, and the first one to arrive after the intent has gone gets the key. That can be a
//! newcomer every time. So the leader remembers whom it has turned away. Once a request has been overtaken a few times, later
//! transactions are told that the key is still locked, until that request has come back.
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
use crate::versions::intent::{Lock, Role, Serial};
use crate::versions::row::register::{Judgement, Kept, Operation, Verdict};

const KEYS_MAX: usize = 1_000;
/// For each key. Single writes lock nothing, so those that find no room pass while the key is kept free for another one.
const WAITERS_MAX: usize = 16;
/// The key stands idle until its next holder polls, so requests that have not waited long take their chance.
const OVERTAKINGS_MAX: u32 = 2;
/// A request that has not polled for so long has ended.
const ABSENCE_MAX: Duration = Duration::from_millis(250);

/// The requests that wait for each busy key, in the order of their arrival.
#[derive(Default)]
pub(in crate::store) struct Waiters(OnceLock<Cache<Bytes, Arc<Mutex<Vec<Waiter>>>>>);

struct Waiter {
    write_id: u64,
    /// The intent that it has met last.
    met: Serial,
    overtakings: u32,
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
        let Some(write_id) = proposal.change().map(|change| change.metadata.write_id) else { return verdict };
        if let Verdict::Keep(Kept { judgement: Judgement::Locked(lock), .. }) = &verdict {
            note(&mut self.queue_of(&proposal.key).lock(), write_id, lock.serial, now());
            return verdict;
        }
        let Some(queue) = self.0.get().and_then(|keys| keys.get(proposal.key.row())) else { return verdict };
        let (mut queue, now) = (queue.lock(), now());
        let takes_key = matches!((&proposal.operation, &verdict), (Operation::Prepare(_), Verdict::Write(_)));
        match starving_before(&queue, write_id, now) {
            // An earlier attempt may have laid the intent on other owners, and must be completed.
            Some(serial) if takes_key && proposal.attempted_after.is_none() => {
                reached("keys kept for a waiter");
                note(&mut queue, write_id, serial, now);
                // That intent is gone, so an attempt to resolve it does nothing.
                Verdict::locked(Lock { serial, role: Role::Undecided })
            }
            _ => {
                queue.retain(|waiter| waiter.write_id != write_id);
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

impl Waiter {
    fn is_present(&self, now: Duration) -> bool {
        now < self.polled_at + ABSENCE_MAX
    }
}

/// Notes that a request was turned away because of this intent.
fn note(queue: &mut Vec<Waiter>, write_id: u64, met: Serial, now: Duration) {
    queue.retain(|waiter| waiter.write_id == write_id || waiter.is_present(now));
    let has_room = queue.len() < WAITERS_MAX;
    match queue.iter_mut().find(|waiter| waiter.write_id == write_id) {
        Some(waiter) => {
            waiter.overtakings += u32::from(met > waiter.met);
            (waiter.met, waiter.polled_at) = (met.max(waiter.met), now);
        }
        None if has_room => queue.push(Waiter { write_id, met, overtakings: 0, polled_at: now }),
        None => {}
    }
}

/// If a request that came before this one has been overtaken often enough: the intent that it has met last.
fn starving_before(queue: &[Waiter], write_id: u64, now: Duration) -> Option<Serial> {
    let mut earlier = queue.iter().take_while(|waiter| waiter.write_id != write_id);
    let starving = earlier.find(|waiter| waiter.overtakings >= OVERTAKINGS_MAX && waiter.is_present(now))?;
    (!mutant("lets waiters be overtaken")).then_some(starving.met)
}
