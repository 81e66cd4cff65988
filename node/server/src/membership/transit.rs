//! For how long a client's request may have been on its way to this node.
//!
//! A repetition says how old its first attempt was when the client sent it. The time since then must be added. Otherwise the
//! first attempt would seem later than receipts that its row has forgotten, and the write would be carried out again (V15).

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::Now;

/// The seconds that a request may take to reach a node that runs. The libraries give up on an attempt sooner.
const SECONDS_MAX: usize = 10;
const SECOND: Duration = Duration::from_secs(1);

/// One moment from each of the last seconds in which this process has run, the oldest first. While it is frozen, requests wait
/// in its sockets for any length of time.
#[derive(Debug, Default)]
pub(crate) struct Transit(Mutex<VecDeque<Now>>);

impl Transit {
    /// Notes that the process runs. Must be called several times a second.
    pub(crate) fn note_running(&self, now: Now) {
        let mut moments = self.0.lock();
        if moments.back().is_none_or(|&last| now >= last + SECOND) {
            // There is one more moment than there are seconds between them.
            if moments.len() > SECONDS_MAX {
                moments.pop_front();
            }
            moments.push_back(now);
        }
    }

    /// The longest time that a request which arrives now may have taken.
    pub(crate) fn longest(&self, now: Now) -> Duration {
        let since_oldest = self.0.lock().front().map_or(Duration::ZERO, |&oldest| now.saturating_sub(oldest));
        since_oldest.max(SECOND * SECONDS_MAX as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_in_which_the_process_was_frozen_does_not_count() {
        let transit = Transit::default();
        let run = |from: u32, to: u32| (4 * from..=4 * to).for_each(|tick| transit.note_running(SECOND * tick / 4));
        let longest = |at: u32| transit.longest(SECOND * at).as_secs();
        assert_eq!(longest(0), 10);
        run(0, 100);
        assert_eq!(longest(100), 10);
        assert_eq!(longest(160), 70, "a request is handled before the first tick");
        run(160, 162);
        assert_eq!(longest(162), 69);
        run(200, 201);
        assert_eq!(longest(201), 106, "two pauses add up");
        run(201, 210);
        assert_eq!(longest(210), 10);
    }
}
