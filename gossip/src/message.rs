//! The messages that nodes send each other about the cluster: for bootstraps, gossip, decisions and upgrades. Every
//! [`Message`] is either a request or the response to one.
//!
//! These types are the wire format, so the order of their fields and variants must not change. An encoded message has
//! three parts:
//!
//! 1. A format byte, which makes older releases refuse a message that they would misread.
//! 2. The message, encoded with postcard.
//! 3. A *trailer*, with the fields that were added after release 0.1.0: cluster versions, and the newer parts of a
//!    topology. Postcard cannot skip unknown fields, but ignores bytes after the message. So such fields are left out
//!    of part 2, and `versions` encodes them here. Most messages have none, and their trailer is empty.
//!
//! Each request's variant names its response. For example, a new cluster forms by `Introduce`, `Propose` and `Commit`,
//! and its members then keep sending each other an `Exchange`.
//!
//! A member's *record* (`NodeInfo`) has its address and other details, and the *member table* holds all records. An
//! *update* is a new record, or a claim that a member is unreachable. To *probe* a node is to test whether it responds.
//! The *registry* holds bucket properties and access tokens until cluster version 7, when the catalogue replaces it.

pub(crate) mod bootstrap;
pub(crate) mod upgrade;
mod versions;

use rondo_ring::{ClusterVersion, NodeId, Topology};
use serde::{Deserialize, Serialize};

use crate::consensus::catalogue;
use crate::consensus::decisions::{self, DecisionResponse, Position, Report};
use crate::records::compact;
use crate::records::node_info::{NodeInfo, RecordVersion};
use crate::records::registry::{Entry, EntryDigest};
use crate::records::update::{Digest, Update};
use bootstrap::{Admission, BootstrapRecord, Candidates, ProposalOutcome};
use upgrade::{ReadinessRequest, UpgradeReadiness};

/// First byte of a message that every release may read.
const FORMAT: u8 = 8;
/// First byte of a message whose trailer must not be ignored. Release 0.1.0 refuses it, and so cannot store a topology
/// or a proposal without its cluster version.
const FORMAT_VERSIONED: u8 = 9;
/// First byte of a `Join` from a node with a region. Release 0.2.0 must refuse it too: the region travels in the
/// record's `zone`, and that release would take it for a part of the zone's name.
const FORMAT_REGION: u8 = 10;

/// One side of a gossip exchange: a heartbeat with recent updates. The request and the response each carry one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// The version of the sender's record ([`NodeInfo`]).
    pub stamp: RecordVersion,
    /// Bytes that the sender's data uses.
    pub disk_used_bytes: u64,
    /// Bytes that are available for the sender's data.
    pub disk_available_bytes: u64,
    /// The sender's wall clock, in µs since 1970. 0 if the sender does not report it.
    pub wall_us: u64,
    /// Hash of the sender's member table.
    pub members: u64,
    /// The epoch of the sender's catalogue. While the sender has no catalogue, the hash of its registry.
    pub registry: u64,
    /// Identifies the version of the topology that the sender uses, so that the receiver notices if it has missed one.
    pub topology: Position,
    /// Updates about members.
    pub updates: Vec<Update>,
    /// Changed entries of the registry.
    pub entries: Vec<Entry>,
    /// Members whose records the sender lacks.
    #[serde(with = "compact::list")]
    pub wants: Vec<NodeId>,
}

/// The result of an indirect probe: one node, the helper, has tried to reach a node on behalf of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReport {
    /// The node that was probed.
    #[serde(with = "compact")]
    pub node: NodeId,
    /// Whether the node responded.
    pub reached: bool,
    /// Whether the helper's own health is good. A failed probe counts against the node only if it is.
    pub is_healthy: bool,
}

/// A request or a response.
#[allow(clippy::large_enum_variant, reason = "there are only a few messages a second")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Introduces a node without a cluster, and the other such nodes that it knows. The response is `Introduce` or
    /// `Formed`.
    Introduce(Candidates),
    /// The sender is a member of this existing cluster.
    Formed(Box<BootstrapRecord>),
    /// Asks the receiver to take part in bootstrapping this cluster. The response is `Accepted` or `Declined`.
    Propose(Box<BootstrapRecord>),
    /// The sender has durably accepted the bootstrap proposal, and accepts no other until it knows the outcome.
    Accepted,
    /// The sender declines the request, for this reason.
    Declined(String),
    /// Reports that every member has accepted the bootstrap proposal. The response is `Ok`.
    Commit(Box<BootstrapRecord>),
    /// Asks for the outcome of the bootstrap proposal with this cluster id. The response is `Outcome`.
    AskOutcome(u128),
    /// The outcome of the bootstrap proposal, as far as the sender knows it.
    Outcome(ProposalOutcome),
    /// A heartbeat with updates. The response is an `Exchange` too.
    Exchange(Box<Exchange>),
    /// Asks the receiver to probe a node that does not respond to the sender. The response is `Ok`, and a `ProbeReport`
    /// follows later.
    AskProbe(#[serde(with = "compact")] NodeId),
    /// The result of a probe that the receiver asked for. The response is `Ok`.
    ProbeReport(ProbeReport),
    /// One hash for each part of the sender's member table, to find where two tables differ. The response is `Digests`.
    Summary(Vec<u64>),
    /// The parts of the member table whose hashes differ. Later exchanges carry the records that either side lacks.
    Digests {
        /// The numbers of the parts that differ. These are hash buckets, not buckets of keys.
        buckets: Vec<u8>,
        /// The id and the record version of each member in these parts.
        digests: Vec<Digest>,
    },
    /// One hash for each part of the sender's registry. The response is `RegistryDigests`.
    RegistrySummary(Vec<u64>),
    /// The parts of the registry whose hashes differ, as many as fit into one message.
    RegistryDigests {
        /// The numbers of the parts that differ.
        buckets: Vec<u8>,
        /// A digest of each entry in these parts.
        digests: Vec<EntryDigest>,
    },
    /// Sends registry entries that the receiver may lack, and asks for others. The response is `Registry` too.
    Registry {
        /// Entries that are newer than the receiver's.
        entries: Vec<Entry>,
        /// Names of the entries that the sender lacks.
        wants: Vec<String>,
    },
    /// Introduces the sender, a member, and asks for the records of all members. A node sends it when it starts, or
    /// when it hears from no other member. The response is `Members`.
    AskMembers(Box<NodeInfo>),
    /// The sender's own record, and the records that it has of other members.
    Members(Vec<NodeInfo>),
    /// The request was carried out.
    Ok,
    /// An empty node asks to become a member (G10), and names the highest cluster version that it supports. The
    /// response is `Declined` until the voters have made it a member, and then `Admitted`. Serde skips the version,
    /// because it travels in the trailer.
    Join(Box<NodeInfo>, #[serde(skip)] ClusterVersion),
    /// The receiver has become a member.
    Admitted(Box<Admission>),
    /// A Paxos request about the next topology. The response is `DecisionAnswer`.
    Decision(Box<decisions::DecisionRequest<Topology>>),
    /// The response to a `Decision`.
    DecisionAnswer(Box<DecisionResponse<Topology>>),
    /// The sender's progress, for the voter that computes the next topology (G17). The response is `Ok`.
    Report(Box<Report>),
    /// The sender once more has all the data that it should have. The text says what was missing. The response is `Ok`.
    Repaired(String),
    /// Asks whether the cluster version can rise (G18). The response is `Version`. Release 0.1.0 declines this request
    /// as malformed.
    AskVersion(ReadinessRequest),
    /// Which cluster version the sender supports, and whether it has agreed to an upgrade.
    Version(UpgradeReadiness),
    /// A request about the catalogue, from cluster version 7 on. The response is `CatalogueAnswer`.
    Catalogue(Box<catalogue::CatalogueRequest>),
    /// The response to a `Catalogue` request.
    CatalogueAnswer(Box<catalogue::CatalogueResponse>),
    /// Asks for the time, from cluster version 8 on. The number is the sender's monotonic clock in µs, by which the
    /// sender recognises a late response. The response is `Time`.
    AskTime(u64),
    /// The sender's time, in µs since 1970.
    Time {
        /// The sender's wall clock.
        wall_us: u64,
        /// The time on which the clocks of a majority have agreed, if the sender knows one.
        confirmed_us: Option<u64>,
    },
}

/// A request with its destination. This crate does no I/O, so it returns these for its caller to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The address, host:port.
    pub address: String,
    /// The receiver's id, if it is known. Any other node at the address must be refused.
    pub node: Option<NodeId>,
    /// The message to send.
    pub message: Message,
}

/// Why bytes could not be decoded as a message.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum MessageError {
    /// The message has the format of another release.
    #[error("membership message has format {0:?}, but this release uses {FORMAT} to {FORMAT_REGION}")]
    Format(Option<u8>),
    /// The content does not match the format.
    #[error("malformed membership message")]
    Malformed,
}

impl Message {
    /// Encodes the message for the wire.
    pub fn encode(&self) -> Vec<u8> {
        let trailer = self.trailer();
        // Use the oldest format byte that is safe. `is_for_every_release` is true for `Introduce`, `Formed` and `Join`.
        // A node needs these to find its cluster, so release 0.1.0 may read them and ignore their trailer.
        let format = if self.joins_a_region() {
            FORMAT_REGION
        } else if trailer.is_empty() || self.is_for_every_release() {
            FORMAT
        } else {
            FORMAT_VERSIONED
        };

        let mut bytes = vec![format];
        postcard::to_extend(self, &mut bytes).expect("writing to a vector cannot fail");
        bytes.extend(trailer);
        bytes
    }

    /// Decodes a message from the wire.
    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        let Some((&format, body)) = bytes.split_first() else { return Err(MessageError::Format(None)) };
        if !(FORMAT..=FORMAT_REGION).contains(&format) {
            return Err(MessageError::Format(Some(format)));
        }

        let (mut message, trailer) = postcard::take_from_bytes::<Self>(body).map_err(|_| MessageError::Malformed)?;
        message.apply_trailer(trailer)?;
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_back_and_garbage_does_not() {
        let message = Message::AskOutcome(7);
        assert_eq!(Message::decode(&message.encode()), Ok(message));
        let node = NodeId(u128::MAX);
        let update =
            Update { node, stamp: RecordVersion::default(), accusers: vec![node, NodeId(1)], down: true, info: None };
        let exchange = Exchange {
            stamp: RecordVersion { incarnation: 1, heartbeat: 2 },
            disk_used_bytes: 3,
            disk_available_bytes: 4,
            wall_us: 9,
            members: 5,
            registry: 6,
            topology: Position::NONE,
            updates: vec![update],
            entries: Vec::new(),
            wants: vec![node],
        };
        let message = Message::Exchange(Box::new(exchange));
        assert_eq!(Message::decode(&message.encode()), Ok(message));
        let probed = Message::ProbeReport(ProbeReport { node, reached: true, is_healthy: false });
        assert_eq!(Message::decode(&probed.encode()), Ok(probed));
        assert_eq!(Message::decode(&[]), Err(MessageError::Format(None)));
        assert_eq!(Message::decode(&[11, 1]), Err(MessageError::Format(Some(11))));
        assert_eq!(Message::decode(&[FORMAT, 200, 1]), Err(MessageError::Malformed));
    }
}
