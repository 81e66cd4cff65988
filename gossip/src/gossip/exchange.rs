//! Builds and applies *exchanges*, the heartbeat messages of gossip. Both a request and its reply carry one.
//!
//! An exchange shows that its sender is alive, and carries some recent *updates*. An update is a member's record (its
//! address and other details), or the accusations of nodes that could not reach the member. Each record has a version,
//! called its *stamp*, which only the member itself raises.
//!
//! An accusation usually travels without the record, and only names its stamp. A node that lacks that record asks for
//! it in the `wants` of its next exchange:
//!
//! ```text
//! A -> B   request   C is accused, at stamp 7    B has only C's record with stamp 6
//! B -> A   reply     wants: C
//! A -> B   request   C's record, at stamp 7      sent at once, by on_exchange_reply
//! ```
//!
//! An exchange also carries a hash of the member table. If it differs from the receiver's, the receiver starts a
//! comparison that finds the updates that either has missed. The *registry* of bucket properties and access tokens is
//! spread in the same way, but only in a cluster in which the catalogue has not yet replaced it.
//!
//! The fields of `Gossip` that this file uses most:
//!
//! - `members`: the member table, with each member's record and accusers. `this()` is this node's own record.
//! - `updates`: a queue of the members whose news is to be passed on. It holds only ids, and the update is built from
//!   `members` each time that it is sent. `entry_updates` is the same for the registry.
//! - `probes`: the members whose reply this node is waiting for.
//! - `local_health`: penalty points for signs that this node is slow itself. Each point lengthens its timeouts.

use rondo_ring::NodeId;

use super::Gossip;
use super::members::UpdateEffect;
use crate::message::{Exchange, Message, Request};
use crate::records::registry::{Entry, Registry};
use crate::records::update::Update;

/// Maximum size of the queued updates about members that one exchange carries, in bytes.
const UPDATES_BYTES_MAX: usize = 1_024;
/// Maximum size of the registry entries in one exchange, in bytes.
const ENTRIES_BYTES_MAX: usize = 8 << 10;
/// Maximum number of records that are requested, or sent on request, at once.
pub(super) const RECORDS_MAX: usize = 128;

/// The result of handling an update about this node itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnUpdateOutcome {
    /// Nothing more needs to be done.
    Handled,
    /// The update refers to a later record with this node's id, which the caller should request.
    MissingRecord,
}

impl Gossip {
    /// Applies the exchange in another node's request, and returns the reply.
    pub(super) fn on_exchange_request(&mut self, from: NodeId, exchange: Exchange) -> Message {
        let mut records_to_send = exchange.wants.clone();

        // Rare: this node holds a later record of the sender than the sender itself. That record may belong to another
        // process with the same id. The sender has to see it, because the process that started earlier must exit (G11).
        if let Some(held) = self.members.info(from)
            && held.stamp() > exchange.stamp
        {
            records_to_send.push(held.id);
        }

        let missing_records = self.apply_exchange(from, exchange);
        // `serves` is false until this node has finished starting. Until then it learns from exchanges, but sends none
        // back.
        if !self.members.this().serves() {
            return Message::Declined("still starting".into());
        }

        self.build_exchange(Some(from), &records_to_send, missing_records)
    }

    /// Applies the reply to the exchange `sent`. If either side still lacks records, another exchange follows.
    pub(super) fn on_exchange_reply(&mut self, from: NodeId, request: &Request, sent: &Exchange, reply: Exchange) {
        let records_to_send = reply.wants.clone();

        // The reply has come in time, which suggests that this node is not slow.
        if self.probes.contains_key(&from) {
            self.local_health.remove_point();
        }

        let mut missing_records = self.apply_exchange(from, reply);

        // Ask only once: a node that did not send a record when it was asked cannot send it now.
        let has_asked = !sent.wants.is_empty();
        if has_asked {
            missing_records.clear();
        }

        if !records_to_send.is_empty() || !missing_records.is_empty() {
            let message = self.build_exchange(Some(from), &records_to_send, missing_records);
            self.outbox.push(Request { address: request.address.clone(), node: Some(from), message });
        }
    }

    /// Applies the other side's exchange. Returns the members whose records this node lacks.
    fn apply_exchange(&mut self, from: NodeId, exchange: Exchange) -> Vec<NodeId> {
        let mut missing_records = self.apply_updates(exchange.updates);
        self.receive_entries(exchange.entries);

        // Also ask for the sender's own record if it is missing or outdated, unless the table would refuse it. `allows`
        // is false for a node that is not in the topology.
        let has_senders_record = self.members.info(from).is_some_and(|held| held.stamp() >= exchange.stamp);
        if !has_senders_record && !missing_records.contains(&from) && self.members.allows(from) {
            missing_records.push(from);
        }

        self.members.set_disk(from, exchange.disk_used_bytes, exchange.disk_available_bytes);
        // This ends every wait for the sender's answer, and this node's own accusation against it.
        self.on_sign_of_life(from);

        self.check_members_hash(from, exchange.members);
        self.check_registry_hash(from, exchange.registry);

        missing_records.truncate(RECORDS_MAX);
        missing_records
    }

    /// Applies updates, and queues those that are new to be passed on. Returns the members whose records this node
    /// lacks.
    pub(super) fn apply_updates(&mut self, updates: Vec<Update>) -> Vec<NodeId> {
        let mut missing_records = Vec::new();
        for mut update in updates {
            let node = update.node;
            if node == self.members.this().id {
                if self.on_own_update(&update) == OwnUpdateOutcome::MissingRecord {
                    missing_records.push(node);
                }
                continue;
            }

            // `down` claims that enough nodes have accused the member for long enough. This node rejects the claim if
            // it has just heard from the member, or if all accusers are in one other zone, which may itself have been
            // cut off. The accusers are still recorded.
            if update.down && !self.believes_down(node, &update.accusers) {
                update.down = false;
            }

            match self.members.apply(update) {
                UpdateEffect::Unchanged => {}
                UpdateEffect::MissingRecord => missing_records.push(node),
                UpdateEffect::Joined => {
                    // Include the new member in those that this node contacts in turn.
                    self.track(node);
                    self.updates.push(node);
                }
                UpdateEffect::Renewed => {
                    // A newer record refutes the accusations, so this node drops its own.
                    self.on_cleared(node);
                    self.updates.push(node);
                }
                UpdateEffect::Accused => {
                    self.updates.push(node);
                    // This node may try to reach the accused member itself.
                    self.on_accused(node);
                }
            }
        }
        missing_records
    }

    /// Handles an update about this node itself.
    ///
    /// A node's own record overrides what others report (G7). The first row that applies decides:
    ///
    /// | the update | reaction |
    /// |---|---|
    /// | arrives while this node is starting | none |
    /// | has the record of a later process with this id (rare) | that process is the member (G11) |
    /// | has a stamp from a later start, but no record (rare) | ask for the record |
    /// | has a lower stamp | none |
    /// | has the same stamp, and no accusation | none |
    /// | is an accusation, or has a higher stamp | refute it by raising the own stamp above it |
    pub(super) fn on_own_update(&mut self, update: &Update) -> OwnUpdateOutcome {
        let this = self.members.this();
        let own_stamp = this.stamp();

        // A node that is still starting does not refute anything, because other nodes may rightly consider it down.
        if !this.serves() {
            return OwnUpdateOutcome::Handled;
        }

        let record = update.info.as_ref().filter(|info| info.id == this.id && info.stamp() == update.stamp);
        if let Some(record) = record
            && record.is_newer_start(this)
        {
            // The driver sees the successor, and ends this process.
            self.successor = Some(record.clone());
            return OwnUpdateOutcome::Handled;
        }

        // A stamp begins with the incarnation, which rises at each start. A higher one may belong to a process that
        // started later, but only the full record can tell.
        if record.is_none() && update.stamp.incarnation > own_stamp.incarnation {
            return OwnUpdateOutcome::MissingRecord;
        }

        // This node's present record already overrides the update.
        if update.stamp < own_stamp {
            return OwnUpdateOutcome::Handled;
        }

        // The update merely repeats this node's present record.
        if update.stamp == own_stamp && !update.is_accusation() {
            return OwnUpdateOutcome::Handled;
        }

        self.members.change_this(|this| this.raise_stamp(update.stamp));
        self.updates.push(self.members.this().id);

        // Other nodes could not reach this node, so it may be slow.
        if update.is_accusation() {
            self.local_health.add_points(1);
        }
        OwnUpdateOutcome::Handled
    }

    /// Keeps the registry entries that are new to this node, for the driver to make durable
    /// ([`Gossip::take_incoming`]).
    pub(super) fn receive_entries(&mut self, entries: Vec<Entry>) {
        let newer = entries.into_iter().filter(|entry| self.registry.lacks(entry));
        self.incoming.extend(newer.take(Registry::ENTRIES_MAX));
    }

    /// Builds an exchange that carries the records of `records_to_send`, and requests the records of `wants`.
    /// `to` is `None` if the exchange goes to a seed, whose id is unknown.
    pub(super) fn build_exchange(
        &mut self,
        to: Option<NodeId>,
        records_to_send: &[NodeId],
        wants: Vec<NodeId>,
    ) -> Message {
        let mut updates = Vec::new();
        for &node in records_to_send.iter().take(RECORDS_MAX) {
            updates.extend(self.members.update_with_record(node));
        }

        // An accused member must learn of the accusation from every node that contacts it, so that it can refute it.
        if let Some(to) = to
            && let Some(update) = self.members.update_about(to)
            && update.is_accusation()
        {
            updates.push(update);
        }

        updates.extend(self.take_queued_updates(to));
        let entries = self.take_queued_entries();

        // The field `registry` carries the catalogue's epoch if there is a catalogue, and otherwise the registry's
        // hash.
        let registry = match self.catalogue {
            Some(epoch) => epoch.0,
            None => self.registry.digest(),
        };

        let this = self.members.this();
        Message::Exchange(Box::new(Exchange {
            stamp: this.stamp(),
            disk_used_bytes: this.disk_used_bytes,
            disk_available_bytes: this.disk_available_bytes,
            wall_us: self.wall_us,
            members: self.members.summary().total(),
            registry,
            topology: self.topology,
            updates,
            entries,
            wants,
        }))
    }

    /// Takes as many queued updates as fit into an exchange. Each stays queued until it has been sent `sends_max`
    /// times. An update about the receiver itself is left out.
    fn take_queued_updates(&mut self, to: Option<NodeId>) -> Vec<Update> {
        if self.updates.is_empty() {
            return Vec::new();
        }

        let sends_max = self.sends_per_update();
        let bytes_of = |node: &NodeId| self.members.update_about(*node).map_or(0, |update| update.bytes());
        let nodes = self.updates.take(sends_max, UPDATES_BYTES_MAX, bytes_of);

        nodes.into_iter().filter(|&node| Some(node) != to).filter_map(|node| self.members.update_about(node)).collect()
    }

    /// Takes as many queued registry entries as fit into an exchange.
    fn take_queued_entries(&mut self) -> Vec<Entry> {
        if self.entry_updates.is_empty() {
            return Vec::new();
        }

        let sends_max = self.sends_per_update();
        let bytes_of = |name: &String| self.registry.get(name).map_or(0, Entry::bytes);
        let names = self.entry_updates.take(sends_max, ENTRIES_BYTES_MAX, bytes_of);

        names.iter().filter_map(|name| self.registry.get(name)).cloned().collect()
    }
}
