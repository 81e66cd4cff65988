//! Keeps an empty node from bootstrapping a second cluster by mistake (G3). There are three safeguards:
//!
//! - A seed may already belong to a cluster, so a node waits for its seeds to respond before it proposes one.
//! - Every proposal includes the first seed that can be an initial member. So all proposals of nodes with the same
//!   seeds share a member, and since that member accepts one proposal at a time, at most one is committed (G1).
//! - Members announce their cluster to the address of an absent member, where an empty node may have started.
//!
//! A *candidate* is a node without a cluster, and `Candidates` is the introduction that such nodes exchange. A node
//! that receives one with a cluster id in `formed` never proposes a cluster.

use std::time::Duration;

use rondo_ring::NodeId;

use super::{Bootstrap, Candidates, Request, request_at};
use crate::message::Message;
use crate::records::node_info::NodeInfo;

/// How long a node waits for seeds that do not respond before it proposes a cluster without them.
const SEED_WAIT_MAX: Duration = Duration::from_secs(10);

impl Bootstrap {
    /// Notes which node has responded at an address. A seed may differ from the address that its node advertises.
    pub fn on_answer_at(&mut self, address: &str, from: NodeId) {
        if self.seeds.iter().any(|seed| seed == address) {
            self.seed_nodes.insert(address.into(), from);
        }
    }

    /// Makes the node propose no cluster before this time, so that an [invitation](Self::invitation) can arrive.
    #[must_use]
    pub fn listening_until(self, time: Duration) -> Self {
        Self { next_proposal: time, ..self }
    }

    /// Returns a request that announces this node's cluster to any process at the address of an absent member. That
    /// member may have lost its data directory and have no seed but itself, so it would bootstrap a new cluster.
    pub fn invitation(&self, absent: &NodeInfo) -> Option<Request> {
        let cluster = self.formed()?.cluster;
        let introduction =
            Candidates { options: None, known: Vec::new(), formed: Some(cluster), ..self.introduction() };
        Some(request_at(absent.peer_addr.clone(), Message::Introduce(introduction)))
    }

    /// Returns the node that a proposal for `expect` members must include: the first seed that can be an initial
    /// member, if there is one.
    ///
    /// An error means that this node must not propose yet, and says what it waits for.
    pub(super) fn required_seed(&self, expect: u8, now: Duration) -> Result<Option<NodeId>, String> {
        let is_alone = expect == 1;
        let mut required = None;

        for seed in &self.seeds {
            let Some(node) = self.node_at(seed) else {
                // This seed has not responded. A node that bootstraps alone has no second member to confirm that there
                // is no cluster yet. So it waits without a time limit for the seeds that come before its own address in
                // the list.
                let waits_indefinitely = is_alone && required.is_none();
                if now < SEED_WAIT_MAX || waits_indefinitely {
                    return Err(format!("a response from the seed {seed}, which may already belong to a cluster"));
                }
                continue;
            };

            if required.is_some() || !self.can_be_initial_member(node) {
                continue;
            }

            // A cluster of one has no room for both the seed and this node, so the seed bootstraps it.
            if is_alone && node != self.this.id {
                return Err(format!("the seed {seed} to bootstrap the cluster"));
            }
            required = Some(node);
        }

        Ok(required)
    }

    /// The node at a seed address, if it is this node or a known candidate.
    fn node_at(&self, seed: &str) -> Option<NodeId> {
        let responder = self.seed_nodes.get(seed);
        let info = self.known_nodes().find(|info| info.peer_addr == seed || responder == Some(&info.id))?;
        Some(info.id)
    }

    /// Whether `node` is this node, or a candidate with the same bootstrap settings.
    fn can_be_initial_member(&self, node: NodeId) -> bool {
        node == self.this.id || self.candidates.get(&node).is_some_and(|candidate| candidate.options == self.options)
    }
}
