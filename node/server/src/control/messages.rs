//! The control messages whose request and response types this layer can name. `control/framing.rs` explains how a
//! message is defined, and docs/internals/peers.md describes the bytes.
//!
//! Six more messages are defined beside their types in higher layers. `service/peer.rs` imports and answers them all.
//!
//! A *control message* is any request between nodes other than a replica operation. Each unit struct here declares one,
//! by implementing `ControlMessage`:
//!
//! - `TAG` is the first byte of the request's and the response's *frame*. The *payload* follows it.
//! - `Request` and `Response` are the payloads. `RawPayload` stands for bytes that the caller encodes itself.
//! - `TIME_LIMIT` is how long the receiver may stay silent: 1 s by default.
//! - `CHECKS_RESPONSIVENESS` makes the sender give up before that limit if the receiver does not respond at all.
//! - `ON_MALFORMED` is the response to an undecodable request: the tag alone by default, or an `Empty` frame.

use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::transfer::Progress;
use rondo_antientropy::{AntiEntropyRequest, OldestHint, OldestHintAge};
use rondo_api::reports;
use rondo_gossip::{Message, MessageError};
use rondo_peers::Network;
use rondo_ring::{NodeId, Token};
use rondo_storage::store::feed::{FeedPage, FeedRequest, Origin};
use rondo_storage::store::{DiskRecord, DiskReport};

use super::framing::{ControlMessage, MalformedResponse, RawPayload, encode, framed, unframe_response};
use crate::base::events::Event;

/// The time limit for a request that may take the receiver seconds, such as counting what its buckets hold.
pub(crate) const SLOW_REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// The time limit for a request for changes. The receiver of a watch request waits for a second if there are none.
pub(crate) const WATCH_LIMIT: Duration = Duration::from_secs(3);

/// Carries a message of the membership protocol in each direction, preceded by a [`DiskReport`].
///
/// The report says how far the sender's writes are durable, and what the sender remembers of the receiver's disk. From
/// it, a node can learn that it has started on an old copy of its disk.
///
/// The payloads are raw because encoding and decoding the report needs the state of the transport.
pub(crate) struct MembershipMessage;

impl ControlMessage for MembershipMessage {
    const TAG: u8 = 1;
    type Request = RawPayload;
    type Response = RawPayload;
}

impl MembershipMessage {
    /// Encodes a message after the disk report for `to`. The report is empty if the receiver's id is not known.
    pub(crate) fn encode_with_report(network: &Network, to: Option<NodeId>, message: &Message) -> RawPayload {
        let report = to.map(|node| network.disk_report_for(node)).unwrap_or_default();
        [&report.encode()[..], &message.encode()].concat().into()
    }

    /// Decodes a payload, and passes its disk report to the transport, even if the message after it is malformed.
    pub(crate) fn decode_with_report(network: &Network, from: NodeId, payload: &[u8]) -> Result<Message, MessageError> {
        let (report, message) = payload.split_first_chunk().ok_or(MessageError::Malformed)?;
        network.on_disk_report(from, &DiskReport::decode(report));
        Message::decode(message)
    }

    /// Like [`Self::decode_with_report`], for the whole frame of a response.
    pub(crate) fn read_response(network: &Network, from: NodeId, frame: &Bytes) -> Option<Message> {
        let payload = unframe_response::<Self>(frame)?;
        Self::decode_with_report(network, from, &payload).ok()
    }
}

/// Carries a request of anti-entropy. The payloads are raw because anti-entropy counts their bytes.
pub(crate) struct RepairMessage;

impl ControlMessage for RepairMessage {
    const TAG: u8 = 3;
    /// The response may have to be read from disk.
    const TIME_LIMIT: Duration = Duration::from_secs(10);
    type Request = RawPayload;
    type Response = RawPayload;

    /// Some responses are large. To avoid a copy, the receiver encodes them into a buffer that already has the tag.
    fn frame_response(tagged_response: RawPayload) -> Bytes {
        tagged_response.into()
    }
}

impl RepairMessage {
    /// The time limit for a complete round, in which a replica fetches everything that another one has. A day is in
    /// effect no limit: the caller decides when to give up (`background/stability/rounds.rs`).
    const ROUND_LIMIT: Duration = Duration::from_secs(86_400);

    /// Returns the time limit with which to send this request.
    pub(crate) fn time_limit_for(request: &AntiEntropyRequest) -> Duration {
        match request {
            AntiEntropyRequest::CompleteRound { .. } => Self::ROUND_LIMIT,
            _ => Self::TIME_LIMIT,
        }
    }
}

/// Requests a page of what the receiver remembers of the sender's disk: its last reported state, and the writes that
/// the sender may have acknowledged but has not reported as durable. A node asks for this when it starts. The page
/// begins at the ring token in the request.
pub(crate) struct DiskRecordMessage;

impl ControlMessage for DiskRecordMessage {
    const TAG: u8 = 4;
    type Request = Token;
    type Response = DiskRecord;
}

/// Requests the age of the receiver's oldest hint. Only earlier releases send this message.
pub(crate) struct HintsMessage;

impl ControlMessage for HintsMessage {
    const TAG: u8 = 8;
    type Request = OldestHint;
    type Response = OldestHintAge;
}

/// Requests which partitions the receiver is copying and removing at the moment.
pub(crate) struct TransfersMessage;

impl ControlMessage for TransfersMessage {
    const TAG: u8 = 9;
    type Request = ();
    type Response = Progress;
}

/// Requests a report on the receiver's state, or what it holds of a key.
pub(crate) struct OverviewMessage;

impl ControlMessage for OverviewMessage {
    const TAG: u8 = 13;
    type Request = reports::ReportRequest;
    /// The type depends on the request. The payload is empty if the receiver's release does not know the request.
    type Response = RawPayload;
}

/// Requests a page of the receiver's event history, newest first.
pub(crate) struct EventsMessage;

impl ControlMessage for EventsMessage {
    const TAG: u8 = 14;
    const TIME_LIMIT: Duration = SLOW_REQUEST_LIMIT;
    const CHECKS_RESPONSIVENESS: bool = true;
    /// If a number is given, only events with a lower number are returned.
    type Request = Option<u64>;
    type Response = Vec<Event>;
}

/// Requests a page of a bucket's change feed.
pub(crate) struct ChangeFeedMessage;

impl ControlMessage for ChangeFeedMessage {
    const TAG: u8 = 15;
    const TIME_LIMIT: Duration = WATCH_LIMIT;
    const ON_MALFORMED: MalformedResponse = MalformedResponse::Empty;
    /// Which page to read, and the prefix of the wanted keys.
    type Request = (FeedRequest, String);
    /// `None` if the receiver cannot read its feed.
    type Response = Option<FeedPage>;

    /// For compatibility, the prefix fills the rest of the frame. Release 0.3.0 knows no prefix, and ignores those
    /// bytes.
    fn frame_request((request, prefix): &Self::Request) -> Bytes {
        let payload = [&encode(request), prefix.as_bytes()].concat();
        framed(Self::TAG, &payload)
    }

    fn decode_request(payload: Bytes) -> Option<Self::Request> {
        let (request, rest) = postcard::take_from_bytes(&payload).ok()?;
        let prefix = str::from_utf8(rest).unwrap_or_default();
        Some((request, prefix.to_owned()))
    }
}

/// Requests the *origins* of rows that the sender has copied from the receiver: when each row was last changed. With
/// them, a row that moves keeps its position in the change feed.
pub(crate) struct OriginsMessage;

impl ControlMessage for OriginsMessage {
    const TAG: u8 = 20;
    const TIME_LIMIT: Duration = SLOW_REQUEST_LIMIT;
    /// An encoded `Vec<Bytes>` of row keys. The receiver decodes it on the blocking thread that reads the origins.
    type Request = RawPayload;
    type Response = Vec<Option<Origin>>;
}

/// Carries bytes that the receiver sends back, to test the network path. It exists from cluster version 11 on.
///
/// It is sent with [`rondo_peers::Control::test_path`], which has its own time limits.
pub(crate) struct EchoMessage;

impl ControlMessage for EchoMessage {
    const TAG: u8 = 30;
    type Request = RawPayload;
    type Response = RawPayload;
}
