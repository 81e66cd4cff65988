//! Keeps refusals from taking the processor (`docs/decisions/0050-overload.md`).
//!
//! A 429 costs a good part of a small request. Clients that ask again at once would leave no time for the requests that were
//! admitted. So a busy worker sends them only so many refusals a second. A client that waits for one sends nothing new.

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
/// A worker is busy if it works for half of this time. The refusals of this time may also be sent at once.
const WINDOW: Duration = Duration::from_millis(100);
/// A worker counts as busy for this long, because fewer refusals make it less so.
const BUSY_FOR: Duration = Duration::from_secs(2);

/// The refusals of one worker.
#[derive(Debug)]
pub(crate) struct RefusalPace(Mutex<State>);

/// When a connection got its latest refusal.
#[derive(Debug, Default)]
pub(crate) struct LastRefusal(Mutex<Option<Instant>>);

#[derive(Debug)]
struct State {
    window_began: Instant,
    /// For how long the worker had worked when the window began.
    worked: Duration,
    busy_until: Instant,
    /// The turn of the latest refusal.
    last_turn: Instant,
}

impl RefusalPace {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(State::new(Instant::now())))
    }

    /// Waits until a response with this status may be sent on a connection. Must run on the worker.
    pub(crate) async fn wait(&self, status: StatusCode, last: &LastRefusal) {
        // A refusal that waits takes memory.
        if status != StatusCode::TOO_MANY_REQUESTS || memory::is_scarce() {
            return;
        }
        let worked = Handle::current().metrics().worker_total_busy_duration(0);
        let wait = self.0.lock().refuse(last, Instant::now(), worked);
        if !wait.is_zero() {
            // Boxed, because every connection would keep room for the timer.
            Box::pin(sleep(wait)).await;
        }
    }
}

impl State {
    fn new(now: Instant) -> Self {
        Self { window_began: now, worked: Duration::ZERO, busy_until: now, last_turn: now }
    }

    /// Returns how long a refusal waits. `worked` is the time for which the worker was not idle since its start.
    fn refuse(&mut self, last: &LastRefusal, now: Instant, worked: Duration) -> Duration {
        let mut last = last.0.lock();
        let is_early = last.is_some_and(|last| now < last + RETRY_AFTER);
        let wait = if self.is_busy(now, worked) && is_early { self.take_turn(now) } else { Duration::ZERO };
        *last = Some(now + wait);
        wait
    }

    fn is_busy(&mut self, now: Instant, worked: Duration) -> bool {
        let window = now - self.window_began;
        if window >= WINDOW {
            if worked.saturating_sub(self.worked) > window / 2 {
                self.busy_until = now + BUSY_FOR;
            }
            (self.window_began, self.worked) = (now, worked);
        }
        now < self.busy_until
    }

    fn take_turn(&mut self, now: Instant) -> Duration {
        self.last_turn = (self.last_turn + INTERVAL).clamp(now, now + WINDOW + WAIT_MAX);
        (self.last_turn - now).saturating_sub(WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Refuses 5,000 requests at once, on the connections that `last` gives. Returns their waits.
    fn waits<'a>(worked: Duration, mut last: impl FnMut() -> &'a LastRefusal) -> Vec<Duration> {
        let began = Instant::now();
        let mut state = State::new(began);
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
        let (mut state, patient, hasty) = (State::new(began), LastRefusal::default(), LastRefusal::default());
        for time in (1..5).map(|turn| turn * RETRY_AFTER) {
            assert_eq!((0..5_000).map(|_| state.refuse(&hasty, began + time, time)).max(), Some(WAIT_MAX));
            assert_eq!(state.refuse(&patient, began + time, time), Duration::ZERO);
        }
    }
}
