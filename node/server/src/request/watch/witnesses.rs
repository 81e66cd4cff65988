//! Chooses the *witnesses* of a watch: the members whose logs of writes it depends on.
//!
//! Each member logs the writes that it stores, and a watch reads those logs. It covers a *scope*: a whole bucket, or
//! one partition of it. Say it has six witnesses, and W = 2, so each acknowledged write is in at least two logs
//! (`writes_min`):
//!
//! ```text
//! silent witnesses   the watch
//! 0 or 1             misses nothing, because another log has each write
//! 2 or 3             goes on, but may miss a write that only the silent ones have
//! 4 or more          is not served here: fewer than half respond (`are_enough`), so this node counts as cut off
//! ```
//!
//! Two kinds of member do not count, so that their silence does not disturb the watch:
//!
//! - *Outsiders* have no keys of the scope. The bucket has no replicas in their region, or the scope is a single
//!   partition of which they are not replicas.
//! - *Far* members are those of other sites, if the bucket reads and writes with `local-quorum`. The members of this
//!   node's site also log the writes of other sites, as soon as those arrive. So the watch goes on without a gap while
//!   the site is cut off.

use std::collections::BTreeSet;

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::{site, sites};
use rondo_coordinator::{Bucket, ConsistencyLevel, LevelUse, QuorumKind};
use rondo_ring::{NodeId, PartitionId, Replication, View};
use rondo_simulation::mutant;

use super::WatchScope;

/// The witnesses of a scope. They are all members except the `far` ones and the `outsiders`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Witnesses {
    /// The members of other sites, if a watch goes on without them.
    far: Vec<NodeId>,
    /// The members that have no keys of the scope.
    outsiders: Vec<NodeId>,
    /// The fewest witnesses that an acknowledged write is on, unless its request set a lower W than the bucket's.
    pub(super) writes_min: usize,
    /// For a scope of one partition: how many replicas a read needs, if that is a fixed number such as R = 1. This node
    /// serves the watch while that many witnesses respond, as it would serve a read.
    reads_min: Option<usize>,
}

impl Witnesses {
    /// All members are witnesses, and each acknowledged write is on at least `writes_min` of them.
    pub(super) fn all(writes_min: usize) -> Self {
        Self { far: Vec::new(), outsiders: Vec::new(), writes_min, reads_min: None }
    }

    /// The witnesses of a scope. With regions or `local-quorum`, this looks at every partition.
    pub(super) fn of(view: &View, scope: &WatchScope, bucket: &Bucket) -> Self {
        // `first_n` is the N with which the bucket was created, and the topology records later changes. The result has
        // `n.before` and `n.after`, which differ only while N is changing.
        let n = view.replication(&scope.bucket, bucket.first_n());
        let replicas = fewest_replicas(view, n, bucket);

        // Turn W into `writes_min`. The levels in the last arm all need at least a majority.
        let witnesses = match bucket.w {
            ConsistencyLevel::Count(w) => Self::all(replicas.min(w.into())),
            ConsistencyLevel::One => Self::all(1),
            ConsistencyLevel::LocalQuorum => Self::of_local_writes(view, n, bucket),
            _ => Self::all(replicas / 2 + 1),
        };

        // Only a watch of one partition of an eventual bucket has a `reads_min`. `r.count` turns R into a number, or
        // `None` for a level that depends on sites, such as `local-quorum`. A sloppy read needs only one real replica,
        // because fallbacks make up the rest.
        let reads_min = match bucket.quorum {
            _ if scope.is_whole() || bucket.is_linearizable() => None,
            QuorumKind::Strict => bucket.r.count(bucket.n).map(usize::from),
            QuorumKind::Sloppy => Some(1),
        };

        Self { outsiders: outsiders(view, scope, n), reads_min, ..witnesses }
    }

    /// The fewest members that an acknowledged write is on, in whichever site it was made.
    ///
    /// It differs from `writes_min` only if the watch leaves out the members of other sites (`far`), because
    /// `writes_min` then considers only this site. Say `local-quorum` needs two replicas in this site, and one in
    /// another. Then `writes_min` is 2, but this is 1.
    pub(super) fn writes_min_anywhere(view: &View, scope: &WatchScope, bucket: &Bucket) -> usize {
        // `of` leaves out other sites only if reads are local, so pretend that they are not.
        let with_global_reads = Bucket { r: ConsistencyLevel::Quorum, ..bucket.clone() };
        Self::of(view, scope, &with_global_reads).writes_min
    }

    /// The witnesses of a bucket that writes with `local-quorum`.
    fn of_local_writes(view: &View, n: Replication, bucket: &Bucket) -> Self {
        let topology = view.topology();
        let own_site = site(topology, view.this());
        let is_near = |node: &NodeId| site(topology, *node) == own_site;

        // This site is enough if reads use `local-quorum` too (`is_local`), and the site has a replica of every
        // partition. `read_set` has the replicas that serve a partition's reads.
        let mut placements = view.partitions().all().map(|partition| view.placement_of(partition, n));
        if bucket.is_local() && placements.all(|placement| placement.read_set().iter().any(is_near)) {
            let far = topology.members().iter().map(|member| member.id).filter(|node| !is_near(node)).collect();
            return Self { far, ..Self::all(smallest_write_quorum(view, n, bucket, own_site)) };
        }

        // Otherwise all members are witnesses. A write can be made in any site, so the smallest quorum of any site
        // counts.
        let quorums = sites(topology, |_| true).into_iter().map(|site| smallest_write_quorum(view, n, bucket, site));
        Self::all(quorums.min().unwrap_or(1))
    }

    /// Whether this node can serve a watch while `count` out of `all` witnesses respond. It needs half of them, or as
    /// many as a read. This does not say that the watch is complete: it may miss writes once `writes_min` witnesses are
    /// silent.
    pub(super) fn are_enough(&self, count: usize, all: usize) -> bool {
        2 * count >= all || self.reads_min.is_some_and(|min| count >= min)
    }

    /// Whether a member is a witness.
    pub(super) fn has(&self, node: NodeId) -> bool {
        self.may_own_keys(node) && !self.far.contains(&node)
    }

    /// Whether a member may have keys of the scope, or is getting some.
    pub(super) fn may_own_keys(&self, node: NodeId) -> bool {
        !self.outsiders.contains(&node)
    }
}

/// The lowest number of replicas that a key of the bucket may have, also while its N is changing.
fn fewest_replicas(view: &View, n: Replication, bucket: &Bucket) -> usize {
    // `n` has the N before and after a running change. `bucket.n` is the N that was last requested.
    let lowest_n = n.before.min(n.after).min(bucket.n);
    let replicas = usize::from(lowest_n.get()).min(view.topology().members().len());

    // If replica slots (`places`) are assigned to regions, a key has at most as many replicas as there are slots.
    let replica_slots = view.topology().places();
    if replica_slots.is_empty() { replicas } else { replica_slots.total().min(replicas) }
}

/// The fewest replicas that a write made in this site needs, in any partition.
fn smallest_write_quorum(view: &View, n: Replication, bucket: &Bucket, site: &str) -> usize {
    let quorums = (0..view.partitions().get()).map(|partition| {
        let placement = view.placement_of(PartitionId(partition), n);
        Quorum::of(view.topology(), &placement, (LevelUse::Write, bucket.w), site).required()
    });
    quorums.min().map_or(1, usize::from)
}

/// The members that have no keys of the scope.
fn outsiders(view: &View, scope: &WatchScope, n: Replication) -> Vec<NodeId> {
    let members = view.topology().members();
    if let Some(partition) = scope.partition(view.partitions()) {
        // These are the partition's replicas, both old and new if it is moving.
        let holders = view.holders(partition, n);
        return members.iter().map(|member| member.id).filter(|node| !holders.contains(node)).collect();
    }

    // Unless replica slots are assigned to regions, any member may have keys of a bucket.
    if view.topology().places().is_empty() {
        return Vec::new();
    }
    if mutant("depends on all members") {
        return Vec::new();
    }

    let replicas = view.partitions().all().flat_map(|partition| view.holders(partition, n));
    let regions = BTreeSet::from_iter(replicas.map(|replica| view.region(replica)));
    members.iter().filter(|member| !regions.contains(&member.region())).map(|member| member.id).collect()
}
