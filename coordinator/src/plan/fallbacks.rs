//! Chooses the fallbacks of one read or write with a sloppy quorum, and records which replica each of them replaces.
//!
//! All nodes ask the fallbacks in the order of the preference list, which has nodes of other zones first. Suspect nodes
//! are asked last. Each fallback replaces one replica. A replica is never a fallback, because a node may count only
//! once towards the quorum.
//!
//! A replica gets a fallback from its own region while there is one. A replica whose vote does not count, because it is
//! outside a local quorum, gets none. Otherwise a region that is cut off would use up the other region's fallbacks.

use std::sync::Arc;

use rondo_ring::view::NodeList;
use rondo_ring::{Liveness, NodeId, Replication, Token, Topology, View};

use crate::bucket::QuorumKind;
use crate::quorum::Quorum;

/// A request asks no further fallbacks for silent replicas once it has asked this many. If all nodes are slow, more
/// requests would only add to their load.
pub(crate) const FALLBACKS_FOR_SILENCE_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
pub(crate) struct Fallbacks {
    /// Fallbacks that were not asked yet, the best last.
    available: Vec<NodeId>,
    /// Fallbacks that were asked, each with the replica that it replaces.
    asked: Vec<(NodeId, NodeId)>,
    /// Used to look up the regions of nodes. `None` in a strict quorum.
    topology: Option<Arc<Topology>>,
}

impl Fallbacks {
    /// Selects the fallbacks that are not down. This node can be one of them. A strict quorum has none.
    pub(crate) fn new(view: &View, token: Token, n: impl Into<Replication>, kind: QuorumKind) -> Self {
        if kind == QuorumKind::Strict {
            return Self::default();
        }

        let mut available: Vec<NodeId> =
            view.fallbacks(token, n).into_iter().filter(|node| view.liveness(*node) != Liveness::Down).collect();

        // The sort is stable: the preference list decides among equals.
        available.sort_by_key(|&node| view.liveness(node));
        available.reverse();

        Self { available, asked: Vec::new(), topology: Some(view.topology().clone()) }
    }

    /// Returns the fallbacks that were not asked yet, the best last.
    pub(crate) fn available(&self) -> &[NodeId] {
        &self.available
    }

    /// Returns the same fallbacks in the order in which they are asked.
    pub(crate) fn best_first(&self) -> impl Iterator<Item = NodeId> {
        self.available.iter().rev().copied()
    }

    /// Removes nodes that this request must not ask.
    pub(crate) fn exclude(&mut self, nodes: &[NodeId]) {
        self.available.retain(|node| !nodes.contains(node));
    }

    /// Assigns the next fallback to a replica. Returns `None` if none is left, or if the replica's vote does not count
    /// in `quorum`.
    pub(crate) fn assign(&mut self, replica: NodeId, quorum: &mut Quorum) -> Option<NodeId> {
        let topology = self.topology.as_ref()?;
        if !quorum.counts(replica) {
            return None;
        }

        let in_same_region = self.available.iter().rposition(|&node| topology.region(node) == topology.region(replica));
        let fallback = match in_same_region {
            Some(index) => self.available.remove(index),
            None => self.available.pop()?,
        };

        self.assign_to(fallback, replica, quorum);
        Some(fallback)
    }

    /// Assigns one more fallback to each of these silent replicas, starting with those that have the fewest. Returns
    /// the new `(fallback, replica)` pairs.
    pub(crate) fn pass_over(&mut self, mut replicas: NodeList, quorum: &mut Quorum) -> Vec<(NodeId, NodeId)> {
        replicas.retain(|replica| quorum.counts(*replica));
        replicas.sort_by_key(|replica| self.asked.iter().filter(|(_, replaced)| replaced == replica).count());
        replicas.truncate(FALLBACKS_FOR_SILENCE_MAX.saturating_sub(self.asked.len()));

        let mut assigned = Vec::new();
        for replica in replicas {
            let Some(fallback) = self.assign(replica, quorum) else { break };
            assigned.push((fallback, replica));
        }
        assigned
    }

    /// Assigns this fallback to a replica, and lets it cast that replica's vote in `quorum`.
    pub(crate) fn assign_to(&mut self, fallback: NodeId, replica: NodeId, quorum: &mut Quorum) {
        self.asked.push((fallback, replica));
        quorum.add_fallback(replica, fallback);
    }

    /// Returns the replica that the fallback replaces.
    pub(crate) fn replaced_replica(&self, node: NodeId) -> Option<NodeId> {
        self.asked.iter().find(|(fallback, _)| *fallback == node).map(|&(_, replica)| replica)
    }

    /// Returns the fallbacks that were asked, each with the replica that it replaces.
    pub(crate) fn asked(&self) -> &[(NodeId, NodeId)] {
        &self.asked
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consistency_level::ConsistencyLevel;
    use crate::plan::{Plan, QuorumPurpose};
    use crate::quorum::Decision;
    use rondo_ring::ReplicationFactor;
    use rondo_ring::{Layout, Member, PartitionCount};

    /// Seven nodes in three zones.
    fn view(liveness: impl Fn(NodeId) -> Liveness) -> Arc<View> {
        let zone = |id: u128| ["a", "b", "c"][id as usize % 3].to_owned();
        let members = (1..=7).map(|id| Member { id: NodeId(id), zone: zone(id), weight: 1 }).collect();
        let n = ReplicationFactor::new(3).unwrap();
        let layout = Layout::bootstrap(members, PartitionCount::new(8).unwrap(), n).unwrap();
        Arc::new(View::new(NodeId(1), crate::at_highest_version(Topology::fixed(layout.into())), liveness))
    }

    fn n() -> ReplicationFactor {
        ReplicationFactor::new(3).unwrap()
    }

    #[test]
    fn they_come_in_the_order_of_the_preference_list_and_suspects_last() {
        let up = view(|_| Liveness::Up);
        let token = Token(0);
        let order = up.fallbacks(token, n()).to_vec();
        let taken = |view: &View| {
            let mut left = Fallbacks::new(view, token, n(), QuorumKind::Sloppy).available().to_vec();
            left.reverse();
            left
        };
        assert_eq!((order.len(), taken(&up)), (4, order.clone()));
        let second = order.iter().copied().find(|&node| node != NodeId(1) && node != order[0]).unwrap();
        let first = order[0];
        let believed = view(|node| match node {
            node if node == first => Liveness::Suspect,
            node if node == second => Liveness::Down,
            _ => Liveness::Up,
        });
        let rest = order.iter().copied().filter(|&node| node != second && (node != first || first == NodeId(1)));
        let mut expected: Vec<_> = rest.collect();
        if first != NodeId(1) {
            expected.push(first);
        }
        assert_eq!(taken(&believed), expected);
        assert!(Fallbacks::new(&up, token, n(), QuorumKind::Strict).available().is_empty());
    }

    /// A fallback counts once, and its replica adds no second vote when it comes back.
    #[test]
    fn a_stand_in_counts_for_one_replica() {
        let view = view(|_| Liveness::Up);
        let mut plan = Plan::new(&view, Token(0), n(), QuorumPurpose::Write(ConsistencyLevel::Count(2)));
        let replicas: Vec<NodeId> = plan.read_set.iter().map(|replica| replica.node).collect();
        let mut fallbacks = Fallbacks::new(&view, Token(0), n(), QuorumKind::Sloppy);
        let quorum = &mut plan.quorum;
        quorum.fail(replicas[0]);
        quorum.fail(replicas[1]);
        assert_eq!(quorum.decision(), Decision::Impossible);
        let by = fallbacks.assign(replicas[0], quorum).unwrap();
        assert_eq!((quorum.decision(), fallbacks.replaced_replica(by)), (Decision::Undecided, Some(replicas[0])));
        quorum.ack(by);
        quorum.ack(by);
        quorum.ack(replicas[0]);
        assert_eq!((quorum.acked(), quorum.decision(), quorum.counts_fallbacks()), (1, Decision::Undecided, true));
        quorum.ack(replicas[2]);
        assert_eq!((quorum.acked(), quorum.decision()), (2, Decision::Satisfied));
    }

    /// The first vote of the two counts. If one of them fails, the other can still vote.
    #[test]
    fn a_replica_and_its_stand_in_are_one_vote() {
        let view = view(|_| Liveness::Up);
        let fresh = || Plan::new(&view, Token(0), n(), QuorumPurpose::Write(ConsistencyLevel::All));
        let (replica, by) = (fresh().read_set[1].node, NodeId(99));
        let mut plan = fresh();
        plan.quorum.add_fallback(replica, by);
        plan.quorum.fail(by);
        assert!(plan.quorum.is_open(replica) && plan.quorum.decision() == Decision::Undecided);
        plan.quorum.ack(replica);
        assert_eq!((plan.quorum.acked(), plan.quorum.counts_fallbacks()), (1, false));
        let mut plan = fresh();
        plan.quorum.add_fallback(replica, by);
        plan.quorum.fail(replica);
        assert_eq!(plan.quorum.decision(), Decision::Undecided);
        plan.quorum.fail(by);
        assert!(plan.quorum.decision() == Decision::Impossible && plan.quorum.has_failed(replica));
        plan.quorum.add_fallback(replica, NodeId(98));
        plan.quorum.ack(NodeId(98));
        assert_eq!((plan.quorum.acked(), plan.quorum.decision()), (1, Decision::Undecided));
    }
}
