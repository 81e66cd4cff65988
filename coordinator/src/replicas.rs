//! The replicas that a replica names when it refuses an operation.

use rondo_ring::{Epoch, FirstN, NodeId, Phase, Replication, ReplicationFactor, Token, View};
use rondo_storage::Key;

/// The present replicas of a partition. A replica sends them if it refuses an operation because the partition has changed
/// hands, or because it does not know yet that it will.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovedReplicas {
    /// The epoch with which the refused operation was planned.
    pub refused: Epoch,
    /// The epoch that last changed who serves the partition. Operations that are planned with it are accepted.
    pub since: Epoch,
    /// How far the partition has moved.
    pub phase: Phase,
    /// The replicas that reads ask, in the order of the table. Buckets with a smaller N use the first ones.
    pub read_set: Vec<ZonedNode>,
    /// The replicas whose acknowledgements a write needs as well, in the order of the table. Empty unless the partition
    /// moves.
    pub other_set: Vec<ZonedNode>,
    /// The N of the bucket in this partition. `None` if it still has the N with which it began.
    pub n: Option<Replication>,
}

/// A node, and its zone for a receiver that does not know the node yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZonedNode {
    /// The id of the node.
    pub node: NodeId,
    /// Failure domain, 1 to 255 bytes.
    pub zone: String,
}

impl MovedReplicas {
    /// Returns the present replicas of the token's partition, for the sender of an operation that was planned with the
    /// epoch `refused`. The list serves buckets of every N.
    pub fn new(view: &View, token: Token, refused: Epoch) -> Self {
        let n = ReplicationFactor::new(ReplicationFactor::MAX).expect("the maximum is allowed");
        let placement = view.placement(token, n);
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

    /// Like [`new`](Self::new), for a key whose bucket began with `first`, and may have been resized.
    pub fn of_key(view: &View, key: &Key, first: FirstN, refused: Epoch) -> Self {
        let n = view.topology().resize_of(key.bucket(), first).map(|n| view.placement(key.token(), n).n);
        Self { n, ..Self::new(view, key.token(), refused) }
    }
}
