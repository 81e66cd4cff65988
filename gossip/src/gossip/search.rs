//! Search for the other members, by a node that hears from none of them. Every address may have changed, even its own.
//! One correct seed is enough.

use std::time::Duration;

use rondo_ring::{Liveness, NodeId};

use super::Gossip;
use super::members::UpdateEffect;
use crate::message::{Message, Request};
use crate::records::node_info::NodeInfo;
use crate::records::update::Update;

/// Interval between two searches of a node that hears from no other member.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between two messages to a seed while some member is not up. If two halves of a cluster have lost each
/// other's addresses, they find each other through a common seed.
const SEED_INTERVAL: Duration = Duration::from_secs(5);

impl Gossip {
    pub(super) fn search(&mut self) {
        let now = self.now();
        if now < self.next_search {
            return;
        }
        self.next_search = now + SEARCH_INTERVAL;
        let others = self.members.others().len();
        let up = self.members_up();
        if !self.members.this().serves() || up.is_empty() {
            self.ask_for_members(&up);
        } else if up.len() < others {
            self.next_search = now + SEED_INTERVAL;
            self.contact_seed();
        }
    }

    /// Asks every seed and one known member for all records. The member is one that is up, if there is any.
    fn ask_for_members(&mut self, up: &[NodeId]) {
        let one = self.random.pick(if up.is_empty() { &self.rotation } else { up }).copied();
        let this = self.members.this().clone();
        let message = Message::AskMembers(Box::new(this));
        for address in self.other_seeds() {
            self.outbox.push(Request { address, node: None, message: message.clone() });
        }
        if let Some(one) = one {
            self.send(one, message);
        }
    }

    fn contact_seed(&mut self) {
        let seeds = self.other_seeds();
        if let Some(address) = self.random.pick(&seeds).cloned() {
            let this = self.members.this().id;
            let message = self.exchange(None, &[this], Vec::new());
            self.outbox.push(Request { address, node: None, message });
        }
    }

    fn other_seeds(&self) -> Vec<String> {
        self.seeds.iter().filter(|seed| **seed != self.members.this().peer_addr).cloned().collect()
    }

    pub(super) fn answer_members(&mut self, from: NodeId, info: NodeInfo) -> Message {
        if info.id != from {
            return Message::Declined("the record is not the sender's own".into());
        }
        self.apply_updates(vec![Update::of(info)]);
        Message::Members(self.members.infos())
    }

    /// Applies records that this node asked for. They show where members are, but not that they are alive. This node
    /// does not pass them on, because the node that sent them does.
    pub(super) fn on_members(&mut self, infos: Vec<NodeInfo>) {
        for update in infos.into_iter().map(Update::of) {
            let node = update.node;
            if node == self.members.this().id {
                self.on_own_update(&update);
                continue;
            }
            match self.members.apply(update) {
                UpdateEffect::Joined => self.track(node),
                UpdateEffect::Renewed => self.on_cleared(node),
                UpdateEffect::Unchanged | UpdateEffect::MissingRecord | UpdateEffect::Accused => {}
            }
        }
    }

    /// The members that this node believes to be up, sorted by id.
    pub fn up(&self, now: Duration) -> Vec<NodeId> {
        let up = |node: &NodeId| self.liveness(*node, now) == Liveness::Up;
        self.members.others().keys().copied().filter(up).collect()
    }
}
