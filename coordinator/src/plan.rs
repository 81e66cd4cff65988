//! The replicas of a key in the order in which they are asked, and the quorum over them.
//!
//! While a partition moves, it has replicas that take its writes, but are not asked by reads. They lack older writes, or
//! give the partition up. So they never coordinate a write or judge a condition.

mod fallbacks;
mod leaders;

use std::sync::Arc;

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, Liveness, NodeId, Phase, Replication, ReplicationFactor, Responsiveness, Token, View};
use smallvec::SmallVec;

use crate::consistency_level::ConsistencyLevel;
use crate::fitness::liveness;
use crate::message::{MovedReplicas, ZonedNode};
use crate::quorum::Quorum;
use crate::sites::site_of_zone;
pub(crate) use fallbacks::{FOR_SILENCE_MAX, Fallbacks};
pub(crate) use leaders::Votes;

/// The maximum number of moves that a request follows. A partition changes hands in three steps.
const MOVES_MAX: u8 = 4;

/// A replica of the key, and its liveness when the request began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlannedReplica {
    pub(crate) node: NodeId,
    pub(crate) liveness: Liveness,
    /// The position in the preference list.
    pub(crate) rank: u8,
}

/// The votes that a request needs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// R votes of the replicas that reads ask.
    Read(ConsistencyLevel),
    /// A majority of these replicas, and one of those in the client's site. Four of six can miss two of three.
    ReadBothMajorities,
    /// W acknowledgements, while the partition moves of its old and of its new replicas.
    Write(ConsistencyLevel),
}

/// A request for a key, or for all keys in its partition, and how this node saw the cluster when the request began.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) view: Arc<View>,
    pub(crate) token: Token,
    pub(crate) n: Replication,
    pub(crate) purpose: Purpose,
    /// The node that the client has asked. A local quorum counts in its site (C19).
    pub(crate) entry: NodeId,
}

/// The replicas of a key, and the quorum over them. Created from one view, so a request never mixes two layouts. It changes
/// only if a replica reports newer replicas ([`follow`](Self::follow)).
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) this: NodeId,
    /// The epoch that last changed who serves the partition. Replicas that know other replicas refuse operations with it.
    pub(crate) epoch: Epoch,
    /// How far the partition has moved.
    pub(crate) phase: Phase,
    /// The replicas that reads ask: this node, then nodes believed to be up, suspect and down. Among equals, nodes of this
    /// node's zone come first, then those of its site. A local quorum puts other sites last. A node that has stalled lately comes
    /// after the others at its distance.
    pub(crate) read_set: SmallVec<PlannedReplica, 3>,
    /// The replicas that only take writes. Mostly none.
    pub(crate) write_only: SmallVec<PlannedReplica, 1>,
    pub(crate) quorum: Quorum,
    pub(crate) scope: Scope,
    /// The replicas that a replica has reported. They replace those of the view.
    reported: Option<Box<MovedReplicas>>,
    moves: u8,
}

impl Plan {
    pub(crate) fn new(view: &Arc<View>, token: Token, n: impl Into<Replication>, purpose: Purpose) -> Self {
        Self::for_client_of(view.this(), view, token, n.into(), purpose)
    }

    /// Plans a request whose client has asked the node `entry`.
    pub(crate) fn for_client_of(
        entry: NodeId,
        view: &Arc<View>,
        token: Token,
        n: Replication,
        purpose: Purpose,
    ) -> Self {
        let placement = view.placement(token, n);
        let sets = (placement.read_set(), placement.other_set().unwrap_or_default());
        let scope = Scope { view: view.clone(), token, n: placement.n, purpose, entry };
        Self::over(scope, (placement.since, placement.phase), sets, |node| view.zone(node))
    }

    fn as_reported(scope: Scope, moved: &MovedReplicas) -> Self {
        let scope = Scope { n: moved.n.unwrap_or(scope.n), ..scope };
        let first = |set: &[ZonedNode], n: ReplicationFactor| -> NodeList {
            set.iter().take(n.get().into()).map(|replica| replica.node).collect()
        };
        let (read_n, other_n) = scope.n.in_phase(moved.phase);
        let (read, other) = (first(&moved.read_set, read_n), first(&moved.other_set, other_n));
        let zoned = || moved.read_set.iter().chain(&moved.other_set);
        let zone = |node| zoned().find(|replica| replica.node == node).map_or("", |replica| &replica.zone);
        Self {
            reported: Some(Box::new(moved.clone())),
            ..Self::over(scope, (moved.since, moved.phase), (&read, &other), zone)
        }
    }

    fn over<'a>(
        scope: Scope,
        (epoch, phase): (Epoch, Phase),
        (read, other): (&[NodeId], &[NodeId]),
        zone_of: impl Fn(NodeId) -> &'a str,
    ) -> Self {
        let (view, none): (&View, &[NodeId]) = (&scope.view, &[]);
        let (this, own_zone) = (view.this(), view.zone(view.this()));
        let (level, other) = match scope.purpose {
            Purpose::Read(level) => (level, none),
            Purpose::ReadBothMajorities => (ConsistencyLevel::LocalQuorum, none),
            Purpose::Write(level) => (level, other),
        };
        let (site_of, site) = (|node| site_of_zone(zone_of(node)), site_of_zone(view.zone(scope.entry)));
        let is_local = level == ConsistencyLevel::LocalQuorum;
        // A node that has just joined or left may be in any site.
        let level = if is_local && site.is_empty() { ConsistencyLevel::EachQuorum } else { level };
        let (read_n, other_n) = scope.n.in_phase(phase);
        let mut quorum = Quorum::new(read_n, level, read, site_of, site);
        if !other.is_empty() {
            quorum.add_set(other_n, level, other, site_of, site);
        } else if matches!(scope.purpose, Purpose::ReadBothMajorities) {
            quorum.add_set(read_n, ConsistencyLevel::Quorum, read, site_of, site);
        }
        let replica = |(place, &node): (usize, &NodeId)| PlannedReplica {
            node,
            liveness: liveness(view, node),
            rank: place as u8,
        };
        let own_site = if scope.entry == this { site } else { site_of_zone(own_zone) };
        let order = |replica: &PlannedReplica| {
            let zone = zone_of(replica.node);
            let is_far = zone != own_zone && site_of_zone(zone) != own_site;
            let is_lagging = view.responsiveness(replica.node) != Responsiveness::Prompt;
            let remoteness = (is_far, view.distance(replica.node), is_lagging, zone != own_zone);
            (is_local && !quorum.counts(replica.node), replica.liveness, view.is_stalled(replica.node), remoteness)
        };
        let (mut read_set, mut others) = (SmallVec::<PlannedReplica, 3>::new(), SmallVec::<_, 3>::new());
        for replica in read.iter().enumerate().map(replica) {
            if replica.node == this { read_set.push(replica) } else { others.push((order(&replica), replica)) }
        }
        // The sort is stable: equal replicas stay in the table's order, so nodes of one zone forward to the same replica.
        others.sort_by_key(|(order, _)| *order);
        others.into_iter().for_each(|(_, replica)| read_set.push(replica));
        let write_only = other.iter().enumerate().filter(|(_, node)| !read.contains(node)).map(replica).collect();
        Self { this, epoch, phase, read_set, write_only, quorum, scope, reported: None, moves: 0 }
    }

    /// Returns a plan for the same replicas without any votes.
    pub(crate) fn anew(&self, purpose: Purpose) -> Self {
        let Scope { view, token, n, entry, .. } = &self.scope;
        let plan = match &self.reported {
            None => Self::for_client_of(*entry, view, *token, *n, purpose),
            Some(moved) => Self::as_reported(Scope { purpose, ..self.scope.clone() }, moved),
        };
        Self { moves: self.moves, ..plan }
    }

    /// Returns the replicas for another node that has planned with different ones.
    pub(crate) fn replicas(&self) -> MovedReplicas {
        match &self.reported {
            None => MovedReplicas {
                n: Some(self.scope.n),
                ..MovedReplicas::new(&self.scope.view, self.scope.token, self.epoch)
            },
            Some(moved) => MovedReplicas::clone(moved),
        }
    }

    /// Handles the refusal of an operation. If it reports newer replicas than this plan has, the plan continues with those:
    /// the votes of replicas that stay remain valid.
    ///
    /// Returns true if the operation can be repeated, because it was planned for older replicas than this plan has now.
    pub(crate) fn follow(&mut self, moved: &MovedReplicas) -> bool {
        if moved.since > self.epoch && self.moves < MOVES_MAX {
            let mut plan = Self::as_reported(self.scope.clone(), moved);
            plan.quorum.take_over(&self.quorum);
            if moved.phase == Phase::Filling {
                // A receiver begins with nothing, so it may have removed what it acknowledged in an earlier move.
                plan.write_only.iter().for_each(|receiver| plan.quorum.reopen(receiver.node));
            }
            *self = Self { moves: self.moves + 1, ..plan };
        }
        moved.refused < self.epoch
    }

    /// Returns true if reads ask this node for the key. Only such a replica coordinates writes and judges conditions.
    pub(crate) fn owns(&self) -> bool {
        self.reads_from(self.this)
    }

    pub(crate) fn reads_from(&self, node: NodeId) -> bool {
        self.read_set.iter().any(|replica| replica.node == node)
    }

    /// Returns the replicas that take the write: those that reads ask, then the others.
    pub(crate) fn write_set(&self) -> impl Iterator<Item = &PlannedReplica> {
        self.read_set.iter().chain(&self.write_only)
    }

    pub(crate) fn takes_writes(&self, node: NodeId) -> bool {
        self.write_set().any(|replica| replica.node == node)
    }

    /// Returns the other replicas that may coordinate a write, without those that are down.
    pub(crate) fn reachable_in_read_set(&self) -> NodeList {
        self.read_set.iter().filter(|replica| self.is_reachable(replica)).map(|replica| replica.node).collect()
    }

    /// Returns the other replicas that a write is sent to. A replica that is down gets a hint instead.
    pub(crate) fn reachable_in_write_set(&self) -> NodeList {
        self.write_set().filter(|replica| self.is_reachable(replica)).map(|replica| replica.node).collect()
    }

    /// Returns the replicas that take writes, but are down.
    pub(crate) fn down_in_write_set(&self) -> NodeList {
        self.write_set().filter(|replica| replica.liveness == Liveness::Down).map(|replica| replica.node).collect()
    }

    fn is_reachable(&self, replica: &PlannedReplica) -> bool {
        replica.node != self.this && replica.liveness != Liveness::Down
    }
}

#[cfg(test)]
mod tests {
    use rondo_ring::topology::Role;
    use rondo_ring::{PartitionCount, Topology, TopologyMember};

    use super::*;

    #[test]
    fn a_read_asks_the_own_zone_first_unless_that_replica_is_suspect() {
        let member = |id: u128| {
            let (name, zone) = (id.to_string(), (id % 3).to_string());
            TopologyMember { id: NodeId(id), name, zone, weight: 1, role: Role::Normal }
        };
        let n = ReplicationFactor::new(3).unwrap();
        let topology = Topology::bootstrap((0..6).map(member).collect(), PartitionCount::new(16).unwrap(), n);
        let topology = crate::at_highest_version(topology.unwrap());
        // Nodes 0 and 3 are in one zone.
        let first_asked = |of_neighbour: Liveness, token: u64| {
            let liveness = |node| if node == NodeId(3) { of_neighbour } else { Liveness::Up };
            let view = Arc::new(View::new(NodeId(0), topology.clone(), liveness));
            Plan::new(&view, Token(token << 60), n, Purpose::Read(ConsistencyLevel::Quorum)).read_set[0].node.0
        };
        let asked = |liveness| (0..16).map(|token| first_asked(liveness, token)).collect::<Vec<_>>();
        assert!(asked(Liveness::Up).iter().all(|node| [0, 3].contains(node)) && asked(Liveness::Up).contains(&3));
        assert!(!asked(Liveness::Suspect).contains(&3));
    }
}
