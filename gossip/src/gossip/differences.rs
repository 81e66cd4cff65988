//! Anti-entropy between the tables of two nodes. Updates are sent a bounded number of times, so a node can miss one.
//! Then the hashes in the next exchange differ. The nodes compare the hashes of the tables' parts, then the rows of the
//! parts that differ, and send only what one side lacks.

use std::time::Duration;

use rondo_ring::NodeId;

use super::Gossip;
use super::exchange::RECORDS_MAX;
use crate::message::Message;
use crate::records::registry::EntryDigest;
use crate::records::update::Digest;

/// Minimum interval between two comparisons of members by this node. Most differences are updates in transit.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);
/// The same interval while this node has updates to send.
const COMPARISON_INTERVAL_BUSY: Duration = Duration::from_secs(5);
/// Minimum interval between two comparisons of the registry. A change must be in force on every node within a second.
const REGISTRY_COMPARISON_INTERVAL: Duration = Duration::from_millis(250);

impl Gossip {
    /// Starts a comparison if the hashes that another node reported differ from those of this node.
    pub(super) fn notice_difference(&mut self, from: NodeId, members: u64, registry: u64) {
        let now = self.now();
        if members != self.members.summary().total() && now >= self.next_comparison {
            let interval = if self.updates.is_empty() { COMPARISON_INTERVAL } else { COMPARISON_INTERVAL_BUSY };
            self.next_comparison = now + interval;
            self.send(from, Message::Summary(self.members.summary().hashes()));
        }
        let differs = self.catalogue.is_none() && registry != self.registry.digest();
        if differs && self.incoming.is_empty() && now >= self.next_registry_comparison {
            self.next_registry_comparison = now + REGISTRY_COMPARISON_INTERVAL;
            self.send(from, Message::RegistrySummary(self.registry.hashes()));
        }
    }

    pub(super) fn digests(&self, theirs: &[u64]) -> Message {
        let buckets = self.members.summary().differing(theirs);
        let digests = self.members.digests(&buckets);
        Message::Digests { buckets, digests }
    }

    pub(super) fn compare(&mut self, from: NodeId, buckets: &[u8], theirs: &[Digest]) {
        let (send, mut request) = self.members.compare(buckets, theirs);
        request.truncate(RECORDS_MAX);
        if !send.is_empty() || !request.is_empty() {
            let message = self.exchange(Some(from), &send, request);
            self.send(from, message);
        }
    }

    pub(super) fn registry_digests(&self, theirs: &[u64]) -> Message {
        let (buckets, digests) = self.registry.digests(theirs);
        Message::RegistryDigests { buckets, digests }
    }

    pub(super) fn compare_registry(&mut self, from: NodeId, buckets: &[u8], theirs: &[EntryDigest]) {
        let (entries, wants) = self.registry.compare(buckets, theirs);
        if !entries.is_empty() || !wants.is_empty() {
            self.send(from, Message::Registry { entries, wants });
        }
    }
}
