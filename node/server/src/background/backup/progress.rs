//! How far a backup is, as a node sees it from the requests for pages. So `rondo backup` has to report nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_api::reports::BackupShare;
use rondo_coordinator::Now;
use rondo_ring::PartitionId;

/// A backup that has asked for nothing for this long counts as interrupted. `rondo backup` rests for 10 s at most.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The partitions that a backup has asked this node for.
#[derive(Debug, Default)]
pub(super) struct AskedPartitions {
    partitions: BTreeSet<PartitionId>,
    first: Now,
    last: Now,
}

impl AskedPartitions {
    /// Notes a request for a page.
    pub(super) fn note(&mut self, partition: PartitionId, now: Now) {
        if self.share(now).is_none() {
            *self = Self { first: now, ..Self::default() };
        }
        self.partitions.insert(partition);
        self.last = now;
    }

    /// Whether a backup has begun and fallen silent.
    pub(super) fn is_interrupted(&self, now: Now) -> bool {
        !self.partitions.is_empty() && self.share(now).is_none()
    }

    /// `None` if no backup runs.
    pub(super) fn share(&self, now: Now) -> Option<BackupShare> {
        let is_running = !self.partitions.is_empty() && now < self.last + SILENCE_MAX;
        let share = BackupShare { partitions: self.partitions.len() as u16, age: now.saturating_sub(self.first) };
        is_running.then_some(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_silent_for_long_has_ended() {
        let (mut asked, at) = (AskedPartitions::default(), Duration::from_secs);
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
