//! Tells a node that is silent, or far slower than the others, from one that is as slow as all of them.
//!
//! The *pace* of some nodes is the time in which they answer, or sync their disks, at present. The driver measures it. A time limit
//! is at least a multiple of the pace of the *other* nodes, so it does not change while they are quick. Without that, slow disks or
//! a shortage of CPU would make the replicas take the lead from each other, and judge conditions side by side.

use std::time::Duration;

use rondo_ring::{NodeId, ReplicationFactor, View};
use rondo_simulation::mutant;
use rondo_storage::Key;

use crate::fitness::Fitness;

/// A slower pace is a fault. It must not stretch the time limits without end.
pub(crate) const PACE_MAX: Duration = Duration::from_secs(1);

/// How often a request that has waited for the failover delay checks whether its node has stalled.
pub const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// What a node waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// One answer or sync of another node.
    Step,
    /// The promises of a majority.
    Election,
    /// The answer of a leader or judge, which may need an election first.
    Request,
}

impl Awaited {
    /// How long that may take at this pace. A step may have to wait for the one before it, and equal disks vary.
    pub fn limit(self, pace: Duration) -> Duration {
        let paces = match self {
            _ if mutant("takes slow for silent") => 0,
            Self::Step => 6,
            Self::Election => 12,
            Self::Request => 16,
        };
        paces * pace.min(PACE_MAX)
    }
}

/// What a request uses to compare a late node with the other replicas.
#[derive(Clone, Copy)]
pub struct Measure<'a> {
    /// The newest view of this node.
    pub view: &'a View,
    /// See [`Replicas::probe_replicas`](crate::Replicas::probe_replicas).
    pub probe: &'a dyn Fn(&Key, NodeId, &[NodeId]),
    /// See [`Replicas::pace_of`](crate::Replicas::pace_of).
    pub pace_of: &'a dyn Fn(NodeId) -> Duration,
}

/// The pace of the slowest member that any majority of N replicas may have to wait for (C22).
///
/// A majority can do without some of its replicas. Members that cannot vote use up that allowance first.
pub fn of_majorities(view: &View, n: ReplicationFactor, pace_of: impl Fn(NodeId) -> Duration) -> Duration {
    let members = view.topology().members();
    let voters = members.iter().filter(|member| Fitness::of(member.id, view).can_vote());
    let mut paces = Vec::from_iter(voters.map(|member| pace_of(member.id)));
    paces.sort_unstable();

    let replicas = members.len().min(n.get().into());
    let spare = (replicas.saturating_sub(1) / 2).saturating_sub(members.len() - paces.len());
    paces.into_iter().nth_back(spare).unwrap_or_default()
}
