//! The members whose logs a watch depends on.
//!
//! If a bucket reads and writes with `local-quorum`, these are the members of this node's site. They also log the writes of other
//! sites, as soon as those arrive. So the watch goes on without a gap while the site is cut off.

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::{site, sites};
use rondo_coordinator::{Bucket, ConsistencyLevel, LevelUse};
use rondo_ring::{NodeId, PartitionId, Replication, View};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Witnesses {
    /// `None` stands for all members.
    members: Option<Vec<NodeId>>,
    /// How many of them have every acknowledged write, unless a request asked for fewer.
    pub(super) writes_min: usize,
}

impl Witnesses {
    pub(super) fn all(writes_min: usize) -> Self {
        Self { members: None, writes_min }
    }

    /// With `local-quorum`, this looks at every partition.
    pub(super) fn of(view: &View, name: &str, bucket: &Bucket) -> Self {
        let n = view.replication(name, bucket.first_n());
        let owners = usize::from(n.before.min(n.after).min(bucket.n).get()).min(view.topology().members().len());
        let places = Some(view.topology().places()).filter(|places| !places.is_empty());
        let owners = places.map_or(owners, |places| places.total().min(owners));
        match bucket.w {
            ConsistencyLevel::Count(w) => Self::all(owners.min(w.into())),
            ConsistencyLevel::One => Self::all(1),
            ConsistencyLevel::LocalQuorum => Self::of_local_writes(view, n, bucket),
            _ => Self::all(owners / 2 + 1),
        }
    }

    /// How many members have every acknowledged write of any site.
    pub(super) fn writes_min_anywhere(view: &View, name: &str, bucket: &Bucket) -> usize {
        Self::of(view, name, &Bucket { r: ConsistencyLevel::Quorum, ..bucket.clone() }).writes_min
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
            let members = topology.members().iter().map(|member| member.id).filter(is_near).collect();
            return Self { members: Some(members), writes_min: fewest(own) };
        }
        Self::all(sites(topology, |_| true).into_iter().map(fewest).min().unwrap_or(1))
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.members.as_ref().is_none_or(|members| members.contains(&node))
    }
}
