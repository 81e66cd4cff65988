//! Delays 429 responses, so that sending them does not use up the processor (`docs/internals/requests.md#overload`).
//!
//! A 429 costs a good part of what a small request costs. Clients that retry at once, ignoring `Retry-After`, would
//! leave no time for the requests that were admitted. So a busy worker thread sends such clients only a limited number
//! of refusals a second: each refusal is given a turn, and waits for it. This slows the clients down, because a client
//! sends nothing new while it waits for its response.
//!
//! A connection calls [`RefusalPace::wait`] before it sends a response.

use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use rondo_server::memory;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// The shortest `Retry-After`. A connection that had no refusal for this long gets the next one at once.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The time between two refusals of a busy worker.
const INTERVAL: Duration = Duration::from_millis(1);
/// No refusal waits longer, so that clients do not time out.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The period over which load is measured. A worker is busy if it works for more than half of it. A refusal may also be
/// sent this long before its turn, which allows a short burst.
const WINDOW: Duration = Duration::from_millis(100);
/// A worker that was busy still counts as busy for this long, because delaying its refusals lowers its load.
const BUSY_FOR: Duration = Duration::from_secs(2);

/// Spaces out the refusals of one worker.
#[derive(Debug)]
pub(crate) struct RefusalPace(Mutex<PaceState>);

/// When a connection got its latest refusal.
#[derive(Debug, Default)]
pub(crate) struct LastRefusal(Mutex<Option<Instant>>);

#[derive(Debug)]
struct PaceState {
    /// The start of the period over which the worker's load is being measured.
    window_began: Instant,
    /// For how long the worker had worked when the window began.
    worked: Duration,
    busy_until: Instant,
    /// The turn of the latest refusal.
    last_turn: Instant,
}

impl RefusalPace {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(PaceState::new(Instant::now())))
    }

    /// Waits until a response with this status may be sent on a connection. Must run on the worker.
    pub(crate) async fn wait(&self, status: StatusCode, last: &LastRefusal) {
        // A delayed refusal takes memory, so none is delayed while memory is scarce.
        if status != StatusCode::TOO_MANY_REQUESTS || memory::is_scarce() {
            return;
        }

        // Each worker has a runtime of its own, in which it is thread 0.
        let worked = Handle::current().metrics().worker_total_busy_duration(0);
        let wait = self.0.lock().refuse(last, Instant::now(), worked);
        if !wait.is_zero() {
            // Boxed, because the future of every connection would otherwise have to keep room for the timer.
            Box::pin(sleep(wait)).await;
        }
    }
}

impl PaceState {
    fn new(now: Instant) -> Self {
        Self { window_began: now, worked: Duration::ZERO, busy_until: now, last_turn: now }
    }

    /// Returns how long a refusal waits. `worked` is the time for which the worker was not idle since its start.
    fn refuse(&mut self, last: &LastRefusal, now: Instant, worked: Duration) -> Duration {
        let mut last = last.0.lock();
        let ignores_retry_after = last.is_some_and(|last| now < last + RETRY_AFTER);

        // `is_busy` also measures the load, so it runs for every refusal.
        let is_busy = self.is_busy(now, worked);
        let wait = if is_busy && ignores_retry_after { self.take_turn(now) } else { Duration::ZERO };

        *last = Some(now + wait);
        wait
    }

    /// Whether the worker counts as busy. Measures its load again if the current window is over.
    fn is_busy(&mut self, now: Instant, worked: Duration) -> bool {
        let window = now - self.window_began;
        if window >= WINDOW {
            let worked_in_window = worked.saturating_sub(self.worked);
            if worked_in_window > window / 2 {
                self.busy_until = now + BUSY_FOR;
            }

            self.window_began = now;
            self.worked = worked;
        }

        now < self.busy_until
    }

    /// Gives a refusal the next turn, and returns how long it has to wait.
    ///
    /// Turns are 1 ms apart, and a refusal may go 100 ms before its turn. So of 300 refusals at once, about 100 are
    /// sent immediately, and the last waits 200 ms.
    fn take_turn(&mut self, now: Instant) -> Duration {
        let next_turn = self.last_turn + INTERVAL;
        let latest_turn = now + WINDOW + WAIT_MAX;
        self.last_turn = next_turn.clamp(now, latest_turn);

        let until_turn = self.last_turn - now;
        until_turn.saturating_sub(WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Refuses 5,000 requests at once, on the connections that `last` gives. Returns their waits.
    fn waits<'a>(worked: Duration, mut last: impl FnMut() -> &'a LastRefusal) -> Vec<Duration> {
        let began = Instant::now();
        let mut state = PaceState::new(began);
        (0..5_000).map(|_| state.refuse(last(), began + WINDOW, worked)).collect()
    }

    #[test]
    fn a_busy_worker_slows_down_a_client_that_asks_again_at_once() {
        let connection = LastRefusal::default();
        let waits = waits(WINDOW, || &connection);
        assert_eq!([waits[101], waits[1_101], waits[4_999]], [Duration::ZERO, 1_000 * INTERVAL, WAIT_MAX]);
    }

    #[test]
    fn a_worker_with_time_to_spare_refuses_at_once() {
        let connection = LastRefusal::default();
        assert!(waits(WINDOW / 3, || &connection).iter().all(Duration::is_zero));
    }

    #[test]
    fn the_first_refusal_of_a_connection_does_not_wait() {
        let connections: Vec<_> = (0..5_000).map(|_| LastRefusal::default()).collect();
        let mut connections = connections.iter();
        assert!(waits(WINDOW, || connections.next().unwrap()).iter().all(Duration::is_zero));
    }

    #[test]
    fn a_client_that_heeds_retry_after_does_not_wait_behind_one_that_does_not() {
        let began = Instant::now();
        let (mut state, patient, hasty) = (PaceState::new(began), LastRefusal::default(), LastRefusal::default());
        for time in (1..5).map(|turn| turn * RETRY_AFTER) {
            assert_eq!((0..5_000).map(|_| state.refuse(&hasty, began + time, time)).max(), Some(WAIT_MAX));
            assert_eq!(state.refuse(&patient, began + time, time), Duration::ZERO);
        }
    }
}
