//! Refuses a request that would probably miss its timeout or find a full queue (`docs/decisions/0050-overload.md`).
//!
//! The fixed limits of [`in_flight`](super::in_flight) protect the memory. With a slow disk, large values or long listings, a node
//! needs many seconds for that much. Each request then ends after its deadline, and the node works in vain.
//!
//! Many requests in flight are not yet a queue: a disk with slow syncs commits any number of writes together. So nothing is refused
//! until a request has actually come close to the timeout. From then on, the node admits what it can complete in time at its
//! present rate, until it has refused nothing for a while.
//!
//! Large writes can fill the queues of disks and peers before any of them is late. A write that finds such a queue full may
//! already be on another replica, so its outcome is unknown. It is better refused here, before it begins.
//!
//! Requests that a fast one has overtaken do not count. They wait for something of their own, such as a missing replica.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::{Failure, Now};

use crate::auth::access::Client;

/// What a request costs besides its known size, in bytes.
const REQUEST_BYTES: u64 = 4 << 10;
/// This many bytes may always be in flight.
const BYTES_MIN: u64 = 512 << 10;
/// This many reads or writes may always be in flight. A batch or a delete of many keys has no more that count here.
const OBJECTS_MIN: u64 = 64;
/// This many listings may always wait for their first page.
const LISTINGS_MIN: u64 = 4;
/// The share of its timeout that a request may be expected to take. The rest allows for requests that are slower than the average.
const TIMEOUT_SHARE: f64 = 2.0 / 3.0;
/// A time comes close to another one from this share of it on.
const CLOSE_SHARE: f64 = 0.9;
/// A request that is completed within this time has overtaken all that are still in flight.
const FAST: Duration = Duration::from_millis(250);
/// How long the node remembers that requests were slow, unless it has to refuse some.
const SLOWEST_LASTS: Duration = Duration::from_secs(10);

/// The requests of one kind that this node coordinates for its clients.
#[derive(Debug)]
pub(crate) struct Backlog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    requests_min: u64,
    /// The size of the values that may wait, however fast the node is.
    value_bytes_max: Option<u64>,
    requests_in_flight: u64,
    bytes_in_flight: u64,
    /// The bytes of all requests that were ever completed.
    bytes_completed: u64,
    /// When the last fast request ended, and the bytes that were admitted since.
    last_fast: Now,
    bytes_since_fast: u64,
    pace: Pace,
    /// The longest time that a request has taken lately.
    slowest: Duration,
    slowest_until: Now,
}

/// The time that the last request took, and the bytes that the node completed in this time.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    took: Duration,
    bytes: u64,
    measured: Now,
}

/// What the backlog needs to know of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Work {
    /// The size of its values, if that is known.
    pub(crate) bytes: usize,
    pub(crate) now: Now,
    pub(crate) deadline: Now,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// The replicas have done its work, even if they refused it for what the key holds.
    Completed,
    Failed,
}

/// A request in flight, until this is dropped.
#[derive(Debug)]
pub(crate) struct Admitted {
    backlog: Arc<Backlog>,
    bytes: u64,
    at: Now,
    bytes_completed_before: u64,
}

impl Backlog {
    /// For reads, or for transactions.
    pub(crate) fn of_objects() -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { requests_min: OBJECTS_MIN, ..State::default() })))
    }

    /// For writes, which wait in queues of this size for the disk and for each peer.
    pub(crate) fn of_writes(queue_bytes: u64) -> Arc<Self> {
        // The queues also hold the writes of other coordinators, and those that only a slower replica still lacks.
        let value_bytes_max = Some(queue_bytes / 2);

        Arc::new(Self(Mutex::new(State { requests_min: OBJECTS_MIN, value_bytes_max, ..State::default() })))
    }

    pub(crate) fn of_listings() -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { requests_min: LISTINGS_MIN, ..State::default() })))
    }

    /// Whether no more is in flight than always may be.
    pub(super) fn is_short(&self) -> bool {
        self.0.lock().is_short()
    }

    /// Admits a request unless it would probably fail. An access token may always have one.
    pub(super) fn admit(self: &Arc<Self>, work: Work, client: &Client) -> Option<Admitted> {
        let mut state = self.0.lock();

        if !state.is_short() && !client.has_one_request() {
            if state.would_miss(work) {
                state.note_refusal(work);
                return None;
            }

            if state.would_fill_queues(work) {
                return None;
            }
        }

        let bytes = REQUEST_BYTES + work.bytes as u64;
        state.requests_in_flight += 1;
        state.bytes_in_flight += bytes;
        state.bytes_since_fast += bytes;
        Some(Admitted { backlog: self.clone(), bytes, at: work.now, bytes_completed_before: state.bytes_completed })
    }
}

impl State {
    fn is_short(&self) -> bool {
        self.requests_in_flight < self.requests_min || self.bytes_in_flight < BYTES_MIN
    }

    fn would_miss(&self, work: Work) -> bool {
        let queued_bytes = self.bytes_in_flight.min(self.bytes_since_fast);
        if queued_bytes < BYTES_MIN {
            return false;
        }

        // Unless a request has been slow, the pace may only show how little the clients have asked for.
        let allowed = work.timeout().mul_f64(TIMEOUT_SHARE);
        if self.slowest < allowed || work.now >= self.slowest_until {
            return false;
        }

        let bytes_in_time = self.pace.bytes as f64 * allowed.div_duration_f64(self.pace.took);
        queued_bytes as f64 >= bytes_in_time
    }

    fn would_fill_queues(&self, work: Work) -> bool {
        // Small writes take little room. They also show whether the large ones only hang, by overtaking them.
        if work.bytes as u64 <= REQUEST_BYTES {
            return false;
        }

        let value_bytes = self.bytes_in_flight - self.requests_in_flight * REQUEST_BYTES;
        let queued_bytes = value_bytes.min(self.bytes_since_fast);

        self.value_bytes_max.is_some_and(|max| queued_bytes >= max)
    }

    fn note_refusal(&mut self, work: Work) {
        // A client with a short timeout may be refused all day. That does not show that the node is still too slow for others.
        if !comes_close(work.timeout(), self.slowest) {
            return;
        }

        // The overload goes on. But if no request ends any more, those in flight may only hang, and keep out others that fit.
        self.slowest_until = self.pace.measured + SLOWEST_LASTS;
    }

    fn note(&mut self, pace: Pace) {
        if pace.took >= self.slowest || pace.measured >= self.slowest_until {
            self.slowest = pace.took;
            self.slowest_until = pace.measured + SLOWEST_LASTS;
        }
        self.pace = pace;
    }
}

fn comes_close(time: Duration, to: Duration) -> bool {
    time >= to.mul_f64(CLOSE_SHARE)
}

impl Work {
    fn timeout(self) -> Duration {
        self.deadline.saturating_sub(self.now)
    }
}

impl Ending {
    pub(super) fn of<T>(answer: &Result<T, Failure>) -> Self {
        match answer {
            Ok(_)
            | Err(
                Failure::ConditionFailed { .. }
                | Failure::TooManySiblings { .. }
                | Failure::NotANumber
                | Failure::Document(_)
                | Failure::Overtaken,
            ) => Self::Completed,
            Err(_) => Self::Failed,
        }
    }
}

impl Admitted {
    /// Measures the node's pace with this request.
    pub(super) fn end(self, ending: Ending, now: Now) {
        let mut state = self.backlog.0.lock();
        let took = now.saturating_sub(self.at);
        let is_completed = ending == Ending::Completed;

        if is_completed {
            state.bytes_completed += self.bytes;
        }

        if is_completed && took < FAST {
            state.last_fast = now;
            state.bytes_since_fast = 0;
        } else if self.at < state.last_fast {
            // It was overtaken.
            return;
        } else if !is_completed && !comes_close(took, state.pace.took) {
            // A request that gave up early does not tell how long the others take.
            return;
        }

        let bytes = state.bytes_completed - self.bytes_completed_before;
        state.note(Pace { took, bytes, measured: now });
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut state = self.backlog.0.lock();
        state.requests_in_flight -= 1;
        state.bytes_in_flight -= self.bytes;
    }
}
