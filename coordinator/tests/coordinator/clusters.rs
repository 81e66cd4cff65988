//! Topologies and views for the tests. They have the highest cluster version, as the clusters of users do. A test of an earlier
//! version says so with [`at_version`].

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;

use rondo_ring::{
    ClusterVersion, Layout, Liveness, NodeId, PartitionCount, ReplicationFactor, Topology, TopologyMember, View,
};

/// The first topology of a cluster with these members.
pub(crate) fn bootstrapped(members: Vec<TopologyMember>, partitions: PartitionCount, n: ReplicationFactor) -> Topology {
    with_version(Topology::bootstrap(members, partitions, n).unwrap(), ClusterVersion::HIGHEST)
}

/// The view of a node in a cluster whose members never change.
pub(crate) fn view_of(this: NodeId, layout: Arc<Layout>, liveness: impl Fn(NodeId) -> Liveness) -> Arc<View> {
    at_version(&View::of_layout(this, layout, liveness), ClusterVersion::HIGHEST)
}

/// The same view in a cluster that is held at this version.
pub(crate) fn at_version(view: &View, version: ClusterVersion) -> Arc<View> {
    let topology = with_version(Topology::clone(view.topology()), version);
    Arc::new(View::new(view.this(), Arc::new(topology), |node| view.liveness(node)))
}

fn with_version(mut topology: Topology, version: ClusterVersion) -> Topology {
    topology.set_cluster_version(version);
    topology
}
