//! What nodes send each other on the connections for operations.

use std::sync::OnceLock;

use bytes::Bytes;
use rondo_coordinator::{ReplicaReply, ReplicaRequest};
use rondo_peers::fuzzing::{batch, challenge, greet, hello, refusal, replies};
use rondo_peers::{Identity, Secret};
use rondo_ring::NodeId;
use rondo_storage::store::DiskReport;

use crate::{check_recoding, machines, samples};

/// A message of a handshake: hello, challenge or refusal.
pub fn handshake(bytes: &[u8]) {
    static IDENTITY: OnceLock<Identity> = OnceLock::new();
    for recode in [hello, challenge, refusal] {
        check_recoding(bytes, |bytes| Some(recode(Bytes::copy_from_slice(bytes))?.to_vec()));
    }
    let identity = IDENTITY.get_or_init(|| {
        let identity = Identity::new(NodeId(2), vec![Secret::new(b"a secret")]);
        identity.set_cluster(42);
        identity
    });
    let greeted = greet(Bytes::copy_from_slice(bytes), identity);
    assert_ne!(greeted, Some(false), "the two nodes disagree about the hello");
}

/// A batch of operations, or the answer to one.
pub fn peer_batch(bytes: &[u8]) {
    check_recoding(bytes, |bytes| Some(batch(Bytes::copy_from_slice(bytes))?.to_vec()));
    let count = bytes.get(1 + DiskReport::BYTES..).and_then(|rest| rest.first_chunk());
    let count = count.map_or(0, |count| u32::from_le_bytes(*count) as usize);
    check_recoding(bytes, |bytes| Some(replies(Bytes::copy_from_slice(bytes), count)?.to_vec()));
}

/// An operation on a replica.
pub fn operation(bytes: &[u8]) {
    let recode = |bytes: &[u8]| {
        let (request, mut encoded) = (ReplicaRequest::decode(&mut Bytes::copy_from_slice(bytes)).ok()?, Vec::new());
        request.encode_into(&mut encoded);
        Some(encoded)
    };
    check_recoding(bytes, recode);
    if let Ok(request) = ReplicaRequest::decode(&mut Bytes::copy_from_slice(bytes)) {
        machines::serve(request);
    }
}

/// The reply of a replica, which the coordinator's machines then take.
pub fn reply(bytes: &[u8]) {
    let recode = |bytes: &[u8]| {
        let (reply, mut encoded) = (ReplicaReply::decode(&mut Bytes::copy_from_slice(bytes)).ok()?, Vec::new());
        reply.encode_into(&mut encoded);
        Some(encoded)
    };
    check_recoding(bytes, recode);
    if let Ok(reply) = ReplicaReply::decode(&mut Bytes::copy_from_slice(bytes)) {
        machines::take(&reply);
    }
}

/// Hello, challenge and refusal, by their description in docs/internals/peers.md.
pub(crate) fn handshake_seeds() -> Vec<Vec<u8>> {
    let (node, nothing, cluster) = ([&[1], &[0; 15][..]].concat(), [0; 17], [&[1, 42], &[0; 15][..]].concat());
    let hello = [b"RNDP\x01\x05\x05\x01", &node[..], &cluster, &nothing, &[9; 32]].concat();
    let challenge = [b"RNDP\x01\x05", &node[..], &cluster, &[9; 32]].concat();
    vec![hello, challenge, [b"RNDP\x01\x03", &node[..]].concat()]
}

/// A batch and its answer, by their description in docs/internals/peers.md.
pub(crate) fn batch_seeds() -> Vec<Vec<u8>> {
    let head = |count: u32| [&[5][..], &[0; 8 + DiskReport::BYTES + 4], &count.to_le_bytes()].concat();
    let frame = |operation: &[u8]| {
        let len = operation.len() as u32;
        [&9_000_u32.to_le_bytes()[..], &len.to_le_bytes(), &[7, 0, 0, 0, 0, 0, 0, 0], operation].concat()
    };
    let operations = operation_seeds();
    let batch = operations.iter().fold(head(operations.len() as u32), |batch, one| [batch, frame(one)].concat());
    let replies = reply_seeds();
    let head = [&[5][..], &[0; DiskReport::BYTES], &(replies.len() as u32 + 1).to_le_bytes()].concat();
    let result = |reply: &[u8]| [&[0][..], &(reply.len() as u32).to_le_bytes(), reply].concat();
    let answer = replies.iter().fold(head, |answer, one| [answer, result(one)].concat());
    vec![batch, [answer, vec![2, 0, 0, 0, 0]].concat()]
}

pub(crate) fn operation_seeds() -> Vec<Vec<u8>> {
    let encoded = |request: ReplicaRequest| {
        let mut encoded = Vec::new();
        request.encode_into(&mut encoded);
        encoded
    };
    samples::requests().into_iter().map(encoded).collect()
}

pub(crate) fn reply_seeds() -> Vec<Vec<u8>> {
    let encoded = |reply: ReplicaReply| {
        let mut encoded = Vec::new();
        reply.encode_into(&mut encoded);
        encoded
    };
    samples::replies().into_iter().map(encoded).collect()
}
