//! Finds the other members through the seeds, when the addresses that this node knows may be outdated.
//!
//! A node that is starting, or that hears from no other member, asks for the records of all members. A record has a
//! member's current address. Every address may have changed, even this node's own, but one correct seed is enough.
//!
//! A node that hears from only some members contacts a seed now and then. If two halves of a cluster have lost each
//! other's addresses, they find each other through a common seed.

use std::time::Duration;

use rondo_ring::{Liveness, NodeId};

use super::Gossip;
use super::members::UpdateEffect;
use crate::message::{Message, Request};
use crate::records::node_info::NodeInfo;
use crate::records::update::Update;

/// Interval between two searches of a node that is starting, or hears from no other member.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between two messages to a seed while only some members are up.
const SEED_INTERVAL: Duration = Duration::from_secs(5);

impl Gossip {
    /// Looks for missing members if a search is due. Called at every tick.
    pub(super) fn search(&mut self) {
        let now = self.now();
        if now < self.next_search {
            return;
        }
        self.next_search = now + SEARCH_INTERVAL;

        let members_up = self.members_up();
        let is_starting = !self.members.this().serves();
        if is_starting || members_up.is_empty() {
            self.ask_for_members(&members_up);
        } else if members_up.len() < self.members.others().len() {
            self.next_search = now + SEED_INTERVAL;
            self.contact_seed();
        }
    }

    /// Asks every seed and one known member for all records. The member is one that is up, if there is any.
    fn ask_for_members(&mut self, members_up: &[NodeId]) {
        // `rotation` lists all other members.
        let candidates = if members_up.is_empty() { &self.rotation } else { members_up };
        let member = self.random.pick(candidates).copied();

        let own_record = self.members.this().clone();
        let message = Message::AskMembers(Box::new(own_record));

        for address in self.other_seeds() {
            self.outbox.push(Request { address, node: None, message: message.clone() });
        }
        if let Some(member) = member {
            self.send(member, message);
        }
    }

    /// Sends a heartbeat with this node's record to a random seed.
    fn contact_seed(&mut self) {
        let seeds = self.other_seeds();
        let Some(address) = self.random.pick(&seeds).cloned() else { return };

        let this = self.members.this().id;
        let message = self.build_exchange(None, &[this], Vec::new());
        self.outbox.push(Request { address, node: None, message });
    }

    /// The seeds, without this node's own address.
    fn other_seeds(&self) -> Vec<String> {
        let own_address = &self.members.this().peer_addr;
        self.seeds.iter().filter(|seed| *seed != own_address).cloned().collect()
    }

    /// Takes the record of a node that is searching, and replies with all records.
    pub(super) fn on_members_request(&mut self, from: NodeId, info: NodeInfo) -> Message {
        if info.id != from {
            return Message::Declined("the record is not the sender's own".into());
        }

        self.apply_updates(vec![Update::of(info)]);
        Message::Members(self.members.infos())
    }

    /// Applies the records that this node asked for. They show where members are, but not that they are alive. This
    /// node does not pass them on, because the node that sent them does.
    pub(super) fn on_members_reply(&mut self, infos: Vec<NodeInfo>) {
        for update in infos.into_iter().map(Update::of) {
            let node = update.node;
            if node == self.members.this().id {
                // If the record is newer than this node's own, this node overrides it, or notes that a later process
                // has taken its id.
                self.on_own_update(&update);
                continue;
            }

            match self.members.apply(update) {
                // A new member is contacted in turn from now on.
                UpdateEffect::Joined => self.track(node),
                // A newer record refutes this node's claim that the member is unreachable, if it has made one.
                UpdateEffect::Renewed => self.on_cleared(node),
                UpdateEffect::Unchanged | UpdateEffect::MissingRecord | UpdateEffect::Accused => {}
            }
        }
    }

    /// The other members that this node believes to be up, sorted by id.
    pub fn up(&self, now: Duration) -> Vec<NodeId> {
        let is_up = |node: &NodeId| self.liveness(*node, now) == Liveness::Up;
        self.members.others().keys().copied().filter(is_up).collect()
    }
}
