//! Schedules the scrub, which reads and checks everything on a node's disk.
//!
//! The scrub finds damage in rows that no client reads, while other replicas still have them. It also erases deleted
//! values from the files. One *pass* covers the whole disk in *steps* of [`STEP_BYTES`]. The server carries out the
//! steps, and [`Scrub`] tells it when the next one is due.
//!
//! The steps are spread evenly over the time that is left for the pass, so a pass that is late reads faster. A pass
//! that an operator has requested makes no pauses.

use std::time::Duration;

use rondo_storage::engine::ScrubProgress;

/// Bytes that are read in one step.
pub const STEP_BYTES: u64 = 1 << 20;
/// The time from the start of the process to the first step. A node that has just started has more urgent work.
const START_DELAY: Duration = Duration::from_secs(60);
/// Maximum pause between two steps. The amount of data to read may grow during a pause.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Minimum pause between two steps, unless the pass was requested. This allows 50 MiB a second at most.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Pause after a step that failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// The schedule of the scrub. Times are those of a monotonic clock.
#[derive(Clone, Debug)]
pub struct Scrub {
    /// The time allowed for one pass; zero if passes are made only on request.
    pass_duration: Duration,
    /// When the current pass must be complete.
    pass_deadline: Duration,
    next_step_at: Duration,
    /// Bytes that the current pass has not read yet; `None` before the first step.
    left_bytes: Option<u64>,
    /// Whether the first step of the current pass has begun.
    has_begun: bool,
    checked_bytes: u64,
    /// Number of requested passes that are left. They are made without pauses.
    requested_passes: u8,
}

impl Scrub {
    /// Creates a schedule with one pass in `days` days. `since_last` is the time since the last complete pass, in this
    /// process or an earlier one.
    ///
    /// A restart begins the pass again. The older the last complete pass is, the faster the new one reads, so that even
    /// a node that restarts often completes a pass eventually.
    pub fn new(days: u32, since_last: Option<Duration>, now: Duration) -> Self {
        let pass_duration = days * DAY;
        let time_left = pass_duration.saturating_sub(since_last.unwrap_or_default());

        Self {
            pass_duration,
            pass_deadline: now + time_left,
            next_step_at: now + START_DELAY,
            left_bytes: None,
            has_begun: false,
            checked_bytes: 0,
            requested_passes: 0,
        }
    }

    /// When the next step is due; `None` if passes are made only on request, and none is requested.
    pub fn wake_at(&self) -> Option<Duration> {
        if self.pass_duration.is_zero() && !self.is_requested() {
            return None;
        }

        Some(self.next_step_at)
    }

    /// Requests a complete pass without pauses. If a pass is under way, it is finished first and another one follows,
    /// because the part that was read before the request must be read again.
    pub fn request_pass(&mut self, now: Duration) {
        self.requested_passes = if self.has_begun { 2 } else { 1 };
        self.next_step_at = now;
    }

    /// Notes that a step begins. A pass erases only what was deleted before its first step, so a request that comes
    /// after this needs another pass.
    pub fn on_begin(&mut self) {
        self.has_begun = true;
    }

    /// Notes that a step has succeeded. Returns whether the pass is complete.
    pub fn on_read(&mut self, read: ScrubProgress, now: Duration) -> bool {
        self.checked_bytes += read.bytes;
        self.left_bytes = Some(read.left_bytes);

        let is_complete = read.left_bytes == 0;
        self.has_begun = !is_complete;
        if is_complete {
            self.requested_passes = self.requested_passes.saturating_sub(1);
            self.pass_deadline = now + self.pass_duration;
        }

        self.next_step_at = now + self.pause(read.left_bytes, now);
        is_complete
    }

    /// Notes that a step failed.
    pub fn on_failure(&mut self, now: Duration) {
        self.next_step_at = now + RETRY_AFTER;
    }

    /// Whether a pass was requested and is not complete yet.
    pub fn is_requested(&self) -> bool {
        self.requested_passes > 0
    }

    /// Bytes that were read since the process started.
    pub fn checked_bytes(&self) -> u64 {
        self.checked_bytes
    }

    /// Bytes that the current pass has not read yet; `None` before the first step.
    pub fn left_bytes(&self) -> Option<u64> {
        self.left_bytes
    }

    /// The pause before the next step, which spreads the remaining steps over the remaining time.
    fn pause(&self, left_bytes: u64, now: Duration) -> Duration {
        if self.is_requested() {
            return Duration::ZERO;
        }

        let steps_left = u32::try_from(left_bytes / STEP_BYTES + 1).unwrap_or(u32::MAX);
        let time_left = self.pass_deadline.saturating_sub(now);
        (time_left / steps_left).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a disk of `bytes` bytes until the pass is complete. Returns how long that took.
    fn pass(scrub: &mut Scrub, bytes: u64, begin: Duration) -> Duration {
        let (mut left, mut now) = (bytes, begin);
        loop {
            now = now.max(scrub.wake_at().unwrap());
            let read = left.min(STEP_BYTES);
            left -= read;
            if scrub.on_read(ScrubProgress { bytes: read, left_bytes: left }, now) {
                return now - begin;
            }
        }
    }

    #[test]
    fn a_pass_takes_its_time_whatever_the_size() {
        for bytes in [3 << 30, 100 << 30] {
            let mut scrub = Scrub::new(14, None, Duration::ZERO);
            let took = pass(&mut scrub, bytes, Duration::ZERO);
            assert!(took > 13 * DAY && took <= 14 * DAY, "{bytes} bytes took {took:?}");
            assert_eq!(scrub.checked_bytes(), bytes);
        }
    }

    /// The node is restarted every day, and the pass begins anew each time.
    #[test]
    fn a_node_that_is_often_restarted_completes_its_passes_too() {
        let mut since_last = Duration::ZERO;
        loop {
            let mut scrub = Scrub::new(14, Some(since_last), Duration::ZERO);
            let took = pass(&mut scrub, 10 << 30, Duration::ZERO);
            if took < DAY {
                break;
            }
            since_last += DAY;
            assert!(since_last <= 14 * DAY, "no pass was ever completed");
        }
    }

    #[test]
    fn a_request_during_the_first_step_gets_a_pass_of_its_own() {
        let mut scrub = Scrub::new(14, None, Duration::ZERO);
        scrub.on_begin();
        scrub.request_pass(DAY);

        scrub.on_read(ScrubProgress { bytes: 7, left_bytes: 0 }, DAY);
        assert!(scrub.is_requested());
    }

    #[test]
    fn who_asks_has_everything_read_at_once() {
        let mut scrub = Scrub::new(0, None, Duration::ZERO);
        assert_eq!(scrub.wake_at(), None, "the scrub is switched off");
        scrub.request_pass(DAY);
        assert_eq!(pass(&mut scrub, 1 << 30, DAY), Duration::ZERO);
        assert_eq!(scrub.wake_at(), None);

        let mut scrub = Scrub::new(14, None, Duration::ZERO);
        scrub.on_read(ScrubProgress { bytes: STEP_BYTES, left_bytes: 7 }, DAY);
        scrub.request_pass(DAY);
        scrub.on_read(ScrubProgress { bytes: 7, left_bytes: 0 }, DAY);
        assert!(scrub.is_requested(), "what was read before the request must be read again");
        assert_eq!(pass(&mut scrub, 1 << 30, DAY), Duration::ZERO);
        assert!(!scrub.is_requested() && scrub.wake_at() > Some(DAY));
    }
}
