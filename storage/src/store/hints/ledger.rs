//! Tracks the number, size and age of the stored hints, so that the size limit and the search for the oldest hint need
//! not read the disk. The ledger is in memory, and is built from the stored hints when the store is opened.
//!
//! The ledger never misses a hint that may exist. A queued hint counts unless its write fails, and a hint that is being
//! removed counts until the removal is durable.
//!
//! Rarely, a count is negative for a moment, which is why counts are signed. A write changes the ledger when it is
//! queued, and undoes its own change if it fails. Say hint B replaces hint A, and both writes fail:
//!
//! ```text
//! event             change           count of A   count of B
//! A is queued       +A                1           0
//! B is queued       -A +B             0           1
//! A's write fails   -A               -1           1
//! B's write fails   +A -B             0           0
//! ```

use std::collections::BTreeMap;

use rondo_ring::{NodeId, PartitionCount, PartitionId, Token};

/// Shifts a time in µs to units of 2²⁰ µs. This file calls such a unit a second.
const AGE_SHIFT: u32 = 20;
/// Shifts a token to its *slice*. The ring is divided into as many slices as there can be partitions, so that every
/// partition consists of whole slices, however many partitions the cluster has.
const SLICE_SHIFT: u32 = 64 - PartitionCount::MAX.trailing_zeros();

/// The properties of a hint that the ledger counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HintEntry {
    /// The replica for which the hint is kept.
    pub(super) target: NodeId,
    pub(super) token: Token,
    pub(super) bytes: u64,
    /// When the oldest write in the hint was stored, in µs since 1970.
    pub(super) since_us: u64,
}

/// The hints for one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintCount {
    /// The number of hints.
    pub count: u64,
    /// The size of their rows in bytes, including the keys.
    pub bytes: u64,
    /// The time when the oldest hint was stored, in µs since 1970, rounded down to about a second. 0 if there is none.
    pub oldest_us: u64,
}

#[derive(Debug, Default)]
struct TargetTotals {
    count: i64,
    bytes: i64,
    /// The number of hints for each second in which they were stored. The keys are times, so the oldest comes first.
    by_age: BTreeMap<u64, i64>,
}

/// The hints in one slice of the ring.
///
/// A removal leaves `oldest_us` as it is until the slice is empty, so the time may be too early, but never too late.
#[derive(Debug, Default)]
struct Slice {
    count: i64,
    oldest_us: u64,
}

/// The ledger: the totals of all hints, by target and by slice of the ring.
#[derive(Debug, Default)]
pub(super) struct HintTotals {
    targets: BTreeMap<NodeId, TargetTotals>,
    slices: BTreeMap<u16, Slice>,
    bytes: i64,
    /// The number of hint rows that are being written or removed.
    writing: usize,
    /// The number of row writes that were ever begun.
    begun: u64,
}

/// A moment at which no row was being written, identified by the number of writes begun until then.
///
/// A recount of the stored hints compares the moments before and after it, to tell whether a write has disturbed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IdleMoment(u64);

impl HintTotals {
    /// Call this before a hint's row is written or removed, or before the ledger is changed for it.
    pub(super) fn begin(&mut self) {
        self.writing += 1;
        self.begun += 1;
    }

    /// Call this when the write is done or will not happen.
    pub(super) fn end(&mut self) {
        self.writing = self.writing.saturating_sub(1);
    }

    /// The current moment, or `None` while a row is being written. If two results are equal, nothing was written in
    /// between.
    pub(super) fn idle_moment(&self) -> Option<IdleMoment> {
        (self.writing == 0).then_some(IdleMoment(self.begun))
    }

    pub(super) fn add(&mut self, entry: HintEntry) {
        self.change_totals(entry, 1);

        let index = slice_of(entry.token);
        let slice = self.slices.entry(index).or_default();
        slice.oldest_us = if slice.count <= 0 { entry.since_us } else { slice.oldest_us.min(entry.since_us) };
        slice.count += 1;

        // Rare: the count was -1, after a failed write.
        if slice.count == 0 {
            self.slices.remove(&index);
        }
    }

    pub(super) fn remove(&mut self, entry: HintEntry) {
        self.change_totals(entry, -1);

        let index = slice_of(entry.token);
        let slice = self.slices.entry(index).or_default();
        slice.count -= 1;
        if slice.count == 0 {
            self.slices.remove(&index);
        }
    }

    /// Adds a hint to the totals if `sign` is 1, or subtracts it if `sign` is -1.
    fn change_totals(&mut self, entry: HintEntry, sign: i64) {
        let bytes = sign * entry.bytes as i64;
        self.bytes += bytes;

        let target = self.targets.entry(entry.target).or_default();
        target.count += sign;
        target.bytes += bytes;

        let second = entry.since_us >> AGE_SHIFT;
        let count_in_second = target.by_age.entry(second).or_default();
        *count_in_second += sign;

        if *count_in_second == 0 {
            target.by_age.remove(&second);
        }
        if target.count == 0 && target.by_age.is_empty() {
            self.targets.remove(&entry.target);
        }
    }

    /// The size of all hints in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.max(0) as u64
    }

    /// Replaces the totals with those from a new count of the stored hints.
    pub(super) fn replace(&mut self, counted: Self) {
        *self = Self { writing: self.writing, begun: self.begun, ..counted };
    }

    /// The number of all hints.
    pub(super) fn count(&self) -> u64 {
        self.targets.values().map(|target| target.count.max(0) as u64).sum()
    }

    pub(super) fn has(&self, target: NodeId) -> bool {
        self.targets.contains_key(&target)
    }

    pub(super) fn targets(&self) -> Vec<(NodeId, HintCount)> {
        self.targets.iter().map(|(&node, totals)| (node, totals.hint_count())).collect()
    }

    /// The time when the oldest hint of the partition, or of all partitions, was stored.
    pub(super) fn oldest(&self, partitions: PartitionCount, partition: Option<PartitionId>) -> Option<u64> {
        let (first, last) = match partition {
            Some(partition) => partitions.tokens(partition),
            None => (Token(0), Token(u64::MAX)),
        };
        let slices = self.slices.range(slice_of(first)..=slice_of(last));
        slices.map(|(_, slice)| slice.oldest_us).min()
    }
}

impl TargetTotals {
    fn hint_count(&self) -> HintCount {
        let oldest_second = self.by_age.keys().next().copied().unwrap_or(0);
        HintCount {
            count: self.count.max(0) as u64,
            bytes: self.bytes.max(0) as u64,
            oldest_us: oldest_second << AGE_SHIFT,
        }
    }
}

fn slice_of(token: Token) -> u16 {
    (token.0 >> SLICE_SHIFT) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1 << AGE_SHIFT;

    fn entry(target: u128, token: u64, bytes: u64, seconds: u64) -> HintEntry {
        HintEntry { target: NodeId(target), token: Token(token), bytes, since_us: seconds * SECOND + 5 }
    }

    #[test]
    fn what_is_added_and_removed_is_counted() {
        let mut ledger = HintTotals::default();
        ledger.add(entry(1, 0, 100, 3));
        ledger.add(entry(1, u64::MAX, 50, 7));
        ledger.add(entry(2, 0, 7, 5));
        let count = |count, bytes, seconds| HintCount { count, bytes, oldest_us: seconds * SECOND };
        assert_eq!(ledger.targets(), [(NodeId(1), count(2, 150, 3)), (NodeId(2), count(1, 7, 5))]);
        ledger.remove(entry(1, 0, 100, 3));
        assert_eq!((ledger.targets()[0].1, ledger.bytes()), (count(1, 50, 7), 57));
        ledger.remove(entry(1, u64::MAX, 50, 7));
        ledger.remove(entry(2, 0, 7, 5));
        assert!(ledger.targets.is_empty() && ledger.slices.is_empty() && ledger.bytes() == 0);
    }

    /// If writes that build on each other fail, the first one is taken back first.
    #[test]
    fn failures_come_in_any_order() {
        let (first, second) = (entry(1, 0, 100, 3), entry(1, 0, 80, 4));
        let mut ledger = HintTotals::default();
        ledger.add(first);
        ledger.remove(first);
        ledger.add(second);
        ledger.remove(first);
        ledger.remove(second);
        ledger.add(first);
        assert!(ledger.targets.is_empty() && ledger.slices.is_empty() && ledger.bytes() == 0, "{ledger:?}");
    }

    #[test]
    fn the_oldest_of_a_partition_is_never_too_young() {
        let partitions = PartitionCount::new(4).unwrap();
        let mut ledger = HintTotals::default();
        assert_eq!(ledger.oldest(partitions, None), None);
        ledger.add(entry(1, 0, 1, 9));
        ledger.add(entry(1, 1 << 62, 1, 4));
        ledger.add(entry(2, 1, 1, 6));
        let oldest = |ledger: &HintTotals, partition| ledger.oldest(partitions, partition).map(|us| us / SECOND);
        assert_eq!(oldest(&ledger, None), Some(4));
        assert_eq!(oldest(&ledger, Some(PartitionId(0))), Some(6));
        assert_eq!(oldest(&ledger, Some(PartitionId(1))), Some(4));
        assert_eq!(oldest(&ledger, Some(PartitionId(3))), None);
        ledger.remove(entry(1, 1 << 62, 1, 4));
        assert_eq!(oldest(&ledger, Some(PartitionId(1))), None);
        ledger.remove(entry(2, 1, 1, 6));
        assert_eq!(oldest(&ledger, Some(PartitionId(0))), Some(6), "the time may be too early but never too late");
    }
}
