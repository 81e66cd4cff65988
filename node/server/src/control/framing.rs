//! How a control message is defined, framed and answered.
//!
//! A *frame* is the body of one request or response on a control connection: a tag of one byte, which says what kind of
//! message it is, followed by the *payload*. A response has the tag of its request. A node responds to a tag that it
//! does not know with an empty frame, which the sender treats like no response.
//!
//! To add a message:
//!
//! 1. Implement [`ControlMessage`] for a unit struct. It goes into `control/messages.rs`, or beside its request and
//!    response types if those belong to a higher layer.
//! 2. Add an arm that calls [`answer`] to the `match` in `service/peer.rs`, which lists all tags in use.
//! 3. Send it with [`PeerControl::send`](super::PeerControl::send), and describe it in docs/internals/peers.md.

use std::borrow::Cow;
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use rondo_peers::PeerError;
use rondo_ring::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// One kind of control message: a request that a node sends to another, and the response to it.
///
/// Most messages set only the tag and the two types. Released nodes depend on the bytes of every message, so one with
/// irregular framing overrides the provided methods.
pub(crate) trait ControlMessage {
    /// The first byte of the request and of the response.
    const TAG: u8;

    /// How long the receiver may stay silent. The transport extends the limit for a distant node.
    const TIME_LIMIT: Duration = Duration::from_secs(1);

    /// Whether the sender keeps checking that the receiver responds at all, and gives up early if it does not. This
    /// suits a request that may take the receiver seconds while a client waits.
    const CHECKS_RESPONSIVENESS: bool = false;

    /// What the receiver does with a request that it cannot decode.
    const ON_MALFORMED: MalformedResponse = MalformedResponse::TagOnly;

    type Request: Payload;
    type Response: Payload;

    /// Builds the frame of a request.
    fn frame_request(request: &Self::Request) -> Bytes {
        framed(Self::TAG, &request.to_payload())
    }

    /// Decodes the payload of a request. Returns `None` if it is malformed.
    fn decode_request(payload: Bytes) -> Option<Self::Request> {
        Payload::from_payload(payload)
    }

    /// Builds the frame of a response.
    fn frame_response(response: Self::Response) -> Bytes {
        framed(Self::TAG, &response.to_payload())
    }

    /// Decodes the payload of a response. Returns `None` if it is malformed.
    fn decode_response(payload: Bytes) -> Option<Self::Response> {
        Payload::from_payload(payload)
    }

    /// Is called on the sender when the transport fails or the time limit passes.
    fn on_send_error(_node: NodeId, _error: &PeerError) {}
}

/// The response to a request that cannot be decoded.
pub(crate) enum MalformedResponse {
    /// The tag without a payload, as when the receiver has nothing to tell.
    TagOnly,
    /// An empty frame, as for an unknown tag.
    Empty,
}

/// Decodes the request in `frame`, passes it to `respond`, and returns the frame of the response. If `respond` returns
/// `None`, the response is the tag alone. The caller has checked that `frame` begins with the tag of `M`.
pub(crate) async fn answer<M: ControlMessage>(
    frame: &Bytes,
    respond: impl AsyncFnOnce(M::Request) -> Option<M::Response>,
) -> Bytes {
    let Some(request) = M::decode_request(frame.slice(1..)) else {
        return match M::ON_MALFORMED {
            MalformedResponse::TagOnly => framed(M::TAG, &[]),
            MalformedResponse::Empty => Bytes::new(),
        };
    };

    match respond(request).await {
        Some(response) => M::frame_response(response),
        None => framed(M::TAG, &[]),
    }
}

/// Decodes the frame of a response. Returns `None` if it lacks the tag of `M` or is malformed.
pub(super) fn unframe_response<M: ControlMessage>(frame: &Bytes) -> Option<M::Response> {
    if frame.first() != Some(&M::TAG) {
        return None;
    }
    M::decode_response(frame.slice(1..))
}

/// A value that can follow the tag in a frame.
pub(crate) trait Payload: Sized {
    fn to_payload(&self) -> Cow<'_, [u8]>;

    /// Returns `None` if the payload is malformed.
    fn from_payload(payload: Bytes) -> Option<Self>;
}

/// Serde types are encoded with postcard. Decoding ignores any bytes after the value.
impl<T: Serialize + DeserializeOwned> Payload for T {
    fn to_payload(&self) -> Cow<'_, [u8]> {
        encode(self).into()
    }

    fn from_payload(payload: Bytes) -> Option<Self> {
        postcard::from_bytes(&payload).ok()
    }
}

/// A payload that is passed on as it is, because only the code that sends or answers the message can interpret it.
pub(crate) struct RawPayload(Bytes);

impl From<Vec<u8>> for RawPayload {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<RawPayload> for Bytes {
    fn from(payload: RawPayload) -> Self {
        payload.0
    }
}

impl Deref for RawPayload {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Payload for RawPayload {
    fn to_payload(&self) -> Cow<'_, [u8]> {
        Cow::Borrowed(&self.0)
    }

    fn from_payload(payload: Bytes) -> Option<Self> {
        Some(Self(payload))
    }
}

/// Puts a tag before a payload.
pub(crate) fn framed(tag: u8, payload: &[u8]) -> Bytes {
    [&[tag], payload].concat().into()
}

/// Encodes a value with postcard.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("invariant: writing to a vector cannot fail")
}
