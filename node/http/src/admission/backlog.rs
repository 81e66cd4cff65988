//! Refuses a request that would probably miss its timeout or find a full queue (`docs/internals/requests.md#overload`).
//!
//! The fixed limits of [`in_flight`](super::in_flight) only protect the memory. With a slow disk, large values or long
//! listings, a node needs many seconds for all that those limits admit. Each request then ends after its deadline, and
//! the node works in vain.
//!
//! So reads, writes, transactions and listings each have a [`Backlog`], which counts the requests that the coordinator
//! is working on. A handler calls `admit` before it calls the coordinator, and `end` afterwards. Each `end` measures
//! the node's throughput, its *pace*: the bytes that the node has completed while that request was in flight.
//!
//! For example, the timeout is 3 s, of which a request is allowed two thirds, or 2 s:
//!
//! 1. As long as no request takes 2 s, none is refused for its timeout. Many requests in flight are not necessarily a
//!    queue, because a disk with slow syncs commits any number of writes together.
//! 2. A request takes 3 s, in which the node completes 6 MB. At this pace it completes 4 MB in the allowed 2 s.
//! 3. So new requests are refused while 4 MB or more are queued. This rule ends about 10 s after the last slow request
//!    or refusal.
//!
//! A second rule limits the bytes of large writes, which can fill the queues of disks and peers before any of them is
//! late. A write that finds such a queue full may already be on another replica, so its outcome is unknown. It is
//! better to refuse the write here, before it begins.
//!
//! Not every request in flight counts as queued. If some request completes quickly, there is evidently no long queue.
//! The requests that are still in flight are then *overtaken*: they wait for something of their own, such as a missing
//! replica, and both rules ignore them.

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
/// This many reads or writes may always be in flight. A batch or a bulk delete never has more operations than this in
/// the backlog.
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
/// How long the node remembers its slowest request. Refusals extend this time.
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
        // Use only half, because the queues also hold the writes of other coordinators, and acknowledged writes that a
        // slower replica still lacks.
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

    /// Admits a request unless it would probably fail. It is always admitted if little is in flight, or if its access
    /// token has no other request in flight.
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

        // Refuse only if a request has recently been slow. Otherwise a low pace may just mean that the clients have
        // sent little.
        let allowed = work.timeout().mul_f64(TIMEOUT_SHARE);
        let was_slow_lately = self.slowest >= allowed && work.now < self.slowest_until;
        if !was_slow_lately {
            return false;
        }

        // The bytes that the node completes in the allowed time, at its present pace.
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
        // A client whose timeout is well below `slowest` may be refused all day. That does not show that the node is
        // still too slow for other clients, so it extends nothing.
        if !comes_close(work.timeout(), self.slowest) {
            return;
        }

        // The overload continues, so extend `slowest`. The extension counts from the last measurement, not from now.
        // Otherwise, if the requests in flight were stuck and none ended, the refusals alone would keep the node
        // refusing for ever.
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

        // A fast request overtakes all that are in flight, so they stop counting as queued.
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
