//! The middle of an anti-entropy round: finds the Merkle leaves that differ between the two nodes, and confirms that
//! they do.
//!
//! The descent asks the other node for the digests six levels below each tree node that differs, until it reaches the
//! leaves. A `DigestRequest`, or *group*, names some tree nodes at `depth` in one partition's tree, and asks for the
//! digests `below` levels under them. The *frontier* is the queue of groups that are still to be sent. For example, in
//! a tree whose `height` is 10:
//!
//! ```text
//! ask {depth 0, below 6, nodes [0]}   64 digests at depth 6. Node 5 differs.
//! ask {depth 6, below 4, nodes [5]}   16 leaves. Leaves 81 and 83 differ.
//! pause, and ask for 81 and 83 again  81 is equal now. 83 differs as before, and is repaired.
//! ```
//!
//! The second look, or *check*, is needed because a write that is still on its way to one node also makes a leaf
//! differ, but needs no repair (A4). It compares a leaf's *difference*, the XOR of the two digests, which stays the
//! same as long as both nodes get the same writes. A leaf with the same difference as before is repaired. A leaf with
//! another difference is checked again, after a further pause.
//!
//! The methods belong to the state machine `RepairRound`, and return its next `Action`. They fill these fields:
//! - `leaves`: the leaves that differ, and await a check.
//! - `changing`: those whose difference the current check has found changed.
//! - `persistent`: those whose difference has lasted. `repair_persistent` begins their repair.
//! - `partial`: the partitions that were not compared down to every leaf.
//!
//! A *complete* round must fetch all that the other node had, and a *push* must deliver all that this node had. They
//! make no checks: `repair_all` repairs every leaf that differs, and the whole of each partition in `partial`.

use std::collections::VecDeque;

use bytes::Bytes;
use rondo_ring::PartitionId;

use super::leaves::{DifferingNode, differences, take_groups};
use super::{Action, LEAVES_MAX, LEVELS, QUESTION_DIGESTS_MAX, RepairRound, RoundPurpose, RoundState};
use crate::compare::{ReplicaPair, digests};
use crate::request::{AntiEntropyRequest, DigestRequest};

/// Maximum number of tree nodes in a group. The digests below them take 32 KiB.
const GROUP_NODES_MAX: usize = 64;
/// Maximum number of checks of a leaf whose difference keeps changing. After that it is repaired anyway. Otherwise a
/// key that is written all the time could hide a lost write in the same leaf forever.
const CHECKS_MAX: u32 = 3;

impl RepairRound {
    /// Begins the descent by asking for the roots themselves, in a round that has not compared them yet. `pair` has
    /// this node's store and the other node's id.
    pub(super) fn descend_from_roots(&mut self, partitions: Vec<PartitionId>, pair: &ReplicaPair<'_>) -> Action {
        let root = |partition| DigestRequest { partition, depth: 0, below: 0, nodes: vec![0] };
        let frontier = partitions.into_iter().map(root).collect();
        self.descend(frontier, pair)
    }

    /// Asks for the next groups of the frontier, or ends the descent if there are none.
    pub(super) fn descend(&mut self, mut frontier: VecDeque<DigestRequest>, pair: &ReplicaPair<'_>) -> Action {
        // Stop descending once enough leaves are collected, to bound the round's memory.
        if self.leaves.len() >= LEAVES_MAX {
            self.partial.extend(frontier.drain(..).map(|group| group.partition));
        }

        // Take as many groups as fit in one request.
        let asked = take_groups(&mut frontier);
        if asked.is_empty() {
            return self.wait_or_repair(pair);
        }

        let request = AntiEntropyRequest::Digests(asked.clone());
        self.state = RoundState::Descending { asked, frontier };
        Action::Ask(request)
    }

    /// Takes the other node's digests. Leaves that differ are collected, and other tree nodes join the frontier.
    pub(super) fn on_digests(
        &mut self,
        asked: &[DigestRequest],
        mut frontier: VecDeque<DigestRequest>,
        theirs: &[Option<Bytes>],
        pair: &ReplicaPair<'_>,
    ) -> Action {
        for (group, differing) in self.compare_digests(asked, theirs, pair) {
            let partition = group.partition;
            let depth = group.depth + group.below;

            if depth == self.height {
                self.leaves.extend(differing.into_iter().map(|node| node.into_leaf(partition)));
                continue;
            }

            let below = LEVELS.min(self.height - depth);
            let indexes: Vec<u32> = differing.into_iter().map(|node| node.index).collect();
            for nodes in indexes.chunks(GROUP_NODES_MAX) {
                frontier.push_back(DigestRequest { partition, depth, below, nodes: nodes.to_vec() });
            }
        }

        self.descend(frontier, pair)
    }

    /// Returns the tree nodes that differ, for each group that can be compared. The partition of any other group is
    /// noted in `partial`, for example while either node is rebuilding its tree.
    ///
    /// `theirs` has the other node's digests for each group, packed into bytes.
    fn compare_digests<'g>(
        &mut self,
        asked: &'g [DigestRequest],
        theirs: &[Option<Bytes>],
        pair: &ReplicaPair<'_>,
    ) -> Vec<(&'g DigestRequest, Vec<DifferingNode>)> {
        let mut compared = Vec::with_capacity(asked.len());

        for (group, theirs) in asked.iter().zip(theirs) {
            if let Some(ours) = digests(pair.store, group)
                && let Some(theirs) = theirs
                && theirs.len() == size_of_val(&ours[..])
            {
                let differing = differences(group, &ours, theirs);
                if !self.is_explained(group, &differing) {
                    compared.push((group, differing));
                }
            } else {
                self.partial.insert(group.partition);
            }
        }

        compared
    }

    /// Whether the group is a root, and an earlier round has traced exactly this difference to keys that only one of
    /// the two nodes stores, as in a bucket with a small N. Such a difference needs no repair.
    fn is_explained(&self, group: &DigestRequest, differing: &[DifferingNode]) -> bool {
        let is_root = group.depth + group.below == 0;
        let [node] = differing else { return false };

        is_root && self.outcome.pair_state.explained.get(&group.partition) == Some(&node.difference)
    }

    /// Pauses before the next check of the differing leaves, or begins the repair if no check is needed.
    fn wait_or_repair(&mut self, pair: &ReplicaPair<'_>) -> Action {
        if let RoundPurpose::Complete { .. } | RoundPurpose::Push(_) = self.purpose {
            return self.repair_all(pair);
        }
        if self.leaves.is_empty() {
            return self.repair_persistent(pair);
        }

        // `check_again` groups the leaves by partition, and `on_confirmation` searches them.
        self.leaves.sort_unstable();
        self.state = RoundState::Waiting;
        Action::Wait(self.options.confirm_after())
    }

    /// Begins a check of the differing leaves, after the pause.
    pub(super) fn check_again(&mut self, pair: &ReplicaPair<'_>) -> Action {
        self.checks += 1;

        let mut groups = VecDeque::new();
        for leaves in self.leaves.chunk_by(|a, b| a.partition == b.partition) {
            let partition = leaves[0].partition;
            let indexes: Vec<u32> = leaves.iter().map(|leaf| leaf.index).collect();

            for nodes in indexes.chunks(QUESTION_DIGESTS_MAX) {
                groups.push_back(DigestRequest { partition, depth: self.height, below: 0, nodes: nodes.to_vec() });
            }
        }

        self.confirm(groups, pair)
    }

    /// Asks for the next leaves of the current check, or ends the check if none are left.
    fn confirm(&mut self, mut left: VecDeque<DigestRequest>, pair: &ReplicaPair<'_>) -> Action {
        let asked = take_groups(&mut left);
        if !asked.is_empty() {
            let request = AntiEntropyRequest::Digests(asked.clone());
            self.state = RoundState::Confirming { asked, left };
            return Action::Ask(request);
        }

        self.leaves = std::mem::take(&mut self.changing);
        if self.checks < CHECKS_MAX {
            return self.wait_or_repair(pair);
        }

        self.persistent.append(&mut self.leaves);
        self.repair_persistent(pair)
    }

    /// Takes the other node's digests for a check. Leaves that no longer differ drop out.
    pub(super) fn on_confirmation(
        &mut self,
        asked: &[DigestRequest],
        left: VecDeque<DigestRequest>,
        theirs: &[Option<Bytes>],
        pair: &ReplicaPair<'_>,
    ) -> Action {
        for (group, differing) in self.compare_digests(asked, theirs, pair) {
            for node in differing {
                let leaf = node.into_leaf(group.partition);
                // A leaf includes its difference, so the search succeeds only if that is unchanged.
                let has_same_difference = self.leaves.binary_search(&leaf).is_ok();

                if has_same_difference {
                    self.persistent.push(leaf);
                } else {
                    self.changing.push(leaf);
                }
            }
        }

        self.confirm(left, pair)
    }
}
