//! How a cluster goes on if the members that are down never return, and what that loses.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::admin::LostPartitions;
use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::site;
use rondo_coordinator::{ConsistencyLevel, LevelUse};
use rondo_ring::topology::{Change, Role};
use rondo_ring::{NodeId, PartitionId, Replication, ReplicationFactor, Topology, View};

use crate::observe::health::{Findings, Observer, is_serving};
use crate::problem::{Problem, WayOut};

impl WayOut {
    /// The mildest way that the cluster would carry out.
    pub(super) fn of(view: &View, writes: &Writes, findings: &BTreeMap<NodeId, Findings>) -> Self {
        let (topology, survives) = (view.topology(), |node| is_serving(view, node));
        let down = topology.members().iter().filter(|member| member.role != Role::Lost && !survives(member.id));
        let removals = Vec::from_iter(down.map(|member| Change::Remove(member.id)));
        let is_allowed = |(at, removal)| topology.check_after(&removals[..at], removal).is_ok();
        let has_voters =
            2 * topology.voters().iter().filter(|voter| survives(**voter)).count() > topology.voters().len();
        let is_refused = |removal| topology.check_majorities(&removals, removal, &writes.factors).is_err();
        // A bucket with W=1 has accepted that any one disk takes writes along.
        let local = writes.buckets.keys().copied().filter(|(_, w)| *w == ConsistencyLevel::LocalQuorum);
        let lost = || lost_partitions(topology, writes.majorities().chain(local), findings, survives);
        let is_left = |(region, _)| topology.members().iter().any(|it| it.region() == Some(region) && survives(it.id));
        let mut problems = findings.values().flat_map(|found| &found.problems);
        let lacks_space = problems.any(|problem| matches!(problem, Problem::NoSpaceToTakeOver { .. }));
        if !has_voters
            || !topology.places().iter().all(is_left)
            || !removals.is_empty() && (removals.iter().any(is_refused) || lost().without_quorum > 0)
        {
            Self::Recover
        } else if removals.iter().enumerate().all(is_allowed) && !lacks_space {
            Self::Remove
        } else {
            Self::Replace
        }
    }
}

/// An N and a W.
type Level = (Replication, ConsistencyLevel);

/// The ways in which a cluster acknowledges writes.
pub struct Writes {
    /// Every N in force. A request can ask for a majority in any bucket.
    pub factors: BTreeSet<ReplicationFactor>,
    /// The names of the buckets by their own N and W. `*` stands for those without properties.
    pub buckets: BTreeMap<Level, Vec<String>>,
}

impl Writes {
    /// Those of all buckets.
    pub fn of(observer: &Observer<'_>, view: &View) -> Self {
        let mut buckets = BTreeMap::<_, Vec<_>>::new();
        for (name, bucket) in observer.buckets.all().into_iter().chain([("*".into(), observer.buckets.defaults())]) {
            buckets
                .entry((view.replication(&name, observer.buckets.get(&name).first_n()), bucket.w))
                .or_default()
                .push(name);
        }
        Self { factors: observer.buckets.in_force(), buckets }
    }

    /// A majority of each N in force.
    pub fn majorities(&self) -> impl Iterator<Item = Level> + Clone {
        self.factors.iter().map(|&n| (n.into(), ConsistencyLevel::Quorum))
    }
}

/// Counts the partitions that lose data with the members that do not survive, at any of these levels. A survivor that waits for
/// a refill may have lost what it acknowledged together with one of them.
pub fn lost_partitions(
    topology: &Topology,
    levels: impl Iterator<Item = Level> + Clone,
    findings: &BTreeMap<NodeId, Findings>,
    survives: impl Fn(NodeId) -> bool,
) -> LostPartitions {
    let total = topology.current().partitions().get();
    let mut lost = LostPartitions { total, without_survivor: 0, without_quorum: 0 };
    for partition in 0..total {
        let placements = || levels.clone().map(|(n, w)| (topology.placement(PartitionId(partition), n), w));
        let is_lost = |replica: &NodeId| !survives(*replica);
        let lacks = |replica| is_lost(&replica) || findings.get(&replica).is_some_and(|it| it.may_lack(partition));
        lost.without_survivor +=
            usize::from(placements().any(|(placement, _)| placement.read_set().iter().all(is_lost)));
        lost.without_quorum += usize::from(placements().any(|(placement, w)| {
            // Only the replicas that reads ask have the writes from before a move.
            let votes = |replica| Quorum::of(topology, &placement, (LevelUse::Read, w), site(topology, replica));
            placement.read_set().iter().any(|replica| is_lost(replica) && votes(*replica).is_met_by(lacks))
        }));
    }
    lost
}
