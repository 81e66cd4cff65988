//! Chooses the nodes that a listing asks, so that every partition gets a read quorum.
//!
//! Many partitions have the same replicas, especially in a small cluster. The [`PartitionCover`] therefore divides the
//! partitions into *sections* with the same replicas, and keeps one quorum for each section. A node that is asked for a
//! section votes on all keys in it.
//!
//! Say R=2, partitions 0 and 2 are on A, B and C, and partitions 1 and 3 on B, C and D. That makes two sections. If the
//! nodes are nearest in that order, A and B are asked for the first, and B and C for the second.
//!
//! The cover only keeps track of who was asked and who has failed. Four methods select nodes, and record them as asked.
//! The listing then opens a stream of pages for each.
//!
//! ```text
//! method           when                              selects
//! ask_as_needed    too few replicas are asked        replicas, up to R
//! ask_one_more     a replica is slow                 one replica beyond R
//! replace_failed   too few replicas are left for R   fallbacks
//! replace_silent   all awaited nodes are late        one more replica, or else fallbacks
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_ring::{Epoch, Liveness, NodeId, PartitionCount, PartitionSet, Replication, Token, View};
use rondo_storage::versions::Object;
use smallvec::SmallVec;

use super::ListRequest;
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::plan::{Fallbacks, Plan, QuorumPurpose};
use crate::quorum::{Decision, Quorum};

/// The index of a section in its cover.
pub(super) type SectionId = usize;

/// The nodes to ask, each with the sections whose keys it is asked for.
pub(super) type SectionsByNode = BTreeMap<NodeId, Vec<SectionId>>;

/// Partitions with the same replicas and the same state in this listing.
#[derive(Clone, Debug)]
struct Section {
    /// Can be empty after a [split](PartitionCover::split).
    partitions: PartitionSet,
    /// The replicas, nearest first.
    replicas: SmallVec<NodeId, 7>,
    /// Which replicas were asked or have failed. It holds no votes: those differ from key to key, so the listing counts
    /// them in a copy (see `tally`).
    quorum: Quorum,
    /// The nodes that have failed, or whose data in these partitions is not trusted.
    failed: SmallVec<NodeId, 2>,
    /// The fallbacks that can still be asked, and the replica that each asked one replaces. A strict quorum has none.
    fallbacks: Fallbacks,
}

impl Section {
    /// A section with the replicas of this token, and no partitions yet.
    fn new(view: &Arc<View>, token: Token, n: Replication, r: ConsistencyLevel, kind: QuorumKind) -> Self {
        let Plan { read_set, quorum, .. } = Plan::new(view, token, n, QuorumPurpose::Read(r));
        Self {
            partitions: PartitionSet::empty(view.partitions()),
            replicas: read_set.into_iter().map(|replica| replica.node).collect(),
            quorum,
            failed: SmallVec::new(),
            fallbacks: Fallbacks::new(view, token, n, kind),
        }
    }

    fn fail(&mut self, node: NodeId) {
        self.quorum.fail(node);
        self.failed.push(node);
    }

    /// Whether a replica can still vote. Fallbacks alone cannot tell that a key has no value (C8).
    fn has_replica(&self) -> bool {
        // `counts` is false for a replica outside the site of a local quorum.
        self.replicas.iter().any(|replica| self.quorum.counts(*replica) && !self.failed.contains(replica))
    }

    /// Whether R cannot be reached even if every node that has not failed votes, or only fallbacks are left.
    fn has_lost_quorum(&self) -> bool {
        if self.partitions.is_empty() {
            return false;
        }
        self.quorum.decision() == Decision::Impossible || !self.has_replica()
    }

    /// Assigns a fallback to a replica that has failed, if the quorum cannot be met without one.
    fn next_fallback(&mut self) -> Option<NodeId> {
        let lacks_votes = !self.partitions.is_empty() && self.quorum.decision() == Decision::Impossible;
        if !lacks_votes || !self.has_replica() {
            return None;
        }

        // Unlike the list `failed`, `has_failed` is false once a fallback stands in for the replica.
        let needs_fallback = |replica: &NodeId| self.quorum.has_failed(*replica) && self.quorum.counts(*replica);
        let replica = self.replicas.iter().copied().find(needs_fallback)?;
        self.fallbacks.assign(replica, &mut self.quorum)
    }

    /// Whether neither the replica nor a fallback for it has answered.
    fn is_silent(&self, replica: NodeId, has_answered: impl Fn(NodeId) -> bool) -> bool {
        if has_answered(replica) {
            return false;
        }
        !self.fallbacks.asked().iter().any(|&(fallback, replaced)| replaced == replica && has_answered(fallback))
    }
}

/// The partitions that can have keys of the listing, in sections.
#[derive(Debug)]
pub(super) struct PartitionCover {
    /// The number of partitions in the ring.
    partition_count: PartitionCount,
    /// The epoch of the topology that names the replicas.
    epoch: Epoch,
    /// A majority of the replicas of a key. While the bucket's N changes, a majority of the higher N.
    majority: usize,
    /// The members that are down, sorted by id.
    down: Vec<NodeId>,
    sections: Vec<Section>,
}

impl PartitionCover {
    /// Takes all replicas from one view, so that a listing never mixes two layouts.
    pub(super) fn new(view: &Arc<View>, request: &ListRequest) -> Self {
        let partition_count = view.partitions();
        // `request.n` is the N with which the bucket was created, and `n` is the present one. `n.before` and `n.after`
        // differ only while the bucket's N is being changed.
        let n = view.replication(&request.bucket, request.n);

        // Fallbacks count only in the listing of a group of keys.
        let kind = if request.group().is_some() { request.quorum } else { QuorumKind::Strict };

        let mut by_replicas: BTreeMap<&[NodeId], SectionId> = BTreeMap::new();
        let mut sections: Vec<Section> = Vec::new();
        // These are all partitions, or only the group's partition if the listing is within a group of keys.
        for partition in PartitionSet::of_group(partition_count, request.group()).iter() {
            // All tokens of a partition have the same replicas, so its first stands for it.
            let (token, _) = partition_count.tokens(partition);
            let id = *by_replicas.entry(view.replicas(token, n)).or_insert(sections.len());

            let is_new_section = id == sections.len();
            if is_new_section {
                sections.push(Section::new(view, token, n, request.r, kind));
            }
            sections[id].partitions.insert(partition);
        }

        let members = view.topology().members();
        let down = members.iter().map(|member| member.id).filter(|&id| view.liveness(id) == Liveness::Down).collect();

        let higher_n = usize::from(n.before.max(n.after).get());
        let majority = higher_n.min(members.len()) / 2 + 1;

        Self { partition_count, epoch: view.topology().epoch(), majority, down, sections }
    }

    /// Returns the epoch of the topology that names the replicas.
    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) fn majority(&self) -> usize {
        self.majority
    }

    /// How many replicas must hold the same row, so that a read of its key could return it.
    pub(super) fn votes_needed_for(&self, row: &Object) -> usize {
        let r = self.sections.iter().map(|section| usize::from(section.quorum.required())).max().unwrap_or(1);

        // A read of a register needs a majority, whatever R is.
        if row.register().is_some() { r.max(self.majority) } else { r }
    }

    pub(super) fn partition_count(&self) -> PartitionCount {
        self.partition_count
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.down.binary_search(&node).is_ok()
    }

    /// Returns the number of sections. Sections are never removed.
    pub(super) fn len(&self) -> usize {
        self.sections.len()
    }

    /// Returns the partitions of these sections.
    pub(super) fn partitions(&self, ids: &[SectionId]) -> PartitionSet {
        let mut all = PartitionSet::empty(self.partition_count);
        for &id in ids {
            for partition in self.sections[id].partitions.iter() {
                all.insert(partition);
            }
        }
        all
    }

    /// Selects the nearest replicas of every section until enough are asked, and records them as asked.
    pub(super) fn ask_as_needed(&mut self) -> SectionsByNode {
        let mut selected = SectionsByNode::new();
        for (id, section) in self.sections.iter_mut().enumerate() {
            for &node in &section.replicas {
                // `wants`: the node is unasked, and R needs it even if all replicas that were asked do vote.
                if section.quorum.wants(node) {
                    section.quorum.ask(node);
                    selected.entry(node).or_default().push(id);
                }
            }
        }
        selected
    }

    /// Selects one more replica for each of these sections, because a replica that was asked is slow.
    pub(super) fn ask_one_more(&mut self, ids: &[SectionId]) -> SectionsByNode {
        let mut selected = SectionsByNode::new();
        for &id in ids {
            let Section { replicas, quorum, .. } = &mut self.sections[id];
            // `could_use`: the node is unasked, and its vote would help if the asked replicas stay silent.
            if let Some(&node) = replicas.iter().find(|&&node| quorum.could_use(node)) {
                quorum.ask(node);
                selected.entry(node).or_default().push(id);
            }
        }
        selected
    }

    /// Selects fallbacks in place of failed replicas, until each quorum can be met again.
    pub(super) fn replace_failed(&mut self) -> SectionsByNode {
        let mut selected = SectionsByNode::new();
        for (id, section) in self.sections.iter_mut().enumerate() {
            while let Some(fallback) = section.next_fallback() {
                selected.entry(fallback).or_default().push(id);
            }
        }
        selected
    }

    /// Selects further nodes when all nodes that the listing waits for are late. That is one more replica if any is
    /// left, and otherwise a fallback for each replica that is silent (C18).
    pub(super) fn replace_silent(&mut self, has_answered: impl Fn(NodeId, SectionId) -> bool) -> SectionsByNode {
        let ids: Vec<SectionId> = (0..self.len()).filter(|&id| !self.sections[id].partitions.is_empty()).collect();

        let mut selected = self.ask_one_more(&ids);
        if !selected.is_empty() {
            return selected;
        }

        for id in ids {
            let section = &mut self.sections[id];
            let replicas = section.replicas.iter().copied();
            let silent =
                replicas.filter(|&replica| section.is_silent(replica, |node| has_answered(node, id))).collect();

            // `pass_over` assigns one more fallback to each silent replica, up to a limit.
            for (fallback, _) in section.fallbacks.pass_over(silent, &mut section.quorum) {
                selected.entry(fallback).or_default().push(id);
            }
        }
        selected
    }

    /// Whether the node was asked as a fallback in any section. A fallback lists its hints.
    pub(super) fn is_fallback(&self, node: NodeId) -> bool {
        self.sections.iter().any(|section| section.fallbacks.replaced_replica(node).is_some())
    }

    /// Records that the node does not vote on these sections.
    pub(super) fn fail(&mut self, node: NodeId, ids: &[SectionId]) {
        for &id in ids {
            self.sections[id].fail(node);
        }
    }

    /// Moves the `untrusted` partitions of a section to a new section, where `node` has no vote.
    ///
    /// These are the partitions in which that node may lack writes or has a damaged row. Returns the id of the new
    /// section, or `None` if the section has no such partitions.
    pub(super) fn split(&mut self, id: SectionId, node: NodeId, untrusted: &PartitionSet) -> Option<SectionId> {
        let section = &mut self.sections[id];

        let mut moved = PartitionSet::empty(self.partition_count);
        for partition in untrusted.iter() {
            if section.partitions.contains(partition) {
                section.partitions.remove(partition);
                moved.insert(partition);
            }
        }
        if moved.is_empty() {
            return None;
        }

        let mut new_section = section.clone();
        new_section.partitions = moved;
        new_section.fail(node);

        self.sections.push(new_section);
        Some(self.sections.len() - 1)
    }

    /// Returns a section whose quorum can no longer be met.
    pub(super) fn section_without_quorum(&self) -> Option<SectionId> {
        self.sections.iter().position(Section::has_lost_quorum)
    }

    pub(super) fn quorum(&self, id: SectionId) -> &Quorum {
        &self.sections[id].quorum
    }

    /// Returns a copy of the section's quorum to count votes in. Returns `None` for a section without partitions, which
    /// needs no votes.
    pub(super) fn tally(&self, id: SectionId) -> Option<Quorum> {
        let section = &self.sections[id];
        if section.partitions.is_empty() { None } else { Some(section.quorum.clone()) }
    }
}
