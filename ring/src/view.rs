//! A node's view of the cluster: the topology, and what the node believes about the health of each member.
//!
//! The coordinator knows the membership only through a [`View`]. A view is immutable. When the topology or a member's
//! health changes, the server replaces the view as a whole.
//!
//! While a partition moves, it has two sets of replicas, such as the old `[a, b, c]` and the new `[a, b, d]`. Writes
//! need a quorum of both. Reads use the old set until d has copied the data, and then the new one. [`View::placement`]
//! returns the set that reads use as the *read set*, and the second one as the *other set*. The methods after it answer
//! common questions about them.
//!
//! The argument `n` of these methods is a bucket's N, of which `View::replication` tells the present value. It can be a
//! plain number, or a `Replication`: a pair of the N before and after a *resize*, which are equal unless the bucket's N
//! is being changed. A token is the hash of a key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use crate::ClusterVersion;
use crate::ids::{NodeId, PartitionCount, PartitionId, Token};
use crate::layout::Layout;
use crate::topology::{FirstN, Phase, Placement, Replication, Topology};

/// What this node believes about another node at the moment. Nodes may disagree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// The node answers.
    Up,
    /// The node is slow or silent. Requests avoid it where possible and still use it where necessary.
    Suspect,
    /// The node has not answered for longer than the failure detector allows.
    Down,
}

/// Whether a node keeps up with the others. Unlike [`Liveness`], this changes within milliseconds, and decides only
/// in which order requests ask the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Responsiveness {
    /// The node keeps up.
    Prompt,
    /// The node has stalled within the last seconds, and may do so again.
    Recovering,
    /// The node does not respond while others do, or keeps pausing. The local node also counts as stalled if its disk
    /// is full, or far slower than the disks of its peers.
    Stalled,
}

/// What a node has measured of itself and of the peers in its data centre.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Measurements {
    /// How long a request waits for a stalled node before it uses another. `None` before the first measurement.
    pub failover_delay: Option<Duration>,
    /// The nodes that are not [prompt](Responsiveness::Prompt).
    pub lagging: BTreeMap<NodeId, Responsiveness>,
    /// The nodes whose disks are full. A node asks its peers about their disks only while its own disk is full.
    pub full: Vec<NodeId>,
    /// The peers, near or far, that do not even answer reads. A peer whose disk is slow is not among them.
    pub silent: Vec<NodeId>,
    /// The nodes that complete no write in time, so that even a slow node is a better choice. The local node may be
    /// among them.
    pub stuck: Vec<NodeId>,
}

/// A topology and the liveness of its members, as seen by the node `this`.
#[derive(Clone, Debug)]
pub struct View {
    this: NodeId,
    topology: Arc<Topology>,
    /// The liveness of each member, in the order of `topology.members()`.
    liveness: Vec<Liveness>,
    distances: Distances,
    measurements: Measurements,
}

/// The measured round trip to each member that is far away. Empty if the whole cluster is in one data centre.
pub type Distances = BTreeMap<NodeId, Duration>;

/// A list of nodes. It does not allocate for up to seven nodes.
pub type NodeList = SmallVec<NodeId, 7>;

impl View {
    /// Creates a view. `liveness` is asked about every member except `this`, which is always up.
    pub fn new(this: NodeId, topology: Arc<Topology>, liveness: impl Fn(NodeId) -> Liveness) -> Self {
        let liveness_of = |node: NodeId| if node == this { Liveness::Up } else { liveness(node) };
        let liveness = topology.members().iter().map(|member| liveness_of(member.id)).collect();

        Self { this, topology, liveness, distances: Distances::new(), measurements: Measurements::default() }
    }

    /// Sets which members are far away.
    #[must_use]
    pub fn with_distances(self, distances: Distances) -> Self {
        Self { distances, ..self }
    }

    /// Sets which nodes keep up with the others.
    #[must_use]
    pub fn with_measurements(self, measurements: Measurements) -> Self {
        Self { measurements, ..self }
    }

    /// How long a request waits for a stalled node before it uses another. `None` before the first measurement.
    pub fn failover_delay(&self) -> Option<Duration> {
        self.measurements.failover_delay
    }

    /// Whether a node keeps up with the others.
    pub fn responsiveness(&self, node: NodeId) -> Responsiveness {
        self.measurements.lagging.get(&node).copied().unwrap_or(Responsiveness::Prompt)
    }

    /// Whether a node is [stalled](Responsiveness::Stalled).
    pub fn is_stalled(&self, node: NodeId) -> bool {
        self.responsiveness(node) == Responsiveness::Stalled
    }

    /// Whether a node's disk is known to be [full](Measurements::full).
    pub fn is_full(&self, node: NodeId) -> bool {
        self.measurements.full.contains(&node)
    }

    /// Whether a peer [does not even answer reads](Measurements::silent).
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.measurements.silent.contains(&node)
    }

    /// Whether a node [completes no write in time](Measurements::stuck).
    pub fn is_stuck(&self, node: NodeId) -> bool {
        self.measurements.stuck.contains(&node)
    }

    /// Whether this node should coordinate writes now. A stalled node leaves them to other replicas.
    pub fn can_write(&self) -> bool {
        !self.is_stalled(self.this)
    }

    /// The members that are far away.
    pub fn distances(&self) -> &Distances {
        &self.distances
    }

    /// The round trip to a node that is far away. Zero for all others.
    pub fn distance(&self, node: NodeId) -> Duration {
        self.distances.get(&node).copied().unwrap_or_default()
    }

    /// Whether a node is far away, as in another data centre.
    pub fn is_far(&self, node: NodeId) -> bool {
        self.distances.contains_key(&node)
    }

    /// Creates the view of a cluster whose members never change. For tests and simulations.
    pub fn of_layout(this: NodeId, layout: Arc<Layout>, liveness: impl Fn(NodeId) -> Liveness) -> Self {
        Self::new(this, Arc::new(Topology::fixed(layout)), liveness)
    }

    /// The node whose view this is.
    pub fn this(&self) -> NodeId {
        self.this
    }

    /// The topology. Requests carry its epoch.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// The formats and features that this node may use.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.topology.cluster_version()
    }

    /// The liveness of a node. A node that is not a member is down.
    pub fn liveness(&self, node: NodeId) -> Liveness {
        match self.topology.members().binary_search_by_key(&node, |member| member.id) {
            Ok(index) => self.liveness[index],
            Err(_) => Liveness::Down,
        }
    }

    /// A node's zone, prefixed with its region if it has one. Empty if the node is not a member.
    pub fn zone(&self, node: NodeId) -> &str {
        self.topology.member(node).map_or("", |member| &member.zone)
    }

    /// The region of a member. `None` in a cluster without regions.
    pub fn region(&self, node: NodeId) -> Option<&str> {
        self.topology.region(node)
    }

    /// Q, the number of partitions.
    pub fn partitions(&self) -> PartitionCount {
        self.topology.current().partitions()
    }

    /// The partition of a token.
    pub fn partition_of(&self, token: Token) -> PartitionId {
        self.partitions().partition_of(token)
    }

    /// A bucket's present N. The bucket's properties only have `first`, the N with which it was created. The topology
    /// records any resize since then.
    pub fn replication(&self, bucket: &str, first: impl Into<FirstN>) -> Replication {
        self.topology.replication(bucket, first)
    }

    /// The replicas that reads and writes of a token use, in a bucket with this N.
    pub fn placement(&self, token: Token, n: impl Into<Replication>) -> Placement<'_> {
        self.placement_of(self.partition_of(token), n)
    }

    /// The replicas that reads and writes of a partition use, in a bucket with this N.
    pub fn placement_of(&self, partition: PartitionId, n: impl Into<Replication>) -> Placement<'_> {
        self.topology.placement(partition, n)
    }

    /// The replicas that a read of the token asks, in a bucket with this N, in the order of the layout. There are fewer
    /// than N while the cluster has fewer members than N.
    pub fn replicas(&self, token: Token, n: impl Into<Replication>) -> &[NodeId] {
        self.placement(token, n).read_set()
    }

    /// The replicas of a token to which a hint can be delivered without being lost in a move. There may be none for a
    /// while.
    pub fn lasting_replicas(&self, token: Token, n: impl Into<Replication>) -> NodeList {
        let placement = self.placement(token, n);
        let replicas = placement.read_set().iter().copied();

        // In the phase `Filling`, d copies the partition from c, and may already be past this key. A hint that went
        // only to c would then be lost when c drops the partition. So only the replicas that are in both sets qualify.
        match placement.other_set() {
            Some(new_replicas) if placement.phase == Phase::Filling => {
                replicas.filter(|replica| new_replicas.contains(replica)).collect()
            }
            _ => replicas.collect(),
        }
    }

    /// The fallbacks of a token for a bucket with this N, best first. They are not replicas, before or after a move,
    /// and they are in regions in which the bucket has replicas.
    pub fn fallbacks(&self, token: Token, n: impl Into<Replication>) -> NodeList {
        let placement = self.placement(token, n);
        let shares_region_with_replica =
            |node| placement.read_set().iter().any(|replica| self.region(*replica) == self.region(node));

        let candidates = placement.preference_list().iter().copied();
        candidates.filter(|&node| !placement.takes_writes(node) && shares_region_with_replica(node)).collect()
    }

    /// Whether this node may be a replica of a key, before or after a move.
    pub fn may_hold(&self, bucket: &str, token: Token) -> bool {
        // The node may not know the bucket properties yet. So it assumes that the bucket was created with
        // `topology.n()`, the greatest N that a bucket can have.
        let n = self.replication(bucket, self.topology.n());
        self.placement(token, n).takes_writes(self.this)
    }

    /// The nodes that may hold keys of a partition, in buckets with an N of up to `n_max`: the replicas before and
    /// after a move.
    pub fn holders(&self, partition: PartitionId, n_max: impl Into<Replication>) -> NodeList {
        let placement = self.placement_of(partition, n_max);
        let read_set = placement.read_set();

        let mut holders = NodeList::from(read_set);
        if let Some(other_set) = placement.other_set() {
            holders.extend(other_set.iter().copied().filter(|node| !read_set.contains(node)));
        }
        holders
    }
}
