//! The redirection that a node sends when it refuses an operation that was planned for other replicas.
//!
//! A coordinator plans each operation with the topology that it knows, and sends that topology's epoch along. If the
//! receiver has other replicas for the partition, it does nothing and replies with its own list of them. The request
//! then continues with those replicas instead of failing (C15).

use rondo_ring::{Epoch, FirstN, NodeId, Phase, Replication, ReplicationFactor, Token, View};
use rondo_storage::Key;

/// The current replicas of a partition. A node sends them if it refuses an operation because the partition has moved,
/// or because the node does not know yet that the partition will move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovedReplicas {
    /// The epoch with which the refused operation was planned.
    pub refused: Epoch,
    /// The epoch in which the partition's replicas last changed. Operations that are planned with it are accepted.
    pub since: Epoch,
    /// How far the partition has moved.
    pub phase: Phase,
    /// The replicas that serve reads, in the order of the layout. Buckets with a smaller N use the first ones.
    pub read_set: Vec<ZonedNode>,
    /// While the partition moves, the second set of replicas that must acknowledge a write. Otherwise it is empty. It
    /// is in the order of the layout too.
    pub other_set: Vec<ZonedNode>,
    /// The bucket's N in this partition. `None` if the bucket's N has never been changed.
    pub n: Option<Replication>,
}

/// A node, and its zone for a receiver that does not know the node yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZonedNode {
    /// The id of the node.
    pub node: NodeId,
    /// The name of its zone, 1 to 255 bytes long.
    pub zone: String,
}

impl MovedReplicas {
    /// Returns the current replicas of the token's partition, for the sender of an operation that was planned with the
    /// epoch `refused`. The lists are for the highest possible N, so that they serve any bucket.
    pub fn new(view: &View, token: Token, refused: Epoch) -> Self {
        let highest_n = ReplicationFactor::new(ReplicationFactor::MAX).expect("the maximum is allowed");
        let placement = view.placement(token, highest_n);
        let zoned = |&node: &NodeId| ZonedNode { node, zone: view.zone(node).to_owned() };

        Self {
            refused,
            since: placement.since,
            phase: placement.phase,
            read_set: placement.read_set().iter().map(zoned).collect(),
            other_set: placement.other_replicas().iter().map(zoned).collect(),
            n: None,
        }
    }

    /// Like [`new`](Self::new), but also reports the bucket's N if it has been resized. `first` is its original N.
    pub fn of_key(view: &View, key: &Key, first: FirstN, refused: Epoch) -> Self {
        let resize = view.topology().resize_of(key.bucket(), first);
        let n = resize.map(|replication| view.placement(key.token(), replication).n);
        Self { n, ..Self::new(view, key.token(), refused) }
    }
}
