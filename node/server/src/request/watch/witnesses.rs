//! The members whose logs a watch depends on.
//!
//! Members of a region in which the bucket has no replicas are never among them. For one partition, only its replicas are.
//!
//! If a bucket reads and writes with `local-quorum`, these are the members of this node's site. They also log the writes of other
//! sites, as soon as those arrive. So the watch goes on without a gap while the site is cut off.

use std::collections::BTreeSet;

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::{site, sites};
use rondo_coordinator::{Bucket, ConsistencyLevel, LevelUse, QuorumKind};
use rondo_ring::{NodeId, PartitionId, Replication, View};
use rondo_simulation::mutant;

use super::Scope;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Witnesses {
    /// The members of other sites, if a watch goes on without them.
    far: Vec<NodeId>,
    /// The members that own no keys of the scope: the bucket has no places in their region, or others own the partition.
    outsiders: Vec<NodeId>,
    /// How many of them have every acknowledged write, unless a request asked for fewer.
    pub(super) writes_min: usize,
    /// For one partition: how many of them a read needs, if that is a number.
    reads_min: Option<usize>,
}

impl Witnesses {
    pub(super) fn all(writes_min: usize) -> Self {
        Self { far: Vec::new(), outsiders: Vec::new(), writes_min, reads_min: None }
    }

    /// With regions or `local-quorum`, this looks at every partition.
    pub(super) fn of(view: &View, scope: &Scope, bucket: &Bucket) -> Self {
        let n = view.replication(&scope.bucket, bucket.first_n());
        let replicas = usize::from(n.before.min(n.after).min(bucket.n).get()).min(view.topology().members().len());
        let places = Some(view.topology().places()).filter(|places| !places.is_empty());
        let replicas = places.map_or(replicas, |places| places.total().min(replicas));
        let witnesses = match bucket.w {
            ConsistencyLevel::Count(w) => Self::all(replicas.min(w.into())),
            ConsistencyLevel::One => Self::all(1),
            ConsistencyLevel::LocalQuorum => Self::of_local_writes(view, n, bucket),
            _ => Self::all(replicas / 2 + 1),
        };
        let reads_min = match bucket.quorum {
            _ if scope.is_whole() || bucket.is_linearizable() => None,
            QuorumKind::Strict => bucket.r.count(bucket.n).map(usize::from),
            QuorumKind::Sloppy => Some(1),
        };
        Self { outsiders: outsiders(view, scope, n), reads_min, ..witnesses }
    }

    /// How many members have every acknowledged write of any site.
    pub(super) fn writes_min_anywhere(view: &View, scope: &Scope, bucket: &Bucket) -> usize {
        Self::of(view, scope, &Bucket { r: ConsistencyLevel::Quorum, ..bucket.clone() }).writes_min
    }

    fn of_local_writes(view: &View, n: Replication, bucket: &Bucket) -> Self {
        let (topology, own) = (view.topology(), site(view.topology(), view.this()));
        let is_near = |node: &NodeId| site(topology, *node) == own;
        let placements = || (0..view.partitions().get()).map(|partition| view.placement_of(PartitionId(partition), n));
        let fewest = |site: &str| {
            let required = |placement| Quorum::of(topology, &placement, (LevelUse::Write, bucket.w), site).required();
            placements().map(required).min().map_or(1, usize::from)
        };
        if bucket.is_local() && placements().all(|placement| placement.read_set().iter().any(is_near)) {
            let far = topology.members().iter().map(|member| member.id).filter(|node| !is_near(node)).collect();
            return Self { far, ..Self::all(fewest(own)) };
        }
        Self::all(sites(topology, |_| true).into_iter().map(fewest).min().unwrap_or(1))
    }

    /// Whether a watch can go on with this many out of all witnesses: with half of them, or with those that a read needs.
    pub(super) fn are_enough(&self, count: usize, all: usize) -> bool {
        2 * count >= all || self.reads_min.is_some_and(|min| count >= min)
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.may_own_keys(node) && !self.far.contains(&node)
    }

    /// Whether a member may have keys of the scope, or is getting some.
    pub(super) fn may_own_keys(&self, node: NodeId) -> bool {
        !self.outsiders.contains(&node)
    }
}

fn outsiders(view: &View, scope: &Scope, n: Replication) -> Vec<NodeId> {
    if let Some(partition) = scope.partition(view.partitions()) {
        let (holders, members) = (view.holders(partition, n), view.topology().members());
        return members.iter().map(|member| member.id).filter(|node| !holders.contains(node)).collect();
    }
    if view.topology().places().is_empty() || mutant("depends on all members") {
        return Vec::new();
    }
    let replicas = view.partitions().all().flat_map(|partition| view.holders(partition, n));
    let regions = BTreeSet::from_iter(replicas.map(|replica| view.region(replica)));
    view.topology()
        .members()
        .iter()
        .filter(|member| !regions.contains(&member.region()))
        .map(|member| member.id)
        .collect()
}
