//! Tracks the partitions in which this node's reads count towards a quorum.
//!
//! After a loss of data a partition is *untrusted*: this node might answer with an old value or with none, although it
//! has acknowledged a newer write. The partition is trusted again once it has been refilled from the other replicas.
//!
//! [`ReadEligibility`] is the set of *trusted* partitions, which every read consults. `distrust_lost` takes partitions
//! out, and `trust_refilled` puts them back. It is stored as its complement, [`UntrustedPartitions`], which is usually
//! empty.
//!
//! A partition can also be *partly trusted*. Suppose that its replicas are n1 to n5, that n1 has a new disk, and that
//! n4 and n5 are unreachable. Once n1 has copied from n2 and n3, its reads count in buckets with an N of up to 3,
//! because n4 and n5 store none of their keys. For buckets with a higher N, the partition is still untrusted.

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
    /// No read counts. Used while the number of partitions is not known.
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
    /// Converts the value to a list once the number of partitions is known. A list that was made for another number
    /// of partitions counts as [`Everything`](Self::Everything).
    pub(in crate::store) fn in_partitions(self, partitions: PartitionCount) -> Self {
        match self {
            Self::Partitions { of, list } if of == partitions => Self::Partitions { of, list },
            Self::Nothing => Self::Nothing,
            Self::Everything | Self::Partitions { .. } => {
                Self::Partitions { of: partitions, list: (0..partitions.get()).map(PartitionId).collect() }
            }
        }
    }

    /// Whether the partition of this token is untrusted.
    fn contains(&self, token: Token) -> bool {
        match self {
            Self::Nothing => false,
            Self::Everything => true,
            Self::Partitions { of, list } => list.binary_search(&of.partition_of(token)).is_ok(),
        }
    }

    /// These partitions and the `lost` ones. `of` is the number of partitions on the ring.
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

    /// These partitions without the `refilled` ones. `Everything` stays as it is.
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

/// The trusted and untrusted partitions in memory.
#[derive(Debug)]
pub(in crate::store) struct ReadEligibility {
    /// True if any partition is untrusted. Usually it is false, and reads check nothing else.
    any_untrusted: AtomicBool,
    /// Never locked during a disk write.
    untrusted: RwLock<UntrustedPartitions>,
    /// Untrusted partitions that have been refilled for the buckets with up to this N. This is not stored, so a restart
    /// repeats these refills.
    partly_trusted: RwLock<BTreeMap<PartitionId, u8>>,
    /// The partitions that have lost more data while they were untrusted. Each needs one more refill:
    ///
    /// 1. A refill of the partition copies key `k`.
    /// 2. The disk is damaged again, and loses `k`. The partition enters this set.
    /// 3. The refill ends. That only takes the partition out of this set, and it stays untrusted.
    /// 4. The next refill copies `k` again, and the partition is trusted.
    ///
    /// This lock also serialises the changes of `untrusted` that are written to disk.
    lost_again: Mutex<BTreeSet<PartitionId>>,
}

impl ReadEligibility {
    pub(in crate::store) fn new(untrusted: UntrustedPartitions) -> Self {
        Self {
            any_untrusted: AtomicBool::new(untrusted != UntrustedPartitions::Nothing),
            untrusted: RwLock::new(untrusted),
            partly_trusted: RwLock::default(),
            lost_again: Mutex::default(),
        }
    }

    /// Replaces the untrusted partitions, in memory only. Any partial trust ends.
    pub(in crate::store) fn set(&self, untrusted: UntrustedPartitions) {
        let mut current = self.untrusted.write();
        self.partly_trusted.write().clear();
        self.any_untrusted.store(untrusted != UntrustedPartitions::Nothing, Ordering::Release);
        *current = untrusted;
    }

    /// Distrusts all partitions at once, in memory only. The caller makes it durable. `of` is the number of partitions.
    pub(in crate::store) fn distrust_all(&self, of: PartitionCount) {
        self.set(UntrustedPartitions::Everything.in_partitions(of));
    }

    pub(in crate::store) fn current(&self) -> UntrustedPartitions {
        self.untrusted.read().clone()
    }

    /// Returns true if all reads count.
    pub(in crate::store) fn trusts_all(&self) -> bool {
        !self.any_untrusted.load(Ordering::Acquire)
    }

    /// Whether the reads of this token count, in all buckets.
    pub(in crate::store) fn trusts_token(&self, token: Token) -> bool {
        self.trusts_all() || !self.untrusted.read().contains(token)
    }

    /// Whether the reads of this token count in a bucket with the replication factor `n`. The closure is called only if
    /// the partition is partly trusted.
    pub(in crate::store) fn trusts_token_for_n(&self, token: Token, n: impl FnOnce() -> u8) -> bool {
        self.trusts_token(token) || self.highest_trusted_n(token).is_some_and(|highest| n() <= highest)
    }

    /// The highest N for which the untrusted partition of this token has been refilled.
    fn highest_trusted_n(&self, token: Token) -> Option<u8> {
        let UntrustedPartitions::Partitions { of, .. } = *self.untrusted.read() else { return None };
        self.partly_trusted.read().get(&of.partition_of(token)).copied()
    }

    /// Trusts refilled partitions for the buckets with up to this N. A partition that has lost more data meanwhile is
    /// left out, and its refill must begin again.
    pub(in crate::store) fn trust_up_to_n(&self, refilled: &[PartitionId], n: u8) {
        let mut lost_again = self.lost_again.lock();
        let mut partly_trusted = self.partly_trusted.write();

        for &partition in refilled {
            let has_lost_more = lost_again.remove(&partition);
            if !has_lost_more {
                partly_trusted.insert(partition, n);
            }
        }
    }

    /// The partly trusted partitions, each with the highest N for which its reads count.
    pub(in crate::store) fn partly(&self) -> BTreeMap<PartitionId, u8> {
        self.partly_trusted.read().clone()
    }

    /// Trusts refilled partitions again, after `persist` has made that durable. A partition that has lost more data
    /// stays untrusted until the next refill.
    pub(in crate::store) fn trust_refilled<E>(
        &self,
        refilled: &[PartitionId],
        persist: impl FnOnce(&UntrustedPartitions) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut lost_again = self.lost_again.lock();

        let mut trusted = BTreeSet::new();
        for &partition in refilled {
            let has_lost_more = lost_again.remove(&partition);
            if !has_lost_more {
                trusted.insert(partition);
            }
        }

        self.change(|untrusted| untrusted.without(&trusted), persist)?;
        self.partly_trusted.write().retain(|partition, _| !trusted.contains(partition));
        Ok(())
    }

    /// Distrusts the `lost` partitions, after `persist` has made that durable. `of` is the number of partitions.
    pub(in crate::store) fn distrust_lost<E>(
        &self,
        of: PartitionCount,
        lost: &[PartitionId],
        persist: impl FnOnce(&UntrustedPartitions) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut lost_again = self.lost_again.lock();

        for &partition in lost {
            // `trusts_token` takes a token, and any token of the partition will do.
            let (first_token, _) = of.tokens(partition);
            let is_already_untrusted = !self.trusts_token(first_token);
            if is_already_untrusted {
                lost_again.insert(partition);
            }
        }

        self.partly_trusted.write().retain(|partition, _| !lost.contains(partition));
        self.change(|untrusted| untrusted.with(of, lost), persist)
    }

    /// Changes the untrusted partitions on disk, and then in memory. The caller must hold the lock on `lost_again`.
    fn change<E>(
        &self,
        change: impl FnOnce(&UntrustedPartitions) -> UntrustedPartitions,
        persist: impl FnOnce(&UntrustedPartitions) -> Result<(), E>,
    ) -> Result<(), E> {
        let before = self.current();
        let after = change(&before);
        if after == before {
            return Ok(());
        }

        persist(&after)?;

        // `distrust_all` does not take that lock, so it may have run during the disk write. It must not be undone.
        let mut current = self.untrusted.write();
        if *current == before {
            self.any_untrusted.store(after != UntrustedPartitions::Nothing, Ordering::Release);
            *current = after;
        }
        Ok(())
    }

    /// The untrusted partitions, sorted. Empty while the number of partitions is not known.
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
        let counts = |token, n| trust.trusts_token_for_n(Token(token), || n);
        trust.trust_up_to_n(&first, 3);
        assert_eq!(
            [counts(0, 3), counts(0, 4), counts(u64::MAX, 3), trust.trusts_token(Token(0))],
            [true, false, false, false]
        );
        trust.distrust_lost(of, &first, saved).unwrap();
        trust.trust_up_to_n(&first, 3);
        assert!(!counts(0, 3), "that refill may have begun before the loss");
        trust.trust_up_to_n(&first, 3);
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
        assert!(!trust.trusts_token(Token(0)) && !trust.trusts_token(Token(u64::MAX)));
        trust.set(UntrustedPartitions::Everything.in_partitions(count(2)));
        assert_eq!(trust.untrusted(), [PartitionId(0), PartitionId(1)]);

        assert_eq!(trust.trust_refilled(&[PartitionId(0)], |_| Err("full")), Err("full"));
        assert!(!trust.trusts_token(Token(0)));
        trust.trust_refilled(&[PartitionId(0)], |_| Ok::<_, ()>(())).unwrap();
        assert!(trust.trusts_token(Token(0)) && !trust.trusts_token(Token(u64::MAX)));
        trust
            .trust_refilled(
                &[PartitionId(1)],
                |left| if *left == UntrustedPartitions::Nothing { Ok(()) } else { Err(()) },
            )
            .unwrap();
        assert!(trust.trusts_token(Token(u64::MAX)) && trust.untrusted().is_empty());
    }

    #[test]
    fn a_partition_is_distrusted_again_without_the_others() {
        let trust = ReadEligibility::new(UntrustedPartitions::Nothing);
        trust.distrust_lost(count(2), &[PartitionId(1)], |_| Ok::<_, ()>(())).unwrap();
        assert!(trust.trusts_token(Token(0)) && !trust.trusts_token(Token(u64::MAX)));
        assert_eq!(trust.distrust_lost(count(2), &[PartitionId(0)], |_| Err("full")), Err("full"));
        assert_eq!(trust.untrusted(), [PartitionId(1)]);
    }

    #[test]
    fn a_partition_that_loses_something_again_takes_another_refill() {
        let trust = ReadEligibility::new(UntrustedPartitions::Nothing);
        trust.distrust_lost(count(2), &[PartitionId(1)], |_| Ok::<_, ()>(())).unwrap();
        trust
            .distrust_lost(count(2), &[PartitionId(1)], |_| Err(()))
            .expect("nothing changes, so `persist` is not called");
        for left in [1, 0] {
            trust.trust_refilled(&[PartitionId(1)], |_| Ok::<_, ()>(())).unwrap();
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
