//! Works out how a cluster can go on if the members that are down never return, and which data that would lose.
//!
//! The status of the cluster recommends one of three [`WayOut`]s. From the mildest to the most drastic, they are:
//!
//! 1. Remove the members, so that the others take over their partitions.
//! 2. Replace them with empty nodes of the same names, if too few members would remain, or their disks are too small.
//! 3. Recover the cluster from the survivors, which may lose acknowledged writes. `rondo recover` reports that loss
//!    with [`lost_partitions`].
//!
//! For example, a partition has the replicas n1, n2 and n3, and W=2. If only n1 is down, n2 or n3 has every
//! acknowledged write, so n1 can be removed or replaced. But if n2 is also waiting for a refill, a write that only n1
//! and n2 have acknowledged may be gone, and the way out is a recovery.
//!
//! `findings` has the results of each member's checks of itself, such as the partitions in which it waits for a refill.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::admin::LostPartitions;
use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::site;
use rondo_coordinator::{ConsistencyLevel, LevelUse};
use rondo_ring::topology::{Change, Role};
use rondo_ring::{NodeId, PartitionId, Replication, ReplicationFactor, Topology, View};

use crate::observe::health::{Observer, OwnFindings, is_serving};
use crate::problem::{Problem, WayOut};

impl WayOut {
    /// Chooses the mildest of the three ways that the cluster would accept for the members that are down.
    pub(super) fn of(view: &View, writes: &Writes, findings: &BTreeMap<NodeId, OwnFindings>) -> Self {
        // A member with `Role::Lost` has been given up already. Any other is *serving* unless it is down.
        let members = view.topology().members().iter();
        let down = members.filter(|member| member.role != Role::Lost && !is_serving(view, member.id));
        let removals = Vec::from_iter(down.map(|member| Change::Remove(member.id)));

        if needs_recovery(view, &removals, writes, findings) {
            Self::Recover
        } else if are_allowed(view.topology(), &removals) && !lacks_space_to_take_over(findings) {
            Self::Remove
        } else {
            Self::Replace
        }
    }
}

/// Whether only a recovery can give up the members that are down. `removals` has a removal for each of them.
fn needs_recovery(view: &View, removals: &[Change], writes: &Writes, findings: &BTreeMap<NodeId, OwnFindings>) -> bool {
    let topology = view.topology();
    let survives = |node| is_serving(view, node);

    // Without a majority of the voters, no change of membership can be decided.
    let surviving_voters = topology.voters().iter().filter(|voter| survives(**voter)).count();
    if 2 * surviving_voters <= topology.voters().len() {
        return true;
    }

    // Every region with replica slots (`places`) needs a survivor.
    for (region, _) in topology.places().iter() {
        let mut members = topology.members().iter().filter(|member| member.region() == Some(region));
        if !members.any(|member| survives(member.id)) {
            return true;
        }
    }

    if removals.is_empty() {
        return false;
    }

    // The cluster refuses a removal after which some partition would have lost a majority of its replicas (T8). Each
    // removal is checked as if all the others had been made.
    if removals.iter().any(|removal| topology.check_majorities(removals, removal, &writes.factors).is_err()) {
        return true;
    }

    // If writes that a majority or a local quorum has acknowledged may be lost, the operator has to confirm that in a
    // recovery. Lower levels do not count: a bucket with W=1 has accepted that the loss of any one disk can lose
    // writes.
    let local_quorums = writes.buckets.keys().copied().filter(|(_, w)| *w == ConsistencyLevel::LocalQuorum);
    let levels = writes.majorities().chain(local_quorums);
    lost_partitions(topology, levels, findings, survives).without_quorum > 0
}

/// Whether the topology allows these removals, one after the other.
fn are_allowed(topology: &Topology, removals: &[Change]) -> bool {
    removals.iter().enumerate().all(|(index, removal)| topology.check_after(&removals[..index], removal).is_ok())
}

/// Whether some member has no room for its share of the data of the members that are down.
fn lacks_space_to_take_over(findings: &BTreeMap<NodeId, OwnFindings>) -> bool {
    let mut problems = findings.values().flat_map(|found| &found.problems);
    problems.any(|problem| matches!(problem, Problem::NoSpaceToTakeOver { .. }))
}

/// An N and a W, which together say which replicas may have acknowledged a write.
///
/// A `ReplicationFactor` is a plain N. A `Replication` is the N before and after a resize, which are usually the same.
type WriteLevel = (Replication, ConsistencyLevel);

/// The combinations of N and W with which a cluster acknowledges writes.
pub struct Writes {
    /// Every N that some bucket has now. A request can ask for a majority in any bucket, whatever the bucket's own W
    /// is.
    pub factors: BTreeSet<ReplicationFactor>,
    /// The names of the buckets, by their own N and W. `*` stands for the buckets without properties.
    pub buckets: BTreeMap<WriteLevel, Vec<String>>,
}

impl Writes {
    /// Collects the N and W of all buckets.
    pub fn of(observer: &Observer<'_>, view: &View) -> Self {
        let listed_buckets = observer.buckets.all();
        let other_buckets = ("*".into(), observer.buckets.defaults());

        let mut buckets = BTreeMap::<WriteLevel, Vec<String>>::new();
        for (name, bucket) in listed_buckets.into_iter().chain([other_buckets]) {
            // `first_n` is the N with which the bucket was created. The view applies any resize since then.
            let n_in_force = view.replication(&name, observer.buckets.get(&name).first_n());
            buckets.entry((n_in_force, bucket.w)).or_default().push(name);
        }

        Self { factors: observer.buckets.in_force(), buckets }
    }

    /// Each N in force, with a majority as its W.
    pub fn majorities(&self) -> impl Iterator<Item = WriteLevel> + Clone {
        self.factors.iter().map(|&n| (n.into(), ConsistencyLevel::Quorum))
    }
}

/// Counts the partitions that lose data at any of these levels if only the members that `survives` selects remain.
///
/// A partition is `without_survivor` if no replica of it survives. It is `without_quorum` if some write may have been
/// acknowledged only by replicas that no longer have it.
pub fn lost_partitions(
    topology: &Topology,
    levels: impl Iterator<Item = WriteLevel> + Clone,
    findings: &BTreeMap<NodeId, OwnFindings>,
    survives: impl Fn(NodeId) -> bool,
) -> LostPartitions {
    let total = topology.current().partitions().get();
    let mut lost = LostPartitions { total, without_survivor: 0, without_quorum: 0 };

    for partition in (0..total).map(PartitionId) {
        if levels.clone().any(|level| has_no_survivor(topology, partition, level, &survives)) {
            lost.without_survivor += 1;
        }
        if levels.clone().any(|level| may_lose_writes(topology, partition, level, findings, &survives)) {
            lost.without_quorum += 1;
        }
    }

    lost
}

/// Whether no replica of the partition survives. While it moves, only the replicas that reads ask (`read_set`) count.
fn has_no_survivor(
    topology: &Topology,
    partition: PartitionId,
    (n, _): WriteLevel,
    survives: &impl Fn(NodeId) -> bool,
) -> bool {
    let replicas = topology.placement(partition, n).read_set();
    !replicas.iter().any(|replica| survives(*replica))
}

/// Whether an acknowledged write may be gone: some replica does not survive, and the replicas that may lack the write
/// are enough to have acknowledged it.
fn may_lose_writes(
    topology: &Topology,
    partition: PartitionId,
    (n, w): WriteLevel,
    findings: &BTreeMap<NodeId, OwnFindings>,
    survives: &impl Fn(NodeId) -> bool,
) -> bool {
    // A survivor may lack a write that it has acknowledged if it waits for a refill of the partition, or has not sent
    // its findings (`may_lack`).
    let may_lack_write =
        |replica| !survives(replica) || findings.get(&replica).is_some_and(|found| found.may_lack(partition.0));

    let placement = topology.placement(partition, n);
    let mut lost_replicas = placement.read_set().iter().filter(|replica| !survives(**replica));

    // A local quorum consists of replicas in one site, so the quorum is tried for the site of each lost replica.
    lost_replicas.any(|replica| {
        // During a move, a write quorum includes the new replicas. But earlier writes are only on the replicas that
        // reads ask, so W is counted among those (`LevelUse::Read`).
        let quorum = Quorum::of(topology, &placement, (LevelUse::Read, w), site(topology, *replica));
        quorum.is_met_by(may_lack_write)
    })
}
