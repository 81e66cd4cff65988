//! Helpers with which an anti-entropy round compares Merkle digests, and collects the leaves that differ.
//!
//! A round asks the other replica for digests, and compares them with its own. It notes the XOR of two unequal digests
//! as their *difference*. In the end, it joins the leaves that differ into [`LeafSpan`]s, whose rows are then repaired.
//!
//! A *group* is one [`DigestRequest`]. It names some nodes of one tree level, and asks for the 2^`below` digests that
//! lie `below` levels under each. For example, node 3 with `below` = 2 stands for the digests 12 to 15 of the lower
//! level. A span is a run of adjacent leaves.

use std::collections::VecDeque;

use rondo_ring::PartitionId;

use crate::request::{DigestRequest, LeafSpan, unpacked};

/// A leaf that differs, with the exclusive-or of its two digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leaf {
    pub(super) partition: PartitionId,
    pub(super) index: u32,
    pub(super) difference: u64,
}

/// A tree node at any depth whose digests differ.
#[derive(Clone, Copy, Debug)]
pub(super) struct DifferingNode {
    /// The position of the node within its level.
    pub(super) index: u32,
    pub(super) difference: u64,
}

impl DifferingNode {
    /// Converts a node of the lowest level.
    pub(super) fn into_leaf(self, partition: PartitionId) -> Leaf {
        Leaf { partition, index: self.index, difference: self.difference }
    }
}

/// Takes as many groups from the front of the queue as one request can contain.
pub(super) fn take_groups(groups: &mut VecDeque<DigestRequest>) -> Vec<DigestRequest> {
    let mut taken = Vec::new();
    let mut digest_count = 0;

    while digest_count < super::QUESTION_DIGESTS_MAX
        && let Some(group) = groups.pop_front()
    {
        digest_count += group.nodes.len() << group.below;
        taken.push(group);
    }

    taken
}

/// Compares this node's digests for a group with the other node's, which are still encoded. The indexes in the result
/// refer to the level of the digests, which is `group.below` levels under the group's nodes.
pub(super) fn differences(group: &DigestRequest, ours: &[u64], theirs: &[u8]) -> Vec<DifferingNode> {
    let indexes = group.nodes.iter().flat_map(|node| {
        let first = node << group.below;
        first..first + (1 << group.below)
    });
    let digest_pairs = ours.iter().zip(unpacked(theirs));

    indexes
        .zip(digest_pairs)
        .map(|(index, (ours, theirs))| DifferingNode { index, difference: ours ^ theirs })
        .filter(|node| node.difference != 0)
        .collect()
}

/// Joins adjacent leaves into spans. The leaves must be sorted.
pub(super) fn spans(leaves: &[Leaf]) -> VecDeque<LeafSpan> {
    let mut spans: VecDeque<LeafSpan> = VecDeque::new();

    for &Leaf { partition, index, .. } in leaves {
        match spans.back_mut() {
            Some(span) if span.partition == partition && span.last + 1 == index => span.last = index,
            _ => spans.push_back(LeafSpan { partition, first: index, last: index }),
        }
    }

    spans
}

/// A hash of the differences, by which the schedule recognises that two rounds have found the same ones.
pub(super) fn fingerprint(leaves: &[Leaf]) -> u64 {
    leaves.iter().fold(0, |hash: u64, leaf| hash.rotate_left(1) ^ leaf.difference ^ u64::from(leaf.partition.0))
}
