//! The result of an anti-entropy round.
//!
//! A round ends by returning a [`RoundOutcome`]. The schedule uses it to decide when the two nodes compare again, and
//! passes the [`PairState`] in it to their next round.
//!
//! A round compares the Merkle roots of the partitions that two nodes share, and descends to the leaves that differ. It
//! checks those again after a pause, and repairs the ones whose difference has *lasted*, which rules out writes in
//! flight.

use std::collections::BTreeMap;

use rondo_ring::PartitionId;
use rondo_storage::store::PartitionSyncStatus;

/// What a round passes on to the next round of the same pair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PairState {
    /// The partitions whose Merkle roots differ only because of keys that one of the two nodes does not store, as in a
    /// bucket with a smaller N. The value is the XOR of the two roots. Rounds ignore the partition for as long as that
    /// value stays exactly the same.
    pub explained: BTreeMap<PartitionId, u64>,
    /// The partition with which the next round begins, so that every partition gets its turn.
    pub next: Option<PartitionId>,
    /// Whether the two nodes agreed at the end.
    pub in_sync: bool,
}

/// The result of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundOutcome {
    /// Whether the other node answered and nothing failed here.
    pub succeeded: bool,
    /// What the next round needs to know.
    pub pair_state: PairState,
    /// A hash of the differences that lasted. If the next round has the same one, there was no progress.
    pub fingerprint: u64,
    /// The number of leaves whose difference lasted.
    pub leaves: usize,
    /// The number of keys whose objects differed, or that one side lacked.
    pub keys_differing: u64,
    /// The number of keys for which this node received something new.
    pub keys_repaired: u64,
    /// The number of partitions that both sides could compare.
    pub compared: usize,
    /// The number of Merkle roots that were sent. It is 0 if one hash over all roots has shown that they are equal.
    pub roots: usize,
    /// Whether the compared partitions are all that the two nodes share.
    pub complete: bool,
    /// Whether differences were left to the next round, because there were too many.
    pub has_left_differences: bool,
    /// How complete the other node's data is in the partitions that were repaired. The worst of them counts.
    pub sync_status: PartitionSyncStatus,
}
