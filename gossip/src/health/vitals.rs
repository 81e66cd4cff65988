//! Finds out whether this node's disk fails, is slow or hangs, and whether its process keeps stalling.
//!
//! These limits are absolute, not relative to the peers, so that the operator also learns when all disks are slow.

use std::collections::VecDeque;
use std::time::Duration;

use super::limits::{HUNG_AFTER, INTERVALS_MAX, SLOW_TOTAL, STALLED_INTERVALS_MIN, STALLED_SHARE_MIN};
use super::{Sample, Totals};

/// What happened between two readings of the [`Totals`].
#[derive(Clone, Copy, Debug)]
struct Interval {
    length: Duration,
    paused: Duration,
    syncs: u64,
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

    /// `None` without a completed sync.
    fn mean_sync(&self) -> Option<Duration> {
        self.sync_time.checked_div(u32::try_from(self.syncs).unwrap_or(u32::MAX))
    }
}

/// The syncs and pauses of the last seconds.
#[derive(Debug)]
pub(super) struct Vitals {
    /// Shorter syncs and pauses are ignored.
    long: Duration,
    last: Option<Totals>,
    intervals: VecDeque<Interval>,
    /// For how long no sync had completed at the last reading.
    without_sync: Duration,
    /// For how long the disk had held up its work at the last reading.
    blocked_for: Duration,
}

impl Vitals {
    pub(super) fn new(long: Duration) -> Self {
        Self { long, last: None, intervals: VecDeque::new(), without_sync: Duration::ZERO, blocked_for: Duration::ZERO }
    }

    pub(super) fn update(&mut self, sample: &Sample) {
        let Some(totals) = sample.totals else { return };
        if let Some(before) = self.last.replace(totals) {
            self.push(Interval::between(&before, &totals));
        }

        // The log is not the only file that can block the writer. So a sync that waits in the writer's queue counts too, but only
        // while no other sync completes. A slow disk has a long queue, but does not hang.
        let sync_age = sample.disk.sync_age.saturating_sub(sample.now.saturating_sub(totals.at));
        let write_wait = totals.log_wait.max(sync_age.min(self.without_sync));

        // A node that gets no writes would otherwise never notice that its disk hangs.
        self.blocked_for = write_wait.max(totals.read_wait);
    }

    fn push(&mut self, interval: Interval) {
        self.without_sync = if interval.syncs == 0 { self.without_sync + interval.length } else { Duration::ZERO };
        if self.intervals.len() == INTERVALS_MAX {
            self.intervals.pop_front();
        }
        self.intervals.push_back(interval);
    }

    /// Whether the last write has ended with an error.
    pub(super) fn has_failed(&self) -> bool {
        self.last.is_some_and(|totals| totals.last_write_failed)
    }

    /// For how long a read, write or sync has not returned, if the disk hangs.
    pub(super) fn hung_for(&self) -> Option<Duration> {
        let is_hung = self.blocked_for >= self.long && self.without_pauses(self.blocked_for) >= HUNG_AFTER;
        is_hung.then_some(self.blocked_for)
    }

    /// The time of the slowest syncs, if the disk is slow.
    pub(super) fn slow_sync_time(&self) -> Option<Duration> {
        // Each interval is judged separately. In one mean, thousands of earlier quick syncs would hide the few slow ones.
        let slow = self.intervals.iter().filter(|interval| interval.mean_sync() >= Some(self.long));
        let unfinished = self.last.map(|totals| totals.log_wait).filter(|wait| *wait >= self.long);

        let total = slow.clone().map(|interval| interval.sync_time).chain(unfinished).sum();
        if self.without_pauses(total) < SLOW_TOTAL {
            return None;
        }
        slow.filter_map(Interval::mean_sync).chain(unfinished).max()
    }

    /// The share of the time in which the process did not run, if it keeps stalling.
    pub(super) fn stalled_percent(&self) -> Option<u8> {
        let stalled_intervals = self.intervals.iter().filter(|interval| interval.paused >= self.long).count();
        if stalled_intervals < STALLED_INTERVALS_MIN {
            return None;
        }

        let share = self.paused().div_duration_f64(self.intervals.iter().map(|interval| interval.length).sum());
        (share >= STALLED_SHARE_MIN).then(|| (100.0 * share.min(1.0)).round() as u8)
    }

    fn paused(&self) -> Duration {
        self.intervals.iter().map(|interval| interval.paused).sum()
    }

    /// A pause in the middle of a sync lengthens it, which is not the disk's fault.
    fn without_pauses(&self, disk_time: Duration) -> Duration {
        disk_time.saturating_sub(self.paused())
    }
}
