//! Exchanges. Both sides show that they are alive, send their updates, and get the records that they lack.

use rondo_ring::NodeId;

use super::Gossip;
use super::members::UpdateEffect;
use crate::message::{Exchange, Message, Request};
use crate::records::node_info::NodeInfo;
use crate::records::registry::{Entry, Registry};
use crate::records::update::Update;

/// Maximum size of the updates about members in one exchange, in bytes.
const UPDATES_BYTES_MAX: usize = 1_024;
/// Maximum size of the registry entries in one exchange, in bytes.
const ENTRIES_BYTES_MAX: usize = 8 << 10;
/// Maximum number of records that are requested, or sent on request, at once.
pub(super) const RECORDS_MAX: usize = 128;

impl Gossip {
    pub(super) fn answer_exchange(&mut self, from: NodeId, exchange: Exchange) -> Message {
        let mut asked = exchange.wants.clone();
        // A later record of the sender may be that of another process. Then one of the two must exit (G11).
        let outdated = |held: &NodeInfo| held.stamp() > exchange.stamp;
        asked.extend(self.members.info(from).filter(|held| outdated(held)).map(|held| held.id));
        let wants = self.apply_exchange(from, exchange);
        if !self.members.this().serves() {
            return Message::Declined("still starting".into());
        }
        self.exchange(Some(from), &asked, wants)
    }

    /// Handles the reply to an exchange. It can ask for records, and refer to records that this node lacks.
    pub(super) fn on_exchange_reply(&mut self, from: NodeId, request: &Request, sent: &Exchange, exchange: Exchange) {
        let asked = exchange.wants.clone();
        if self.probes.contains_key(&from) {
            self.health.better();
        }
        let wants = self.apply_exchange(from, exchange);
        // Ask only once: a node that did not send a record when it was asked cannot send it now.
        let wants = if sent.wants.is_empty() { wants } else { Vec::new() };
        if !asked.is_empty() || !wants.is_empty() {
            let message = self.exchange(Some(from), &asked, wants);
            self.outbox.push(Request { address: request.address.clone(), node: Some(from), message });
        }
    }

    /// Applies the other side's exchange. Returns the members whose records are lacking here.
    fn apply_exchange(&mut self, from: NodeId, exchange: Exchange) -> Vec<NodeId> {
        let mut wants = self.apply_updates(exchange.updates);
        self.take_entries(exchange.entries);
        match self.members.info(from).map(NodeInfo::stamp) {
            Some(held) if held >= exchange.stamp => {}
            _ if wants.contains(&from) || !self.members.allows(from) => {}
            _ => wants.push(from),
        }
        self.members.set_disk(from, exchange.disk_used_bytes, exchange.disk_available_bytes);
        self.on_message(from);
        self.notice_difference(from, exchange.members, exchange.registry);
        wants.truncate(RECORDS_MAX);
        wants
    }

    /// Applies updates. Returns the members whose records are lacking here.
    pub(super) fn apply_updates(&mut self, updates: Vec<Update>) -> Vec<NodeId> {
        let mut lacking = Vec::new();
        for mut update in updates {
            let node = update.node;
            if node == self.members.this().id {
                if self.on_own_update(&update) {
                    lacking.push(node);
                }
                continue;
            }
            update.down = update.down && self.believes_down(node, &update.accusers);
            match self.members.apply(update) {
                UpdateEffect::Unchanged => {}
                UpdateEffect::MissingRecord => lacking.push(node),
                UpdateEffect::Joined => {
                    self.track(node);
                    self.updates.push(node);
                }
                UpdateEffect::Renewed => {
                    self.on_cleared(node);
                    self.updates.push(node);
                }
                UpdateEffect::Accused => {
                    self.updates.push(node);
                    self.on_accused(node);
                }
            }
        }
        lacking
    }

    /// Handles an update about this node itself. It refutes accusations, and records of a later incarnation, with a
    /// higher stamp: a node's own record overrides what others report (G7). But if another process has begun to serve
    /// as this node, with a newer start, then this process is no longer the member (G11). Returns true if the record
    /// that would tell these cases apart is lacking.
    pub(super) fn on_own_update(&mut self, update: &Update) -> bool {
        let this = self.members.this();
        let held = this.stamp();
        let info = update.info.as_ref().filter(|info| info.id == this.id && info.stamp() == update.stamp);
        if let Some(info) = info
            && this.serves()
            && info.is_newer_start(this)
        {
            self.successor = Some(info.clone());
            return false;
        }
        if this.serves() && info.is_none() && update.stamp.incarnation > held.incarnation {
            return true;
        }
        // A node that is still starting does not refute: other nodes may consider it down.
        if update.stamp < held || !this.serves() || update.stamp == held && !update.is_accusation() {
            return false;
        }
        self.members.change_this(|this| this.raise_stamp(update.stamp));
        self.updates.push(self.members.this().id);
        if update.is_accusation() {
            self.health.worse(1);
        }
        false
    }

    pub(super) fn take_entries(&mut self, entries: Vec<Entry>) {
        let Self { registry, incoming, .. } = self;
        let newer = entries.into_iter().filter(|entry| registry.lacks(entry));
        incoming.extend(newer.take(Registry::ENTRIES_MAX));
    }

    /// Creates the exchange to send to a node, with the records that it asked for. `to` is `None` if the address is
    /// that of a seed with an unknown id.
    pub(super) fn exchange(&mut self, to: Option<NodeId>, asked: &[NodeId], wants: Vec<NodeId>) -> Message {
        let this = self.members.this();
        let mut exchange = Exchange {
            stamp: this.stamp(),
            disk_used_bytes: this.disk_used_bytes,
            disk_available_bytes: this.disk_available_bytes,
            wall_us: self.wall_us,
            members: self.members.summary().total(),
            registry: self.catalogue.map_or_else(|| self.registry.digest(), |epoch| epoch.0),
            topology: self.topology,
            updates: Vec::new(),
            entries: Vec::new(),
            wants,
        };
        exchange
            .updates
            .extend(asked.iter().take(RECORDS_MAX).filter_map(|&node| self.members.update_about(node, true)));
        // An accused member must learn of it from every node that contacts it.
        let against = to.and_then(|to| self.members.update_about(to, false)).filter(Update::is_accusation);
        exchange.updates.extend(against);
        exchange.updates.extend(self.take_updates(to));
        exchange.entries = self.take_entry_updates();
        Message::Exchange(Box::new(exchange))
    }

    fn take_updates(&mut self, to: Option<NodeId>) -> Vec<Update> {
        if self.updates.is_empty() {
            return Vec::new();
        }
        let (times, Self { members, updates, .. }) = (self.sends_per_update(), self);
        let update = |node: &NodeId| members.update_about(*node, false);
        let taken = updates.take(times, UPDATES_BYTES_MAX, |node| update(node).map_or(0, |update| update.bytes()));
        taken.iter().filter(|&&node| Some(node) != to).filter_map(update).collect()
    }

    fn take_entry_updates(&mut self) -> Vec<Entry> {
        if self.entry_updates.is_empty() {
            return Vec::new();
        }
        let (times, Self { registry, entry_updates, .. }) = (self.sends_per_update(), self);
        let bytes = |name: &String| registry.get(name).map_or(0, Entry::bytes);
        let taken = entry_updates.take(times, ENTRIES_BYTES_MAX, bytes);
        taken.iter().filter_map(|name| registry.get(name)).cloned().collect()
    }
}
