//! The messages that nodes send each other about the cluster. These types are the wire format: postcard behind a
//! version byte. Every message is a request or the reply to one.
//!
//! The cluster versions in a message follow it, one byte each, where release 0.1.0 ignores them. The former members of its
//! topology, and the places of its regions, come last.

pub(crate) mod bootstrap;
pub(crate) mod upgrade;
mod versions;

use rondo_ring::{ClusterVersion, NodeId, Topology};
use serde::{Deserialize, Serialize};

use crate::consensus::catalogue;
use crate::consensus::decisions::{self, Answer, Position, Report};
use crate::records::compact;
use crate::records::node_info::{NodeInfo, Stamp};
use crate::records::registry::{Entry, EntryDigest};
use crate::records::update::{Digest, Update};
use bootstrap::{Admission, BootstrapRecord, Candidates, ProposalOutcome};
use upgrade::{Question, Standing};

/// First byte of an encoded message: the version of the format.
const FORMAT: u8 = 8;
/// First byte of a message that release 0.1.0 must refuse, because it would store the content without its cluster version.
const FORMAT_VERSIONED: u8 = 9;
/// First byte of a request that release 0.2.0 must refuse too, because it would take the region for a part of the zone.
const FORMAT_REGION: u8 = 10;

/// A heartbeat with updates. The request and the reply each carry one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// The stamp of the sender's record.
    pub stamp: Stamp,
    /// Bytes that the sender's data uses.
    pub disk_used_bytes: u64,
    /// Bytes that are available for the sender's data.
    pub disk_available_bytes: u64,
    /// The sender's wall clock, in µs since 1970. 0: it does not tell it.
    pub wall_us: u64,
    /// Hash of the sender's table of members.
    pub members: u64,
    /// The epoch of the sender's catalogue. While it has none, the hash of its registry.
    pub registry: u64,
    /// The position of the topology that the sender uses.
    pub topology: Position,
    /// Updates about members.
    pub updates: Vec<Update>,
    /// Changed entries of the registry.
    pub entries: Vec<Entry>,
    /// Members whose records the sender lacks.
    #[serde(with = "compact::list")]
    pub wants: Vec<NodeId>,
}

/// The result of a probe that a helper made for another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReport {
    /// The node that was probed.
    #[serde(with = "compact")]
    pub node: NodeId,
    /// Whether the node answered.
    pub reached: bool,
    /// Whether the helper's local health is good. Only then does it count that the helper did not reach the node.
    pub is_healthy: bool,
}

/// A request or a reply.
#[allow(clippy::large_enum_variant, reason = "there are only a few messages a second")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Introduces the sender and the candidates that it knows. The reply is `Introduce` or `Formed`.
    Introduce(Candidates),
    /// The sender is a member of this formed cluster.
    Formed(Box<BootstrapRecord>),
    /// Asks the receiver to take part in this founding. The reply is `Accepted` or `Declined`.
    Propose(Box<BootstrapRecord>),
    /// The sender has accepted durably. It takes part in no other founding until this one is decided.
    Accepted,
    /// The sender declines the request, for this reason.
    Declined(String),
    /// Reports that every member has accepted the founding. The reply is `Ok`.
    Commit(Box<BootstrapRecord>),
    /// Asks for the outcome of the proposal with this cluster id. The reply is `ProposalOutcome`.
    AskOutcome(u128),
    /// The outcome of the proposal, as far as the sender knows it.
    Outcome(ProposalOutcome),
    /// A heartbeat with updates. The reply is an `Exchange` too.
    Exchange(Box<Exchange>),
    /// Asks the receiver to probe a node that does not answer the sender. The reply is `Ok`; `ProbeReport` follows
    /// later.
    AskProbe(#[serde(with = "compact")] NodeId),
    /// The result of a probe that the receiver asked for. The reply is `Ok`.
    ProbeReport(ProbeReport),
    /// Hashes of the sender's table of members. The reply is `Digests`.
    Summary(Vec<u64>),
    /// The rows of the parts that differ. Exchanges then carry the records that one side lacks.
    Digests {
        /// The parts that differ.
        buckets: Vec<u8>,
        /// All rows of these parts.
        digests: Vec<Digest>,
    },
    /// Hashes of the sender's registry. The reply is `RegistryDigests`.
    RegistrySummary(Vec<u64>),
    /// The rows of parts that differ, as many parts as fit.
    RegistryDigests {
        /// The parts that differ.
        buckets: Vec<u8>,
        /// All rows of these parts.
        digests: Vec<EntryDigest>,
    },
    /// Sends entries that the receiver may lack, and asks for others. The reply is `Registry`.
    Registry {
        /// Entries that are newer than the receiver's.
        entries: Vec<Entry>,
        /// Names of the entries that the sender lacks.
        wants: Vec<String>,
    },
    /// Introduces the sender, a member, and asks for the records of all members. The reply is `Members`. Sent by a node
    /// that starts or hears from no other member.
    AskMembers(Box<NodeInfo>),
    /// The sender's record, and those that it has of other members.
    Members(Vec<NodeInfo>),
    /// The request was carried out.
    Ok,
    /// An empty node asks to become a member (G10). The reply is `Admitted`, or `Declined` as long as it is none.
    /// The node knows the cluster versions up to this one.
    Join(Box<NodeInfo>, #[serde(skip)] ClusterVersion),
    /// The receiver is a member.
    Admitted(Box<Admission>),
    /// A request about the decision on a topology. The reply is `DecisionAnswer`.
    Decision(Box<decisions::Request<Topology>>),
    /// The answer to a request about a decision.
    DecisionAnswer(Box<Answer<Topology>>),
    /// What the driver of the topology needs to know of the sender (G17). The reply is `Ok`.
    Report(Box<Report>),
    /// The sender has all data again that it should have. The text says what was missing. The reply is `Ok`.
    Repaired(String),
    /// Asks whether the cluster version can rise (G18). The reply is `Version`. Release 0.1.0 declines it as malformed.
    AskVersion(Question),
    /// Where the sender stands in an upgrade.
    Version(Standing),
    /// A request about the catalogue, from cluster version 7 on. The reply is `CatalogueAnswer`.
    Catalogue(Box<catalogue::Request>),
    /// The answer to a request about the catalogue.
    CatalogueAnswer(Box<catalogue::Answer>),
    /// Asks for the time, from cluster version 8 on. The reply is `Time`. The number is the sender's monotonic clock in µs, by
    /// which it recognises a late reply.
    AskTime(u64),
    /// The sender's time, in µs since 1970.
    Time {
        /// Its wall clock.
        wall_us: u64,
        /// The time on which the clocks of a majority have agreed, if it knows one.
        confirmed_us: Option<u64>,
    },
}

/// A request to send.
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
        let format = if trailer.is_empty() || self.is_for_every_release() { FORMAT } else { FORMAT_VERSIONED };
        let format = if self.joins_a_region() { FORMAT_REGION } else { format };
        let mut bytes = vec![format];
        postcard::to_extend(self, &mut bytes).expect("writing to a vector cannot fail");
        bytes.extend(trailer);
        bytes
    }

    /// Decodes a message from the wire.
    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        match bytes.split_first() {
            Some((&(FORMAT..=FORMAT_REGION), rest)) => {
                let (mut message, trailer) =
                    postcard::take_from_bytes::<Self>(rest).map_err(|_| MessageError::Malformed)?;
                message.take_trailer(trailer)?;
                Ok(message)
            }
            other => Err(MessageError::Format(other.map(|(first, _)| *first))),
        }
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
        let update = Update { node, stamp: Stamp::default(), accusers: vec![node, NodeId(1)], down: true, info: None };
        let exchange = Exchange {
            stamp: Stamp { incarnation: 1, heartbeat: 2 },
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
