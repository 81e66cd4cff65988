//! Nodes that answer each other at once, for tests that go step by step.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_gossip::decisions::{AcceptorState, Conflict, Decided, DecisionRequest, Decisions, Outcome};
use rondo_ring::NodeId;

/// The nodes that are there. Messages to others are lost.
pub(crate) struct Cluster<T> {
    pub(crate) nodes: BTreeMap<NodeId, Decisions<T>>,
    pub(crate) conflicts: Vec<Conflict>,
    pub(crate) now: Duration,
}

impl<T: Decided> Cluster<T> {
    /// These nodes of a cluster that was founded with this value. All of them vote.
    pub(crate) fn new<const N: usize>(bootstrapped: &T, nodes: [u128; N]) -> Self {
        let boot = |id: u128| {
            let mut decisions = Decisions::new(NodeId(id), AcceptorState::new(bootstrapped.clone()), id as u64);
            decisions.confirm_disk();
            (NodeId(id), decisions)
        };
        Self { nodes: nodes.map(boot).into(), conflicts: Vec::new(), now: Duration::ZERO }
    }

    pub(crate) fn node(&mut self, node: u128) -> &mut Decisions<T> {
        self.nodes.get_mut(&NodeId(node)).unwrap()
    }

    pub(crate) fn known(&self, node: u128) -> &T {
        self.nodes[&NodeId(node)].known()
    }

    pub(crate) fn outcome(&mut self, node: u128) -> Outcome<T> {
        self.node(node).take_outcome().unwrap()
    }

    /// Delivers messages for 20 s. Nodes reach themselves first.
    pub(crate) fn run(&mut self) {
        for _ in 0..400 {
            self.now += Duration::from_millis(50);
            let now = self.now;
            let sent = self
                .nodes
                .iter_mut()
                .flat_map(|(&from, node)| node.tick(now).into_iter().map(move |(to, request)| (from, to, request)));
            let mut sent: Vec<_> = sent.collect();
            sent.sort_by_key(|(from, to, _)| from != to);
            sent.into_iter().for_each(|(from, to, request)| self.deliver(from, to, &request));
        }
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, request: &DecisionRequest<T>) {
        let Some(receiver) = self.nodes.get_mut(&to) else { return };
        let answer = receiver.handle(request.clone());
        let taken = self.nodes.get_mut(&from).unwrap().reply(to, request, answer, self.now);
        self.conflicts.extend(taken.err());
    }
}
