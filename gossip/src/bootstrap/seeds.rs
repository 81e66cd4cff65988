//! What the seeds say about the right to found a cluster (G3).
//!
//! A seed may have a cluster already, so a founder hears its seeds first. The first of them that is a founder itself takes
//! part in the founding. So all foundings of nodes with the same seeds share a member, and at most one is committed (G1).

use std::time::Duration;

use rondo_ring::NodeId;

use super::{Bootstrap, Candidates, Request};
use crate::message::Message;
use crate::records::node_info::NodeInfo;

/// How long a founder waits for seeds that do not answer.
const PATIENCE: Duration = Duration::from_secs(10);

impl Bootstrap {
    /// Notes which node has answered at an address. A seed may be another name for a node than the one that it advertises.
    pub fn on_answer_at(&mut self, address: &str, from: NodeId) {
        if self.seeds.iter().any(|seed| seed == address) {
            self.seed_nodes.insert(address.into(), from);
        }
    }

    /// Proposes no founding before this time, so that an [invitation](Self::invitation) can arrive.
    #[must_use]
    pub fn listening_until(self, time: Duration) -> Self {
        Self { next_proposal: time, ..self }
    }

    /// Tells the process at the address of an absent member that there is a cluster. That member may have lost its
    /// directory, and have no seed but itself.
    pub fn invitation(&self, absent: &NodeInfo) -> Option<Request> {
        let formed = Some(self.formed()?.cluster);
        let this = Candidates { options: None, known: Vec::new(), formed, ..self.introduction() };
        Some(Request { address: absent.peer_addr.clone(), node: None, message: Message::Introduce(this) })
    }

    /// Returns the founder that a founding must include, if a seed is one. The error says what this node waits for.
    pub(super) fn first_initial_member(&self, expect: u8, now: Duration) -> Result<Option<NodeId>, String> {
        let (is_alone, mut first) = (expect == 1, None);
        for seed in &self.seeds {
            match self.node_at(seed) {
                // No second founder would confirm that there is no cluster, so a single one waits for good.
                None if now < PATIENCE || is_alone && first.is_none() => {
                    return Err(format!("a response from the seed {seed}, which may already belong to a cluster"));
                }
                Some(node) if first.is_none() && self.is_initial_member(node) => {
                    if is_alone && node != self.this.id {
                        return Err(format!("the seed {seed} to bootstrap the cluster"));
                    }
                    first = Some(node);
                }
                _ => {}
            }
        }
        Ok(first)
    }

    /// This node or the candidate that has this address.
    fn node_at(&self, seed: &str) -> Option<NodeId> {
        let mut known = std::iter::once(&self.this).chain(self.candidates.values().map(|candidate| &candidate.info));
        known.find(|info| info.peer_addr == seed || self.seed_nodes.get(seed) == Some(&info.id)).map(|info| info.id)
    }

    fn is_initial_member(&self, node: NodeId) -> bool {
        node == self.this.id || self.candidates.get(&node).is_some_and(|candidate| candidate.options == self.options)
    }
}
