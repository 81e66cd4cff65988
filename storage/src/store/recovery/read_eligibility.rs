//! The partitions whose reads count. After a loss of data, the reads of a partition do not count until it has been
//! refilled from the other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use rondo_ring::{PartitionCount, PartitionId, Token};
use serde::{Deserialize, Serialize};

/// The partitions that may lack writes, as stored in `node.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::store) enum UntrustedPartitions {
    /// All reads count.
    #[default]
    Nothing,
    /// No read counts. Used while Q is not known.
    Everything,
    /// The reads of these partitions do not count.
    Partitions {
        /// The number of partitions, Q.
        of: PartitionCount,
        /// The partitions, sorted. Never empty.
        list: Vec<PartitionId>,
    },
}

impl UntrustedPartitions {
    /// Converts the value to partitions once Q is known.
    pub(in crate::store) fn in_partitions(self, partitions: PartitionCount) -> Self {
        match self {
            Self::Partitions { of, list } if of == partitions => Self::Partitions { of, list },
            Self::Nothing => Self::Nothing,
            Self::Everything | Self::Partitions { .. } => {
                Self::Partitions { of: partitions, list: (0..partitions.get()).map(PartitionId).collect() }
            }
        }
    }

    fn covers(&self, token: Token) -> bool {
        match self {
            Self::Nothing => false,
            Self::Everything => true,
            Self::Partitions { of, list } => list.binary_search(&of.partition_of(token)).is_ok(),
        }
    }

    fn with(&self, of: PartitionCount, lost: &[PartitionId]) -> Self {
        let mut list = match self {
            Self::Everything => return Self::Everything,
            Self::Partitions { list, .. } => list.clone(),
            Self::Nothing => Vec::new(),
        };
        list.extend_from_slice(lost);
        list.sort_unstable();
        list.dedup();
        Self::Partitions { of, list }
    }

    fn without(&self, refilled: &BTreeSet<PartitionId>) -> Self {
        match self {
            Self::Partitions { of, list } => {
                let list: Vec<_> = list.iter().copied().filter(|other| !refilled.contains(other)).collect();
                if list.is_empty() { Self::Nothing } else { Self::Partitions { of: *of, list } }
            }
            other => other.clone(),
        }
    }
}

/// The same state in memory, checked by every read.
#[derive(Debug)]
pub(in crate::store) struct ReadEligibility {
    /// True if any partition is distrusted. Usually it is false, and reads check nothing else.
    any: AtomicBool,
    /// Never locked during a disk write.
    untrusted: RwLock<UntrustedPartitions>,
    /// Distrusted partitions that have been refilled for the buckets with up to this N. After a restart that is done again.
    partly: RwLock<BTreeMap<PartitionId, u8>>,
    /// Serializes the changes. Contains the distrusted partitions that have lost more data since. A refill may already
    /// have passed the lost rows.
    changing: Mutex<BTreeSet<PartitionId>>,
}

impl ReadEligibility {
    pub(in crate::store) fn new(untrusted: UntrustedPartitions) -> Self {
        Self {
            any: AtomicBool::new(untrusted != UntrustedPartitions::Nothing),
            untrusted: RwLock::new(untrusted),
            partly: RwLock::default(),
            changing: Mutex::default(),
        }
    }

    pub(in crate::store) fn set(&self, untrusted: UntrustedPartitions) {
        let mut held = self.untrusted.write();
        self.partly.write().clear();
        self.any.store(untrusted != UntrustedPartitions::Nothing, Ordering::Release);
        *held = untrusted;
    }

    /// Distrusts all partitions at once, in memory only. The caller makes it durable.
    pub(in crate::store) fn distrust_all(&self, of: PartitionCount) {
        self.set(UntrustedPartitions::Everything.in_partitions(of));
    }

    pub(in crate::store) fn current(&self) -> UntrustedPartitions {
        self.untrusted.read().clone()
    }

    /// Returns true if all reads count.
    pub(in crate::store) fn is_whole(&self) -> bool {
        !self.any.load(Ordering::Acquire)
    }

    pub(in crate::store) fn covers(&self, token: Token) -> bool {
        !self.any.load(Ordering::Acquire) || !self.untrusted.read().covers(token)
    }

    /// Whether reads count in a bucket with this N, which is only asked for in a distrusted partition.
    pub(in crate::store) fn covers_bucket(&self, token: Token, n: impl FnOnce() -> u8) -> bool {
        self.covers(token) || self.n_covered(token).is_some_and(|most| n() <= most)
    }

    fn n_covered(&self, token: Token) -> Option<u8> {
        let UntrustedPartitions::Partitions { of, .. } = *self.untrusted.read() else { return None };
        self.partly.read().get(&of.partition_of(token)).copied()
    }

    /// Trusts partitions for the buckets with up to this N, unless they have lost more data. Their refill must then begin again.
    pub(in crate::store) fn add_partly(&self, refilled: &[PartitionId], n: u8) {
        let mut lost_again = self.changing.lock();
        let refilled = refilled.iter().filter(|partition| !lost_again.remove(partition));
        self.partly.write().extend(refilled.map(|partition| (*partition, n)));
    }

    pub(in crate::store) fn partly(&self) -> BTreeMap<PartitionId, u8> {
        self.partly.read().clone()
    }

    /// Trusts refilled partitions again, after `persist` has made that durable. A partition that has lost more data
    /// stays distrusted until the next refill.
    pub(in crate::store) fn add<E>(
        &self,
        refilled: &[PartitionId],
        persist: impl FnOnce(&UntrustedPartitions) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut lost_again = self.changing.lock();
        let refilled = refilled.iter().copied().filter(|partition| !lost_again.remove(partition)).collect();
        self.change(|held| held.without(&refilled), persist)?;
        self.partly.write().retain(|partition, _| !refilled.contains(partition));
        Ok(())
    }

    /// Distrusts these partitions, after `persist` has made that durable.
    pub(in crate::store) fn remove<E>(
        &self,
        of: PartitionCount,
        lost: &[PartitionId],
        persist: impl FnOnce(&UntrustedPartitions) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut lost_again = self.changing.lock();
        lost_again.extend(lost.iter().filter(|&&partition| !self.covers(of.tokens(partition).0)));
        self.partly.write().retain(|partition, _| !lost.contains(partition));
        self.change(|held| held.with(of, lost), persist)
    }

    /// The caller must hold the lock on `changing`.
    fn change<E>(
        &self,
        change: impl FnOnce(&UntrustedPartitions) -> UntrustedPartitions,
        persist: impl FnOnce(&UntrustedPartitions) -> Result<(), E>,
    ) -> Result<(), E> {
        let held = self.current();
        let changed = change(&held);
        if changed != held {
            persist(&changed)?;
            // Skipped if everything was distrusted meanwhile.
            let mut now = self.untrusted.write();
            if *now == held {
                self.any.store(changed != UntrustedPartitions::Nothing, Ordering::Release);
                *now = changed;
            }
        }
        Ok(())
    }

    pub(in crate::store) fn untrusted(&self) -> Vec<PartitionId> {
        match &*self.untrusted.read() {
            UntrustedPartitions::Partitions { list, .. } => list.clone(),
            UntrustedPartitions::Nothing | UntrustedPartitions::Everything => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_refill_holds_for_small_buckets_until_the_next_loss() {
        let (of, first, saved) = (PartitionCount::new(2).unwrap(), [PartitionId(0)], |_: &_| Ok::<_, ()>(()));
        let trust = ReadEligibility::new(UntrustedPartitions::Everything.in_partitions(of));
        let counts = |token, n| trust.covers_bucket(Token(token), || n);
        trust.add_partly(&first, 3);
        assert_eq!(
            [counts(0, 3), counts(0, 4), counts(u64::MAX, 3), trust.covers(Token(0))],
            [true, false, false, false]
        );
        trust.remove(of, &first, saved).unwrap();
        trust.add_partly(&first, 3);
        assert!(!counts(0, 3), "that refill may have begun before the loss");
        trust.add_partly(&first, 3);
        assert!(counts(0, 3));
        trust.distrust_all(of);
        assert!(!counts(0, 3));
    }

    fn count(q: u16) -> PartitionCount {
        PartitionCount::new(q).unwrap()
    }

    #[test]
    fn partitions_are_trusted_one_by_one_and_only_when_that_is_durable() {
        let trust = ReadEligibility::new(UntrustedPartitions::Everything);
        assert!(!trust.covers(Token(0)) && !trust.covers(Token(u64::MAX)));
        trust.set(UntrustedPartitions::Everything.in_partitions(count(2)));
        assert_eq!(trust.untrusted(), [PartitionId(0), PartitionId(1)]);

        assert_eq!(trust.add(&[PartitionId(0)], |_| Err("full")), Err("full"));
        assert!(!trust.covers(Token(0)));
        trust.add(&[PartitionId(0)], |_| Ok::<_, ()>(())).unwrap();
        assert!(trust.covers(Token(0)) && !trust.covers(Token(u64::MAX)));
        trust
            .add(&[PartitionId(1)], |left| if *left == UntrustedPartitions::Nothing { Ok(()) } else { Err(()) })
            .unwrap();
        assert!(trust.covers(Token(u64::MAX)) && trust.untrusted().is_empty());
    }

    #[test]
    fn a_partition_is_distrusted_again_without_the_others() {
        let trust = ReadEligibility::new(UntrustedPartitions::Nothing);
        trust.remove(count(2), &[PartitionId(1)], |_| Ok::<_, ()>(())).unwrap();
        assert!(trust.covers(Token(0)) && !trust.covers(Token(u64::MAX)));
        assert_eq!(trust.remove(count(2), &[PartitionId(0)], |_| Err("full")), Err("full"));
        assert_eq!(trust.untrusted(), [PartitionId(1)]);
    }

    #[test]
    fn a_partition_that_loses_something_again_takes_another_refill() {
        let trust = ReadEligibility::new(UntrustedPartitions::Nothing);
        trust.remove(count(2), &[PartitionId(1)], |_| Ok::<_, ()>(())).unwrap();
        trust.remove(count(2), &[PartitionId(1)], |_| Err(())).expect("nothing changes, so `persist` is not called");
        for left in [1, 0] {
            trust.add(&[PartitionId(1)], |_| Ok::<_, ()>(())).unwrap();
            assert_eq!(trust.untrusted().len(), left);
        }
    }

    #[test]
    fn another_q_means_everything() {
        let half = UntrustedPartitions::Partitions { of: count(2), list: vec![PartitionId(1)] };
        assert_eq!(half.clone().in_partitions(count(2)), half);
        assert_eq!(half.in_partitions(count(4)), UntrustedPartitions::Everything.in_partitions(count(4)));
        assert_eq!(UntrustedPartitions::Nothing.in_partitions(count(4)), UntrustedPartitions::Nothing);
    }
}
