//! Tracks the progress of a running backup, for the cluster's status.
//!
//! A backup copies each partition in *pages* of rows, which it may request from any node. Each node counts the
//! partitions for which it has received a request for a page. So `rondo backup` does not have to report its progress. A
//! backup that stops sending requests before it is complete counts as interrupted.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_api::reports::BackupShare;
use rondo_coordinator::Now;
use rondo_ring::PartitionId;

/// A backup that has asked for nothing for this long counts as interrupted. `rondo backup` rests for 10 s at most.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The partitions that a backup has asked this node for.
#[derive(Debug, Default)]
pub(super) struct RequestedPartitions {
    partitions: BTreeSet<PartitionId>,
    first_request: Now,
    last_request: Now,
}

impl RequestedPartitions {
    /// Notes a request for a page.
    pub(super) fn note(&mut self, partition: PartitionId, now: Now) {
        if !self.is_running(now) {
            // This is the first request of a new backup.
            *self = Self { first_request: now, ..Self::default() };
        }

        self.partitions.insert(partition);
        self.last_request = now;
    }

    /// Whether a backup has begun and fallen silent.
    pub(super) fn is_interrupted(&self, now: Now) -> bool {
        !self.partitions.is_empty() && !self.is_running(now)
    }

    /// How many partitions the running backup has requested from this node, and since when. `None` if no backup is
    /// running.
    pub(super) fn share(&self, now: Now) -> Option<BackupShare> {
        if !self.is_running(now) {
            return None;
        }
        Some(BackupShare { partitions: self.partitions.len() as u16, age: now.saturating_sub(self.first_request) })
    }

    fn is_running(&self, now: Now) -> bool {
        !self.partitions.is_empty() && now < self.last_request + SILENCE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_silent_for_long_has_ended() {
        let (mut asked, at) = (RequestedPartitions::default(), Duration::from_secs);
        assert_eq!(asked.share(at(1)), None);
        for (partition, second) in [(7, 2), (7, 3), (6, 4)] {
            asked.note(PartitionId(partition), at(second));
        }
        assert_eq!(asked.share(at(5)), Some(BackupShare { partitions: 2, age: at(3) }));
        assert_eq!(asked.share(at(34)), None);
        assert!(asked.is_interrupted(at(34)) && !asked.is_interrupted(at(5)));
        asked.note(PartitionId(5), at(40));
        assert_eq!(asked.share(at(41)), Some(BackupShare { partitions: 1, age: at(1) }));
    }
}
