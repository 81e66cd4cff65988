//! How a cluster goes on if the members that are down never return, and what that loses.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::admin::LostPartitions;
use rondo_api::reports::Findings;
use rondo_ring::topology::{Change, Role};
use rondo_ring::{NodeId, PartitionId, ReplicationFactor, Topology, View};

use crate::routes::cluster::is_serving;

/// What gives up the members that are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WayOut {
    /// `rondo remove`.
    Remove,
    /// Empty nodes with their names, because too few members would remain.
    Replace,
    /// `rondo recover`, because too few voters are left, or because the operator has to confirm a loss.
    Recover,
}

impl WayOut {
    /// The mildest way that the cluster would carry out. `factors`: every N that a bucket has.
    pub(crate) fn of(
        view: &View,
        factors: &BTreeSet<ReplicationFactor>,
        findings: &BTreeMap<NodeId, Findings>,
    ) -> Self {
        let (topology, survives) = (view.topology(), |node| is_serving(view, node));
        let down = topology.members().iter().filter(|member| member.role != Role::Lost && !survives(member.id));
        let removals = Vec::from_iter(down.map(|member| Change::Remove(member.id)));
        let is_allowed = |(at, removal)| topology.check_after(&removals[..at], removal).is_ok();
        let has_voters =
            2 * topology.voters().iter().filter(|voter| survives(**voter)).count() > topology.voters().len();
        if !has_voters || lost_partitions(topology, factors, findings, survives).without_quorum > 0 {
            Self::Recover
        } else if removals.iter().enumerate().all(is_allowed) {
            Self::Remove
        } else {
            Self::Replace
        }
    }
}

/// Counts the partitions that lose data with the members that do not survive, in a bucket with any of these N. A survivor that
/// waits for a refill may have lost what it acknowledged together with one of them.
pub(crate) fn lost_partitions(
    topology: &Topology,
    factors: &BTreeSet<ReplicationFactor>,
    findings: &BTreeMap<NodeId, Findings>,
    survives: impl Fn(NodeId) -> bool,
) -> LostPartitions {
    let total = topology.current().partitions().get();
    let mut lost = LostPartitions { total, without_survivor: 0, without_quorum: 0 };
    for partition in 0..total {
        let sets = || factors.iter().map(|n| topology.placement(PartitionId(partition), *n).read_set());
        let is_lost = |owner: &NodeId| !survives(*owner);
        let lacks = |owner: &&NodeId| is_lost(owner) || findings.get(*owner).is_some_and(|it| it.may_lack(partition));
        let do_most_lack = |owners: &[NodeId]| 2 * owners.iter().filter(lacks).count() > owners.len();
        lost.without_survivor += usize::from(sets().any(|owners| owners.iter().all(is_lost)));
        lost.without_quorum += usize::from(sets().any(|owners| owners.iter().any(is_lost) && do_most_lack(owners)));
    }
    lost
}
