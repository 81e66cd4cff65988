//! Finds out whether this node's disk fails, is slow or hangs, and whether its process keeps stalling.
//!
//! About once a second, the health monitor gets a *reading* ([`Totals`]) of the counters for syncs and for *pauses*,
//! the times at which the process did not run. This file keeps the intervals between the last ten or so readings, and
//! judges by them:
//!
//! - The disk has *failed* if its last write has ended with an error.
//! - It *hangs* if a read, write or sync has been waiting for 5 s (`HUNG_AFTER`).
//! - It is *slow* if its long syncs add up to 1 s (`SLOW_TOTAL`).
//! - The process *stalls* if it had long pauses in three intervals, and was paused for a fifth of the time.
//!
//! Pauses are subtracted from the disk's times. So a sync that has waited for 6 s, of which the process was paused for
//! 4 s, does not count as hung.
//!
//! The limits are absolute, not relative to the peers, so that the operator also learns when all disks are slow.

use std::collections::VecDeque;
use std::time::Duration;

use super::limits::{HUNG_AFTER, INTERVALS_MAX, SLOW_TOTAL, STALLED_INTERVALS_MIN, STALLED_SHARE_MIN};
use super::{Sample, Totals};

/// What happened between two readings of the [`Totals`].
#[derive(Clone, Copy, Debug)]
struct Interval {
    length: Duration,
    /// For how long the process did not run.
    paused: Duration,
    /// The number of completed syncs.
    syncs: u64,
    /// The total duration of those syncs.
    sync_time: Duration,
}

impl Interval {
    fn between(earlier: &Totals, later: &Totals) -> Self {
        Self {
            length: later.at.saturating_sub(earlier.at),
            paused: later.paused.saturating_sub(earlier.paused),
            syncs: later.syncs.saturating_sub(earlier.syncs),
            sync_time: later.sync_time.saturating_sub(earlier.sync_time),
        }
    }

    /// The mean time of a sync. `None` if no sync has completed.
    fn mean_sync(&self) -> Option<Duration> {
        let syncs = u32::try_from(self.syncs).unwrap_or(u32::MAX);
        self.sync_time.checked_div(syncs)
    }
}

/// The syncs and pauses of the last seconds.
#[derive(Debug)]
pub(super) struct Vitals {
    /// A sync or a pause counts as long from this duration on. Shorter ones are ignored.
    long_delay: Duration,
    last_reading: Option<Totals>,
    /// The latest intervals, the oldest first.
    intervals: VecDeque<Interval>,
    /// For how long no sync had completed at the last reading.
    without_sync: Duration,
    /// For how long a read, write or sync had been waiting for the disk at the last reading.
    blocked_for: Duration,
}

impl Vitals {
    pub(super) fn new(long_delay: Duration) -> Self {
        Self {
            long_delay,
            last_reading: None,
            intervals: VecDeque::new(),
            without_sync: Duration::ZERO,
            blocked_for: Duration::ZERO,
        }
    }

    /// Takes the sample's reading of the counters, if it has one, and sets `blocked_for` to the longest of three waits:
    /// in the commit log, in the queue of the engine's writer, and for a read.
    pub(super) fn update(&mut self, sample: &Sample) {
        let Some(totals) = sample.totals else { return };
        if let Some(previous) = self.last_reading.replace(totals) {
            self.push(Interval::between(&previous, &totals));
        }

        // The node also times single syncs from the moment that it queues them. `sync_age` is the age of the one in
        // progress when the sample was taken. The reading is a little older, so convert the age to that moment.
        let reading_age = sample.now.saturating_sub(totals.at);
        let sync_age = sample.disk.sync_age.saturating_sub(reading_age);

        // `log_wait` is the age of the write or sync that the commit log is busy with. It stays zero if the writer
        // hangs in another file, and then only the age of the queued sync shows the problem. That age counts only for
        // as long as no sync at all has completed, because a slow disk also has a long queue, but does not hang.
        let queue_wait = sync_age.min(self.without_sync);
        let write_wait = totals.log_wait.max(queue_wait);

        // Reads count too. Otherwise a node that gets no writes would never notice that its disk hangs.
        self.blocked_for = write_wait.max(totals.read_wait);
    }

    fn push(&mut self, interval: Interval) {
        if interval.syncs == 0 {
            self.without_sync += interval.length;
        } else {
            self.without_sync = Duration::ZERO;
        }

        if self.intervals.len() == INTERVALS_MAX {
            self.intervals.pop_front();
        }
        self.intervals.push_back(interval);
    }

    /// Whether the last write has ended with an error.
    pub(super) fn has_failed(&self) -> bool {
        self.last_reading.is_some_and(|totals| totals.last_write_failed)
    }

    /// For how long a read, write or sync has not returned, if the disk hangs.
    pub(super) fn hung_for(&self) -> Option<Duration> {
        let is_hung = self.blocked_for >= self.long_delay && self.without_pauses(self.blocked_for) >= HUNG_AFTER;
        if is_hung { Some(self.blocked_for) } else { None }
    }

    /// The time of the slowest syncs, if the disk is slow: that is, if its long syncs add up to [`SLOW_TOTAL`].
    pub(super) fn slow_sync_time(&self) -> Option<Duration> {
        let mut total = Duration::ZERO;
        let mut slowest = Duration::ZERO;

        // Each interval has its own mean. In a single mean, thousands of earlier quick syncs would hide the few slow
        // ones.
        for interval in &self.intervals {
            if let Some(mean) = interval.mean_sync()
                && mean >= self.long_delay
            {
                total += interval.sync_time;
                slowest = slowest.max(mean);
            }
        }

        // A write or sync that is still in progress counts with its time so far.
        if let Some(totals) = self.last_reading
            && totals.log_wait >= self.long_delay
        {
            total += totals.log_wait;
            slowest = slowest.max(totals.log_wait);
        }

        if self.without_pauses(total) < SLOW_TOTAL {
            return None;
        }
        Some(slowest)
    }

    /// The percentage of the time in which the process did not run, if it keeps stalling.
    pub(super) fn stalled_percent(&self) -> Option<u8> {
        let stalled_intervals = self.intervals.iter().filter(|interval| interval.paused >= self.long_delay).count();
        if stalled_intervals < STALLED_INTERVALS_MIN {
            return None;
        }

        let observed: Duration = self.intervals.iter().map(|interval| interval.length).sum();
        let share = self.paused().div_duration_f64(observed);
        if share < STALLED_SHARE_MIN {
            return None;
        }

        Some((100.0 * share.min(1.0)).round() as u8)
    }

    /// For how long the process did not run during the latest intervals.
    fn paused(&self) -> Duration {
        self.intervals.iter().map(|interval| interval.paused).sum()
    }

    /// Subtracts the pauses from a time spent on the disk. A pause in the middle of a sync lengthens the sync, which is
    /// not the disk's fault.
    fn without_pauses(&self, disk_time: Duration) -> Duration {
        disk_time.saturating_sub(self.paused())
    }
}
