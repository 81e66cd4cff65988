//! Exposes this crate's private decoders to the fuzz targets (tests/README.md#fuzzing). Only tests call it.
//!
//! The functions that decode their input return the result encoded again, or `None` if the input is invalid.
//!
//! A *hello* is the first message of the handshake between two nodes. Its response is a *challenge*, or else a
//! *refusal*. A batch is *sealed* to fill in its header and the time that each operation has left.

use bytes::Bytes;
use rondo_ring::NodeId;
use tokio::time::Instant;

use crate::batch::{self, Batch};
use crate::handshake::{self, Challenge, Hello};
use crate::identity::Identity;
use crate::reply::Reply;
use crate::{Cause, Refused, WireVersions};

/// Returns the wire version in the first byte of a batch or its response, if this release knows that version.
fn wire_of(received: &[u8]) -> Option<u8> {
    let known = WireVersions::KNOWN.lowest..=WireVersions::KNOWN.highest;
    received.first().copied().filter(|wire| known.contains(wire))
}

/// Decodes a batch. The operations that were not understood, or that have no time left, are not in the result.
pub fn batch(received: Bytes) -> Option<Bytes> {
    let wire = wire_of(&received)?;
    let batch::Request { sender, idle, ops } = batch::decode_request(wire, received).ok()?;

    let last_answer = Instant::now();
    let now = last_answer + idle;
    let mut batch = Batch::new(0);
    for op in ops {
        if let Some(request) = op.request {
            let reply = Reply::new(Box::new(|_| ()));
            batch.push(&request, op.planned, op.trace.as_deref(), now + op.remaining, reply);
        }
    }

    let sealed = batch.seal(wire, sender, last_answer, now).0;
    Some(sealed.bytes)
}

/// Decodes the response to a batch of `ops` operations.
pub fn replies(received: Bytes, ops: usize) -> Option<Bytes> {
    let wire = wire_of(&received)?;
    let (disk, results) = batch::decode_replies(wire, received, ops).ok()?;
    Some(batch::encode_replies(wire, &disk, results, usize::MAX))
}

/// Decodes a hello.
pub fn hello(mut received: Bytes) -> Option<Bytes> {
    Some(Hello::decode(&mut received).ok()?.encode())
}

/// Decodes a challenge.
pub fn challenge(mut received: Bytes) -> Option<Bytes> {
    Some(Challenge::decode(&mut received).ok()?.encode())
}

/// Decodes a refusal.
pub fn refusal(received: Bytes) -> Option<Bytes> {
    let Refused { cause, node } = handshake::decode_refusal(received)?;
    Some(handshake::encode_refusal(cause, node.unwrap_or(NodeId(0))))
}

/// Answers a hello as this node, and returns whether the connecting node accepts the challenge. `None` if the hello is
/// refused.
pub fn greet(mut received: Bytes, identity: &Identity) -> Option<bool> {
    let hello = Hello::decode(&mut received).ok()?;
    let challenge = hello.answer(identity, [0; 32]).ok()?;
    Some(hello.check(&challenge).is_ok())
}

/// Answers a hello as this node: the challenge, or why it is refused.
pub fn answer(mut received: Bytes, identity: &Identity, nonce: [u8; 32]) -> Result<Bytes, Cause> {
    let challenge = Hello::decode(&mut received)?.answer(identity, nonce);
    challenge.map(|challenge| challenge.encode()).map_err(|refused| refused.cause)
}
