//! Stretches timeouts when all nodes are slow, so that only a node that is far slower than the others is bypassed.
//!
//! The *pace* of a set of nodes is the time that they currently take to respond or to sync their disks. The server
//! measures it. A request waits for a node for at least a multiple of the pace of the *other* nodes, so timeouts do not
//! change while those nodes are quick.
//!
//! With fixed timeouts, slow disks or a shortage of CPU would make every node look faulty. Replicas would keep taking the
//! leadership of registers from each other, and several would evaluate conditions on one key at the same time.

use std::time::Duration;

use rondo_ring::{NodeId, ReplicationFactor, View};
use rondo_simulation::mutant;
use rondo_storage::Key;

use crate::fitness::VoterFitness;

/// The slowest pace that stretches timeouts. Anything slower is a fault, and must not stretch them without limit.
pub(crate) const PACE_MAX: Duration = Duration::from_secs(1);

/// How often a request checks whether the node that it waits for has *stalled*, which means that it does not respond
/// while others do. The checks begin after the failover delay, the time that a request allows such a node.
pub const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// What a node waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AwaitedReply {
    /// One response or disk sync of another node.
    Step,
    /// The promises of a majority, which a replica needs to become the leader.
    Election,
    /// The response of a leader or of the replica that evaluates a condition, which may need an election first.
    Request,
}

impl AwaitedReply {
    /// Returns the shortest timeout at this pace. For example, at a pace of 50 ms a `Step` gets at least 300 ms.
    pub fn limit(self, pace: Duration) -> Duration {
        if mutant("takes slow for silent") {
            return Duration::ZERO;
        }

        // Even one step is allowed several times the pace: it may queue behind another step, and equal disks vary.
        let multiple = match self {
            Self::Step => 6,
            Self::Election => 12,
            Self::Request => 16,
        };
        multiple * pace.min(PACE_MAX)
    }
}

/// The measurements with which a request compares a late node with the other replicas. The server supplies them.
#[derive(Clone, Copy)]
pub struct ReplicaTimings<'a> {
    /// The newest view of this node.
    pub view: &'a View,
    /// Takes a key, the late node and the other replicas. Checks whether the late node still responds, and measures the
    /// pace of the others and of this node, unless that was done recently.
    pub probe: &'a dyn Fn(&Key, NodeId, &[NodeId]),
    /// Returns the pace of a peer, or this node's own pace if this node is slower.
    pub pace_of: &'a dyn Fn(NodeId) -> Duration,
}

/// Returns the pace of the slowest member that a majority of N replicas may have to wait for (C22).
///
/// For example, with N=3 a majority can do without one replica, so the second slowest member sets the pace. If a member
/// is down, a majority may need all the other replicas, so the slowest member sets it.
pub fn of_majorities(view: &View, n: ReplicationFactor, pace_of: impl Fn(NodeId) -> Duration) -> Duration {
    let members = view.topology().members();
    let able_members = members.iter().filter(|member| VoterFitness::of(member.id, view).can_vote());
    let mut paces = Vec::from_iter(able_members.map(|member| pace_of(member.id)));
    paces.sort_unstable();

    // A majority can do without a minority of its replicas. Members that cannot vote use up that allowance first.
    let replicas = members.len().min(n.get().into());
    let minority = replicas.saturating_sub(1) / 2;
    let unable_members = members.len() - paces.len();
    let slowest_to_skip = minority.saturating_sub(unable_members);

    paces.into_iter().nth_back(slowest_to_skip).unwrap_or_default()
}
