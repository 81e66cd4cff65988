//! The plan of one request: the replicas of its key in the order in which they are asked, and the quorum over them.
//!
//! Each read and write makes a [`Plan`] when it starts, from this node's view of the cluster. The plan also holds the
//! votes that have arrived. If a replica reports that the partition has moved, the plan switches to the new replicas.
//!
//! The *read set* is the replicas that serve reads. Normally it is all there is. While a partition moves, it also has
//! *write-only* replicas, which never coordinate a write or evaluate a condition. The *write set* is both kinds
//! together. For example, a partition moves from A, B, C to A, B, D:
//!
//! ```text
//! phase     read set   write-only   a write needs W of
//! Old       A B C      -            A B C
//! Filling   A B C      D            A B C, and of A B D     D copies the data
//! Filled    A B D      C            A B D, and of A B C     C is about to drop it
//! New       A B D      -            A B D
//! ```
//!
//! A bucket's N can change with a move, so a `Replication` has one N for the old replicas and one for the new ones. A
//! *site* is a region, or a zone if there are no regions.

mod fallbacks;
mod leaders;

use std::sync::Arc;
use std::time::Duration;

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, Liveness, NodeId, Phase, Replication, ReplicationFactor, Responsiveness, Token, View};
use smallvec::SmallVec;

use crate::consistency_level::ConsistencyLevel;
use crate::fitness::liveness;
use crate::message::{MovedReplicas, ZonedNode};
use crate::quorum::Quorum;
use crate::sites::site_of_zone;
pub(crate) use fallbacks::{FALLBACKS_FOR_SILENCE_MAX, Fallbacks};
pub(crate) use leaders::VotesToLead;

/// The maximum number of moves that a request follows. Moving a partition takes three steps.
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
pub(crate) enum QuorumPurpose {
    /// R votes from the read set.
    Read(ConsistencyLevel),
    /// A majority of the read set, and also a majority of its replicas in the client's site. The first alone can miss a
    /// `local-quorum` write: if two of the three replicas in one site have it, the other four of six are a majority
    /// without it.
    ReadBothMajorities,
    /// W acknowledgements. While the partition moves, W of its old replicas and W of its new ones.
    Write(ConsistencyLevel),
}

/// A request for a key, or for all keys in its partition, and how this node saw the cluster when the request began.
#[derive(Clone, Debug)]
pub(crate) struct RequestScope {
    pub(crate) view: Arc<View>,
    pub(crate) token: Token,
    pub(crate) n: Replication,
    pub(crate) purpose: QuorumPurpose,
    /// The node that the client has asked. A local quorum counts in its site (C19).
    pub(crate) entry: NodeId,
}

/// The replicas of a key, and the quorum over them. A plan is created from one view, so a request never mixes two
/// layouts. Its replicas change only if a replica reports newer ones ([`follow`](Self::follow)).
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) this: NodeId,
    /// The epoch in which the partition's replicas last changed. It is sent with each operation, so that a node that
    /// knows of other replicas can refuse.
    pub(crate) epoch: Epoch,
    /// How far the partition has moved.
    pub(crate) phase: Phase,
    /// The replicas that serve reads. This node comes first if it is one, and the others follow in their [`AskOrder`].
    pub(crate) read_set: SmallVec<PlannedReplica, 3>,
    /// The replicas that only take writes. Empty unless the partition is moving.
    pub(crate) write_only: SmallVec<PlannedReplica, 1>,
    pub(crate) quorum: Quorum,
    pub(crate) scope: RequestScope,
    /// Set once a replica has refused an operation and reported newer replicas than this node's view has. The plan then
    /// uses those.
    reported: Option<Box<MovedReplicas>>,
    /// How many moves the request has followed.
    moves: u8,
}

/// The replicas of a partition, according to this node's view or to another replica's report.
#[derive(Clone, Copy)]
struct ReplicaSets<'a> {
    epoch: Epoch,
    phase: Phase,
    /// The replicas that serve reads.
    read: &'a [NodeId],
    /// The other side of a move: the new replicas while `Filling`, the old ones while `Filled`, and otherwise empty. It
    /// can overlap `read`.
    other: &'a [NodeId],
}

/// The sort key that decides which of the other replicas is asked first. Earlier fields take precedence, and `false`
/// comes before `true`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AskOrder {
    is_outside_local_quorum: bool,
    /// Up, then suspect, then down.
    liveness: Liveness,
    /// Whether the node fails to respond while others do.
    is_stalled: bool,
    is_in_other_site: bool,
    /// The round-trip time to a distant node. Zero for all others.
    distance: Duration,
    /// Whether the node has stalled within the last seconds.
    is_lagging: bool,
    is_in_other_zone: bool,
}

impl PlannedReplica {
    fn new(node: NodeId, rank: usize, view: &View) -> Self {
        Self { node, liveness: liveness(view, node), rank: rank as u8 }
    }
}

impl QuorumPurpose {
    fn level(self) -> ConsistencyLevel {
        match self {
            Self::Read(level) | Self::Write(level) => level,
            Self::ReadBothMajorities => ConsistencyLevel::LocalQuorum,
        }
    }
}

impl Plan {
    /// Plans a request whose client has asked this node.
    pub(crate) fn new(view: &Arc<View>, token: Token, n: impl Into<Replication>, purpose: QuorumPurpose) -> Self {
        Self::for_client_of(view.this(), view, token, n.into(), purpose)
    }

    /// Plans a request whose client has asked the node `entry`.
    pub(crate) fn for_client_of(
        entry: NodeId,
        view: &Arc<View>,
        token: Token,
        n: Replication,
        purpose: QuorumPurpose,
    ) -> Self {
        let placement = view.placement(token, n);
        let sets = ReplicaSets {
            epoch: placement.since,
            phase: placement.phase,
            read: placement.read_set(),
            other: placement.other_set().unwrap_or_default(),
        };

        let scope = RequestScope { view: view.clone(), token, n: placement.n, purpose, entry };
        Self::with_replicas(scope, sets, |node| view.zone(node))
    }

    /// Plans a request for the replicas that another replica has reported, which the view may not know yet.
    fn as_reported(scope: RequestScope, moved: &MovedReplicas) -> Self {
        let scope = RequestScope { n: moved.n.unwrap_or(scope.n), ..scope };
        // A report describes the partition for all buckets. A bucket with a smaller N uses the first replicas of each
        // set.
        let (read_n, other_n) = scope.n.in_phase(moved.phase);
        let read = first_nodes(&moved.read_set, read_n);
        let other = first_nodes(&moved.other_set, other_n);
        let sets = ReplicaSets { epoch: moved.since, phase: moved.phase, read: &read, other: &other };

        let plan = Self::with_replicas(scope, sets, |node| reported_zone(moved, node));
        Self { reported: Some(Box::new(moved.clone())), ..plan }
    }

    fn with_replicas<'a>(scope: RequestScope, mut sets: ReplicaSets<'_>, zone_of: impl Fn(NodeId) -> &'a str) -> Self {
        let view: &View = &scope.view;
        let this = view.this();

        // Only a write involves the second set of replicas.
        if !matches!(scope.purpose, QuorumPurpose::Write(_)) {
            sets.other = &[];
        }
        let client_site = site_of_zone(view.zone(scope.entry));
        let quorum = quorum_for(&scope, sets, |node| site_of_zone(zone_of(node)), client_site);

        let own_zone = view.zone(this);
        let own_site = if scope.entry == this { client_site } else { site_of_zone(own_zone) };
        let is_local_quorum = scope.purpose.level() == ConsistencyLevel::LocalQuorum;

        let mut read_set = SmallVec::<PlannedReplica, 3>::new();
        let mut peers = SmallVec::<(AskOrder, PlannedReplica), 3>::new();
        for (rank, &node) in sets.read.iter().enumerate() {
            let replica = PlannedReplica::new(node, rank, view);
            if node == this {
                read_set.push(replica);
                continue;
            }

            let zone = zone_of(node);
            let is_in_other_zone = zone != own_zone;
            let order = AskOrder {
                is_outside_local_quorum: is_local_quorum && !quorum.counts(node),
                liveness: replica.liveness,
                is_stalled: view.is_stalled(node),
                is_in_other_site: is_in_other_zone && site_of_zone(zone) != own_site,
                distance: view.distance(node),
                is_lagging: view.responsiveness(node) != Responsiveness::Prompt,
                is_in_other_zone,
            };
            peers.push((order, replica));
        }

        // The sort is stable. Equal replicas stay in the order of the preference list, so the nodes of one zone forward
        // to the same replica.
        peers.sort_by_key(|(order, _)| *order);
        for (_, replica) in peers {
            read_set.push(replica);
        }

        let mut write_only = SmallVec::new();
        for (rank, &node) in sets.other.iter().enumerate() {
            if !sets.read.contains(&node) {
                write_only.push(PlannedReplica::new(node, rank, view));
            }
        }

        let ReplicaSets { epoch, phase, .. } = sets;
        Self { this, epoch, phase, read_set, write_only, quorum, scope, reported: None, moves: 0 }
    }

    /// Returns a plan for the same replicas without any votes.
    pub(crate) fn with_fresh_votes(&self, purpose: QuorumPurpose) -> Self {
        let RequestScope { view, token, n, entry, .. } = &self.scope;
        let plan = match &self.reported {
            None => Self::for_client_of(*entry, view, *token, *n, purpose),
            Some(moved) => Self::as_reported(RequestScope { purpose, ..self.scope.clone() }, moved),
        };
        Self { moves: self.moves, ..plan }
    }

    /// Returns this plan's replicas, as a report for another node that has planned with different ones.
    pub(crate) fn replicas(&self) -> MovedReplicas {
        if let Some(moved) = &self.reported {
            return MovedReplicas::clone(moved);
        }

        let from_view = MovedReplicas::new(&self.scope.view, self.scope.token, self.epoch);
        MovedReplicas { n: Some(self.scope.n), ..from_view }
    }

    /// Handles the refusal of an operation. If the refusal reports newer replicas than this plan has, the plan switches
    /// to those. The votes of replicas that stay remain valid.
    ///
    /// Returns true if the operation is worth repeating, because it was planned for older replicas than this plan now
    /// has.
    pub(crate) fn follow(&mut self, moved: &MovedReplicas) -> bool {
        // `since` is the epoch in which the reported replicas last changed.
        if moved.since > self.epoch && self.moves < MOVES_MAX {
            let mut plan = Self::as_reported(self.scope.clone(), moved);
            plan.quorum.take_over(&self.quorum);

            // One vote may not be valid. A replica can acknowledge the write, lose the partition in one move, remove
            // its rows, and receive the partition again in the next move. So `reopen` discards the votes of the
            // receiving nodes, and they are asked again.
            if moved.phase == Phase::Filling {
                for receiver in &plan.write_only {
                    plan.quorum.reopen(receiver.node);
                }
            }

            *self = Self { moves: self.moves + 1, ..plan };
        }

        // `refused` is the epoch with which the refused operation was planned.
        moved.refused < self.epoch
    }

    /// Returns true if this node is in the read set. Only such a replica coordinates writes and evaluates conditions.
    pub(crate) fn owns(&self) -> bool {
        self.reads_from(self.this)
    }

    pub(crate) fn reads_from(&self, node: NodeId) -> bool {
        self.read_set.iter().any(|replica| replica.node == node)
    }

    /// Returns the replicas that take writes: the read set, then the write-only replicas.
    pub(crate) fn write_set(&self) -> impl Iterator<Item = &PlannedReplica> {
        self.read_set.iter().chain(&self.write_only)
    }

    pub(crate) fn write_set_nodes(&self) -> NodeList {
        self.write_set().map(|replica| replica.node).collect()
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

/// Creates the tally of the votes that a request needs from these replicas.
fn quorum_for<'a>(
    scope: &RequestScope,
    sets: ReplicaSets<'_>,
    site_of: impl Fn(NodeId) -> &'a str + Copy,
    client_site: &str,
) -> Quorum {
    // The client's site is unknown (empty) if the node that it asked has just joined or left. It may be any site, so
    // each site must have a majority.
    let mut level = scope.purpose.level();
    if level == ConsistencyLevel::LocalQuorum && client_site.is_empty() {
        level = ConsistencyLevel::EachQuorum;
    }

    let (read_n, other_n) = scope.n.in_phase(sets.phase);
    // The tally is satisfied only if each of its sets has enough votes.
    let mut quorum = Quorum::new(read_n, level, sets.read, site_of, client_site);
    if !sets.other.is_empty() {
        quorum.add_set(other_n, level, sets.other, site_of, client_site);
    } else if matches!(scope.purpose, QuorumPurpose::ReadBothMajorities) {
        quorum.add_set(read_n, ConsistencyLevel::Quorum, sets.read, site_of, client_site);
    }
    quorum
}

/// Returns the nodes of the first `n` replicas in a reported set.
fn first_nodes(set: &[ZonedNode], n: ReplicationFactor) -> NodeList {
    set.iter().take(n.get().into()).map(|replica| replica.node).collect()
}

/// Returns the zone of a reported replica, or an empty string for any other node.
fn reported_zone(moved: &MovedReplicas, node: NodeId) -> &str {
    let mut replicas = moved.read_set.iter().chain(&moved.other_set);
    match replicas.find(|replica| replica.node == node) {
        Some(replica) => &replica.zone,
        None => "",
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
            Plan::new(&view, Token(token << 60), n, QuorumPurpose::Read(ConsistencyLevel::Quorum)).read_set[0].node.0
        };
        let asked = |liveness| (0..16).map(|token| first_asked(liveness, token)).collect::<Vec<_>>();
        assert!(asked(Liveness::Up).iter().all(|node| [0, 3].contains(node)) && asked(Liveness::Up).contains(&3));
        assert!(!asked(Liveness::Suspect).contains(&3));
    }
}
