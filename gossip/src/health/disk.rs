//! Finds out whether this node's disk is far slower than the disks of its peers. If it is, the node steps down: it lets
//! other replicas coordinate writes. The health monitor runs this comparison at every check.
//!
//! Nothing happens while this node's syncs are quick. Once they are late, the node asks a few peers in its data centre,
//! the *witnesses*, to sync too, and compares the times. So if all disks are slow, no node steps down.

use std::time::Duration;

use super::limits::{COMPARISON_INTERVAL, Limits, SLOW_FACTOR, STILL_SLOW_FACTOR, STUCK_AFTER};
use super::probes::Probes;
use super::{Sample, WorkKind};

/// The comparison of this node's disk with the witnesses' disks.
#[derive(Debug, Default)]
pub(super) struct DiskComparison {
    /// When the present comparison began. `None` while this node's syncs are quick.
    compared_since: Option<Duration>,
    /// This node's sync time at the last comparison, if the disk was slow then.
    slow_sync_time: Option<Duration>,
}

impl DiskComparison {
    /// This node's sync time, if its disk is far slower than the witnesses' disks.
    pub(super) fn slow_sync_time(&self) -> Option<Duration> {
        self.slow_sync_time
    }

    fn is_slow(&self) -> bool {
        self.slow_sync_time.is_some()
    }

    /// Whether this node's syncs are late, but the comparison has not found the disk slow so far.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.compared_since.is_some() && !self.is_slow()
    }

    /// Whether this node should measure a sync of its own disk.
    pub(super) fn needs_sync(&self, sample: &Sample, limits: Limits) -> bool {
        // A slow disk is measured even without writes. Otherwise its recovery would go unnoticed.
        self.is_slow() || sample.disk.write_age >= limits.late_sync()
    }

    /// Decides whether the disk is slow. The last result stands while the witnesses' answers are outstanding.
    pub(super) fn check(&mut self, sample: &Sample, limits: Limits, probes: &mut Probes) {
        // Subtract the recent *pause*, the time in which the process did not run, because it is no fault of the disk.
        // Pauses are always underestimated, so it is subtracted twice.
        let own_time = sample.disk.sync_time.saturating_sub(2 * sample.recent_pause);
        if own_time < limits.late_sync() {
            self.compared_since = None;
            self.slow_sync_time = None;
            return;
        }

        let Some(witness_time) = self.sync_time_of_witnesses(sample, probes) else { return };

        // The disk is slow if it takes `factor` times as long as the witnesses' disks. `STILL_SLOW_FACTOR` is the lower
        // one. It applies to a disk that is already slow, so that leadership does not move back and forth, and to syncs
        // so long that requests would time out.
        let factor = if self.is_slow() || own_time >= STUCK_AFTER { STILL_SLOW_FACTOR } else { SLOW_FACTOR };
        // However quick the witnesses are, a sync is not slow if it takes no longer than the shortest *failover delay*,
        // the time for which a request waits for a silent peer.
        let limit = limits.failover_delay_min.max(witness_time * factor);

        self.slow_sync_time = if own_time > limit { Some(own_time) } else { None };
    }

    /// The time within which a majority of the witnesses have synced. `None` until a majority has answered.
    fn sync_time_of_witnesses(&mut self, sample: &Sample, probes: &mut Probes) -> Option<Duration> {
        // A new comparison begins after each interval, and needs new probes.
        let since = match self.compared_since {
            Some(since) if sample.now < since + COMPARISON_INTERVAL => since,
            _ => sample.now,
        };
        self.compared_since = Some(since);

        let witnesses = sample.witnesses(sample.this);
        let mut times = Vec::new();
        for &witness in &witnesses {
            // This asks the witness to sync, unless it was asked after `since`. The time is `None` until it answers.
            if let Some(time) = probes.measure(witness, WorkKind::Sync, since) {
                times.push(time);
            }
        }

        // The median is taken over all witnesses. Those that have not answered count as the slowest.
        times.sort_unstable();
        times.get(witnesses.len() / 2).copied()
    }
}
