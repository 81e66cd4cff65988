//! The progress of a node's partition transfers, as shown to operators.
//!
//! A node sends its [`Progress`] to the node that asks for it, so these types are part of the wire format. The size of
//! a partition is not known in advance. The totals are therefore extrapolated from the bytes that have arrived so far,
//! and from the share of the partitions that those bytes cover.

use std::time::Duration;

use rondo_ring::{NodeId, PartitionId};
use serde::{Deserialize, Serialize};

/// Minimum time between two samples. The rate is measured over the last one to two such intervals.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Why a partition makes no progress at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferObstacle {
    /// The other node does not respond, or its response is of no use.
    NoAnswer,
    /// The other node has not installed the topology in which the partition's present phase began.
    NotInstalled,
    /// The other node may lack rows itself, and is being refilled.
    Recovering,
    /// This node cannot read or write its rows.
    Disk,
}

/// The progress of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionProgress {
    /// The partition.
    pub partition: PartitionId,
    /// The node from which the partition is copied, or to which its rows are sent before they are removed. `None` if no
    /// other node is involved at the moment.
    pub peer: Option<NodeId>,
    /// The number of bytes that have arrived here.
    pub bytes: u64,
    /// The share that is done, from 0 to 1.
    pub share: f64,
    /// Why the partition makes no progress. `None` if it does.
    pub obstacle: Option<TransferObstacle>,
}

impl PartitionProgress {
    /// The estimated number of bytes in the end. `None` at the beginning.
    pub fn bytes_expected(&self) -> Option<u64> {
        if self.share > 0.0 { Some((self.bytes as f64 / self.share) as u64) } else { None }
    }
}

/// The progress of all transfers of this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The partitions that this node copies.
    pub receiving: Vec<PartitionProgress>,
    /// The number of partitions that it will copy later.
    pub waiting: usize,
    /// The partitions that it no longer owns, and whose rows it still has.
    pub leaving: Vec<PartitionProgress>,
    /// The number of bytes that have arrived since this node last had nothing to copy, or since it started.
    pub bytes: u64,
    /// The estimated number of bytes in the end. `None` at the beginning.
    pub bytes_expected: Option<u64>,
    /// The number of bytes that arrived per second in the last 10 to 20 s.
    pub bytes_per_second: u64,
    /// The estimated time until everything is copied. `None` if nothing arrives.
    pub time_left: Option<Duration>,
}

/// What has arrived since this node last had nothing to copy.
#[derive(Debug, Default)]
pub(super) struct ReceivedTotals {
    pub(super) bytes: u64,
    /// How many partitions were copied. One that was copied in part counts as its share.
    pub(super) partitions: f64,
    /// The two latest samples, the older one first.
    samples: Option<[RateSample; 2]>,
}

/// How many bytes had arrived at some time.
#[derive(Clone, Copy, Debug)]
struct RateSample {
    at: Duration,
    bytes: u64,
}

impl ReceivedTotals {
    pub(super) fn add(&mut self, bytes: u64, now: Duration) {
        let first_sample = RateSample { at: now, bytes: self.bytes };
        let [_, newer] = *self.samples.get_or_insert([first_sample; 2]);

        self.bytes += bytes;
        if now >= newer.at + SAMPLE_INTERVAL {
            self.samples = Some([newer, RateSample { at: now, bytes: self.bytes }]);
        }
    }

    /// Sets the totals of `progress`, whose `receiving` and `waiting` must be set already.
    pub(super) fn estimate(&self, progress: &mut Progress, now: Duration) {
        let rate = self.rate(now);
        progress.bytes = self.bytes;
        progress.bytes_per_second = rate as u64;

        let bytes_left = self.bytes_left(progress);
        progress.bytes_expected = bytes_left.map(|left| self.bytes + left as u64);
        // The conversion fails if the rate is 0.
        progress.time_left = bytes_left.and_then(|left| Duration::try_from_secs_f64(left / rate).ok());
    }

    /// Assumes that the remaining partitions are as large as those copied so far. `None` if nothing is copied yet.
    fn bytes_left(&self, progress: &Progress) -> Option<f64> {
        let shares_done: f64 = progress.receiving.iter().map(|partition| partition.share).sum();
        let shares_left: f64 = progress.receiving.iter().map(|partition| 1.0 - partition.share).sum();

        let partitions_done = self.partitions + shares_done;
        let partitions_left = progress.waiting as f64 + shares_left;
        if partitions_done > 0.0 { Some(self.bytes as f64 / partitions_done * partitions_left) } else { None }
    }

    /// The bytes per second since the older sample.
    fn rate(&self, now: Duration) -> f64 {
        let Some([older, _]) = self.samples else { return 0.0 };

        let elapsed = now.saturating_sub(older.at).as_secs_f64();
        if elapsed > 0.0 { (self.bytes - older.bytes) as f64 / elapsed } else { 0.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn copying(share: f64) -> PartitionProgress {
        PartitionProgress { partition: PartitionId(0), peer: None, bytes: 0, share, obstacle: None }
    }

    #[test]
    fn the_rest_is_estimated_from_what_has_arrived() {
        let mut arrived = ReceivedTotals { partitions: 1.0, ..ReceivedTotals::default() };
        let mut progress = Progress { receiving: vec![copying(0.5), copying(0.5)], waiting: 2, ..Progress::default() };
        arrived.estimate(&mut progress, S);
        assert_eq!((progress.bytes_expected, progress.time_left), (Some(0), None), "nothing has arrived yet");
        (100..130).for_each(|second| arrived.add(100, second * S));
        arrived.estimate(&mut progress, 129 * S);
        assert_eq!((progress.bytes, progress.bytes_expected), (3_000, Some(3_000 + 3 * 1_500)));
        assert_eq!(progress.bytes_per_second, 100);
        assert_eq!(progress.time_left, Some(45 * S));
    }

    #[test]
    fn the_rate_forgets_what_was_long_ago() {
        let mut arrived = ReceivedTotals::default();
        (0..30).for_each(|second| arrived.add(1_000, second * S));
        (30..60).for_each(|second| arrived.add(10, second * S));
        assert!((9.0..11.0).contains(&arrived.rate(60 * S)), "{}", arrived.rate(60 * S));
    }
}
