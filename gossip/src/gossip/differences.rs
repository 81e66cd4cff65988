//! Anti-entropy for gossip: finds and repairs the differences between two nodes' tables. The *member table* has each
//! member's *record*, with its address. The *registry* has bucket properties and access tokens.
//!
//! Gossip sends each *update* of a row a bounded number of times, so a node can miss it. Every heartbeat message
//! (*exchange*) therefore carries a hash of each table. A table's rows are spread over hash *buckets*, which have
//! nothing to do with the buckets that hold keys. If node A sees that node B's hash differs from its own, they compare
//! their tables:
//!
//! 1. A sends its *summary*, which has one hash for each bucket.
//! 2. B replies with a *digest* (the key and the version) of each row in the buckets that differ.
//! 3. A sends the rows that B lacks, and requests the rows that it lacks itself.

use std::time::Duration;

use rondo_ring::NodeId;

use super::Gossip;
use super::exchange::RECORDS_MAX;
use crate::message::Message;
use crate::records::registry::EntryDigest;
use crate::records::update::Digest;

/// Minimum interval between two comparisons of the member table. Most differences need no repair, because they are only
/// updates in transit.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces [`COMPARISON_INTERVAL`] while this node has updates to send, and so expects the tables to differ.
const COMPARISON_INTERVAL_BUSY: Duration = Duration::from_secs(5);
/// Minimum interval between two comparisons of the registry. A change must be in force on every node within a second.
const REGISTRY_COMPARISON_INTERVAL: Duration = Duration::from_millis(250);

impl Gossip {
    /// Step 1 for the member table: starts a comparison if the hash that `from` has reported differs from this node's.
    pub(super) fn check_members_hash(&mut self, from: NodeId, their_hash: u64) {
        let now = self.now();
        if their_hash == self.members.summary().total() || now < self.next_comparison {
            return;
        }

        let interval = if self.updates.is_empty() { COMPARISON_INTERVAL } else { COMPARISON_INTERVAL_BUSY };
        self.next_comparison = now + interval;
        self.send(from, Message::Summary(self.members.summary().hashes()));
    }

    /// Step 2 for the member table: replies with the digests of the buckets that differ.
    pub(super) fn on_member_summary(&self, their_hashes: &[u64]) -> Message {
        let buckets = self.members.summary().differing(their_hashes);
        let digests = self.members.digests(&buckets);
        Message::Digests { buckets, digests }
    }

    /// Step 3 for the member table: sends and requests records in an ordinary exchange.
    pub(super) fn on_member_digests(&mut self, from: NodeId, buckets: &[u8], their_digests: &[Digest]) {
        let (to_send, mut to_request) = self.members.compare(buckets, their_digests);
        to_request.truncate(RECORDS_MAX);

        if !to_send.is_empty() || !to_request.is_empty() {
            let message = self.build_exchange(Some(from), &to_send, to_request);
            self.send(from, message);
        }
    }

    /// Step 1 for the registry: starts a comparison if the hash that `from` has reported differs from this node's.
    pub(super) fn check_registry_hash(&mut self, from: NodeId, their_hash: u64) {
        // The catalogue has replaced the registry.
        if self.catalogue.is_some() {
            return;
        }

        if their_hash == self.registry.digest() {
            return;
        }

        // This node's hash does not yet include the entries that wait to be made durable.
        if !self.incoming.is_empty() {
            return;
        }

        let now = self.now();
        if now >= self.next_registry_comparison {
            self.next_registry_comparison = now + REGISTRY_COMPARISON_INTERVAL;
            self.send(from, Message::RegistrySummary(self.registry.hashes()));
        }
    }

    /// Step 2 for the registry: replies with the digests of the buckets that differ.
    pub(super) fn on_registry_summary(&self, their_hashes: &[u64]) -> Message {
        let (buckets, digests) = self.registry.digests(their_hashes);
        Message::RegistryDigests { buckets, digests }
    }

    /// Step 3 for the registry: sends and requests entries.
    pub(super) fn on_registry_digests(&mut self, from: NodeId, buckets: &[u8], their_digests: &[EntryDigest]) {
        let (entries, wants) = self.registry.compare(buckets, their_digests);
        if !entries.is_empty() || !wants.is_empty() {
            self.send(from, Message::Registry { entries, wants });
        }
    }
}
