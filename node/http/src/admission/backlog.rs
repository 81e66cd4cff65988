//! Refuses a request that would probably miss its timeout or find a full queue (`docs/internals/requests.md#overload`).
//!
//! The fixed limits of [`in_flight`](super::in_flight) only protect the memory. With a slow disk, large values or long
//! listings, a node needs many seconds for all that those limits admit. Each request then ends after its deadline, and
//! the node works in vain.
//!
//! So reads, writes, transactions and listings each have a [`Backlog`], which counts the requests that the coordinator
//! is working on. A handler is admitted to it before calling the coordinator, and reports the result afterwards. From
//! these reports the backlog measures the node's *pace*: how many bytes it completes in how much time.
//!
//! Many requests in flight are not necessarily a queue: a disk with slow syncs commits any number of writes together.
//! So nothing is refused until a request has actually come close to the timeout. From then on, the node admits what it
//! can complete in time at its present pace, until it has refused nothing for a while.
//!
//! Large writes can fill the queues of disks and peers before any of them is late. A write that finds such a queue full
//! may already be on another replica, so its outcome is unknown. It is better refused here, before it begins.
//!
//! A request is *overtaken* if it is still in flight when another request completes quickly. Overtaken requests do not
//! count as queued, because they wait for something of their own, such as a missing replica.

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
/// This many reads or writes may always be in flight. A batch or a bulk delete never has more operations than this in the
/// backlog.
const OBJECTS_MIN: u64 = 64;
/// This many listings may always wait for their first page.
const LISTINGS_MIN: u64 = 4;
/// The share of its timeout that a request may be expected to take. The rest allows for requests that are slower than
/// the average.
const TIMEOUT_SHARE: f64 = 2.0 / 3.0;
/// A duration comes close to another one if it is at least this share of it.
const CLOSE_SHARE: f64 = 0.9;
/// A request that is completed within this time has overtaken all that are still in flight.
const FAST: Duration = Duration::from_millis(250);
/// How long the node remembers that requests were slow, unless it has to refuse some.
const SLOWEST_LASTS: Duration = Duration::from_secs(10);

/// The requests of one kind that this node coordinates for its clients.
#[derive(Debug)]
pub(crate) struct Backlog(Mutex<BacklogState>);

#[derive(Debug, Default)]
struct BacklogState {
    /// This many requests may always be in flight.
    requests_min: u64,
    /// The limit on the total size of queued values, however fast the node is. Only writes have one.
    value_bytes_max: Option<u64>,
    requests_in_flight: u64,
    bytes_in_flight: u64,
    /// The bytes of all requests that were ever completed.
    bytes_completed: u64,
    /// When the last request that took less than `FAST` ended. A `Now` is a point in time.
    last_fast: Now,
    /// The bytes that were admitted after `last_fast`. Earlier requests that are still in flight have been overtaken.
    bytes_since_fast: u64,
    pace: Pace,
    /// The longest time that a request has taken lately.
    slowest: Duration,
    /// When `slowest` expires.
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
pub(crate) struct RequestWork {
    /// The size of its values, if that is known.
    pub(crate) bytes: usize,
    pub(crate) now: Now,
    pub(crate) deadline: Now,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestOutcome {
    /// The replicas have done its work, even if they rejected it because of what the key holds, as for a failed
    /// condition.
    Completed,
    Failed,
}

/// A request in flight, until this is dropped.
#[derive(Debug)]
pub(crate) struct Admitted {
    backlog: Arc<Backlog>,
    bytes: u64,
    admitted_at: Now,
    /// The backlog's `bytes_completed` when the request was admitted.
    bytes_completed_before: u64,
}

impl Backlog {
    /// For reads, or for transactions.
    pub(crate) fn of_objects() -> Arc<Self> {
        Arc::new(Self(Mutex::new(BacklogState { requests_min: OBJECTS_MIN, ..BacklogState::default() })))
    }

    /// For writes, which wait in queues of this size for the disk and for each peer.
    pub(crate) fn of_writes(queue_bytes: u64) -> Arc<Self> {
        // The queues also hold the writes of other coordinators, and those that only a slower replica still lacks.
        let value_bytes_max = Some(queue_bytes / 2);

        Arc::new(Self(Mutex::new(BacklogState {
            requests_min: OBJECTS_MIN,
            value_bytes_max,
            ..BacklogState::default()
        })))
    }

    pub(crate) fn of_listings() -> Arc<Self> {
        Arc::new(Self(Mutex::new(BacklogState { requests_min: LISTINGS_MIN, ..BacklogState::default() })))
    }

    /// Whether so little is in flight that any request is admitted.
    pub(super) fn is_short(&self) -> bool {
        self.0.lock().is_short()
    }

    /// Admits a request unless it would probably fail. An access token may always have one request in flight.
    pub(super) fn admit(self: &Arc<Self>, work: RequestWork, client: &Client) -> Option<Admitted> {
        let mut state = self.0.lock();

        if !state.is_short() && !client.has_one_request() {
            if state.would_miss_deadline(work) {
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

        Some(Admitted {
            backlog: self.clone(),
            bytes,
            admitted_at: work.now,
            bytes_completed_before: state.bytes_completed,
        })
    }
}

impl BacklogState {
    fn is_short(&self) -> bool {
        self.requests_in_flight < self.requests_min || self.bytes_in_flight < BYTES_MIN
    }

    /// Whether the node, at its present pace, would need too long for the requests that are queued ahead of this one.
    fn would_miss_deadline(&self, work: RequestWork) -> bool {
        // The minimum leaves out the overtaken requests: no more is queued than was admitted since the last fast one.
        let queued_bytes = self.bytes_in_flight.min(self.bytes_since_fast);
        if queued_bytes < BYTES_MIN {
            return false;
        }

        // Unless a request has been slow, the pace may only show how little the clients have asked for.
        let allowed = work.timeout().mul_f64(TIMEOUT_SHARE);
        let was_slow_lately = self.slowest >= allowed && work.now < self.slowest_until;
        if !was_slow_lately {
            return false;
        }

        // For example, a node that has completed 6 MB in 3 s completes 4 MB in an allowed time of 2 s.
        let bytes_in_time = self.pace.bytes as f64 * allowed.div_duration_f64(self.pace.took);
        queued_bytes as f64 >= bytes_in_time
    }

    /// Whether this is a large write, and the queued values have already reached their limit.
    fn would_fill_queues(&self, work: RequestWork) -> bool {
        // Small writes take little room. Admitting them also reveals whether the large writes are merely stuck: in
        // that case the small writes overtake them.
        if work.bytes as u64 <= REQUEST_BYTES {
            return false;
        }

        let value_bytes = self.bytes_in_flight - self.requests_in_flight * REQUEST_BYTES;
        let queued_bytes = value_bytes.min(self.bytes_since_fast);

        self.value_bytes_max.is_some_and(|max| queued_bytes >= max)
    }

    /// Keeps `slowest` from expiring while the node has to refuse requests.
    fn note_refusal(&mut self, work: RequestWork) {
        // A client with a short timeout may be refused all day. Its refusals do not show that the node is still too
        // slow for other clients.
        if !comes_close(work.timeout(), self.slowest) {
            return;
        }

        // The overload continues. The expiry counts from the last measurement rather than from now: if no request ends
        // any more, those in flight may merely be stuck, and would keep out requests that the node could serve.
        self.slowest_until = self.pace.measured + SLOWEST_LASTS;
    }

    /// Records a measurement, and updates `slowest` if the request took at least as long or if `slowest` has expired.
    fn note_pace(&mut self, pace: Pace) {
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

impl RequestWork {
    fn timeout(self) -> Duration {
        self.deadline.saturating_sub(self.now)
    }
}

impl RequestOutcome {
    pub(super) fn of<T>(result: &Result<T, Failure>) -> Self {
        match result {
            Ok(_)
            | Err(
                Failure::ConditionFailed { .. }
                | Failure::TooManySiblings { .. }
                | Failure::NotANumber
                | Failure::Document(_)
                // Not the overtaking of this file: a later line of the same batch has taken effect on the key.
                | Failure::Overtaken,
            ) => Self::Completed,
            Err(_) => Self::Failed,
        }
    }
}

impl Admitted {
    /// Measures the node's pace with this request.
    pub(super) fn end(self, ending: RequestOutcome, now: Now) {
        let mut state = self.backlog.0.lock();
        let took = now.saturating_sub(self.admitted_at);
        let is_completed = ending == RequestOutcome::Completed;

        if is_completed {
            state.bytes_completed += self.bytes;
        }

        if is_completed && took < FAST {
            state.last_fast = now;
            state.bytes_since_fast = 0;
        } else if self.admitted_at < state.last_fast {
            // This request was overtaken, so its time says nothing about the queue.
            return;
        } else if !is_completed && !comes_close(took, state.pace.took) {
            // A request that gave up early does not tell how long the others take.
            return;
        }

        let bytes = state.bytes_completed - self.bytes_completed_before;
        state.note_pace(Pace { took, bytes, measured: now });
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut state = self.backlog.0.lock();
        state.requests_in_flight -= 1;
        state.bytes_in_flight -= self.bytes;
    }
}
