//! The messages and checks of the handshake that begins every connection between nodes. This file does no I/O:
//! `connection.rs` runs the connecting end, and `session.rs` the accepting end.
//!
//! 1. The connecting node sends a [`Hello`] with its id, its cluster, the wire versions that it knows and a nonce.
//! 2. The accepting node checks it, and responds with a [`Challenge`]: its own id, cluster and nonce, and the chosen
//!    wire version. A *wire version* is a version of the format of batches.
//! 3. The connecting node sends a *proof*: a BLAKE3 hash of both messages, keyed with the cluster's secret.
//! 4. The accepting node verifies the proof, and responds with its own.
//!
//! The connecting node proves itself first, so that an attacker cannot collect proofs from an open port. The byte
//! layouts are in docs/internals/peers.md.
//!
//! If a check fails, the accepting node responds with a *refusal* instead, which names the `Cause`.
//!
//! An `Identity` is this node's id, cluster and secrets. It has two ranges of wire versions. If the release knows 2 to
//! 9 and the cluster version is 7, `wire()` is 2 to 9, and `wire_of_members()` is 7 to 9. Members use the second, so a
//! member whose release is too old for the cluster's features cannot connect.

use bytes::{Buf, Bytes};
use rondo_ring::{ClusterVersion, NodeId};
use subtle::ConstantTimeEq;

use super::identity::{Identity, Secret};
use super::refusal::{Cause, Refused};
use super::tls::Exporter;

/// Version of the handshake itself. All releases must be able to do this handshake, because it agrees on the rest.
pub const HANDSHAKE_VERSION: u8 = 1;
/// Maximum size of a handshake message, and so of what is read before the proof.
pub(super) const MESSAGE_BYTES_MAX: usize = 256;
const MAGIC: [u8; 4] = *b"RNDP";
/// Size of what begins a hello, a challenge and a refusal: the magic bytes and the handshake version.
const HEADER_BYTES: usize = MAGIC.len() + 1;
/// Size of a refusal: the header, the cause and a node id.
const REFUSAL_BYTES: usize = HEADER_BYTES + 1 + size_of::<u128>();
const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = blake3::OUT_LEN;

/// The versions of batches that a release can read and write. Two nodes use the highest one that both know, so releases
/// can differ while a cluster is upgraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WireVersions {
    /// The lowest version.
    pub lowest: u8,
    /// The highest version.
    pub highest: u8,
}

impl WireVersions {
    /// The versions that this release knows. They have the numbers of the cluster versions.
    pub const KNOWN: Self = Self { lowest: ClusterVersion::LOWEST.0, highest: ClusterVersion::HIGHEST.0 };

    /// Returns the highest version that both know.
    fn agree(self, other: Self) -> Result<u8, Cause> {
        let highest = self.highest.min(other.highest);
        let lowest = self.lowest.max(other.lowest);
        if highest < lowest { Err(Cause::Version) } else { Ok(highest) }
    }
}

/// The kind of messages that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum ConnectionPurpose {
    /// Gossip, and all other messages that are not replica operations.
    Control = 0,
    /// Batches of replica operations.
    Operations = 1,
}

/// First message: which node connects, and to which one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) purpose: ConnectionPurpose,
    pub(super) node: NodeId,
    /// The id of the sender's cluster. `None` if it has not yet joined or formed one.
    pub(super) cluster: Option<u128>,
    /// The node that the sender expects at this address. `None` if any node will do.
    pub(super) expects: Option<NodeId>,
    wire: WireVersions,
    nonce: [u8; NONCE_BYTES],
}

/// The response to the hello: the identity of the accepting node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Challenge {
    pub(super) node: NodeId,
    /// The version of the batches on this connection.
    pub(super) wire: u8,
    cluster: Option<u128>,
    nonce: [u8; NONCE_BYTES],
}

/// The end that a proof comes from. It is part of the proof, so a proof cannot be sent back to its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Connecting,
    Accepting,
}

impl Hello {
    pub(super) fn new(
        identity: &Identity,
        purpose: ConnectionPurpose,
        expects: Option<NodeId>,
        nonce: [u8; 32],
    ) -> Self {
        Self {
            purpose,
            node: identity.node(),
            cluster: identity.cluster(),
            expects,
            wire: identity.wire_of_members(),
            nonce,
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = begin_message();
        out.extend_from_slice(&[self.wire.lowest, self.wire.highest, self.purpose as u8]);
        put_node_and_cluster(&mut out, self.node, self.cluster);
        put_option(&mut out, self.expects.map(|node| node.0));
        out.extend_from_slice(&self.nonce);
        out.into()
    }

    pub(super) fn decode(input: &mut Bytes) -> Result<Self, Cause> {
        take_header(input)?;

        let lowest = input.try_get_u8().map_err(malformed)?;
        let highest = input.try_get_u8().map_err(malformed)?;
        let wire = WireVersions { lowest, highest };

        // Refuse the first release with the right cause. Its hello has no wire versions, so the byte that was read as
        // `lowest` is its purpose, 0 or 1. No real wire version is that low.
        if wire.lowest <= ConnectionPurpose::Operations as u8 {
            return Err(Cause::Version);
        }

        let purpose = match input.try_get_u8().map_err(malformed)? {
            0 => ConnectionPurpose::Control,
            1 => ConnectionPurpose::Operations,
            _ => return Err(Cause::Malformed),
        };
        let (node, cluster) = take_node_and_cluster(input)?;
        let expects = take_option(input)?.map(NodeId);
        Ok(Self { purpose, node, cluster, expects, wire, nonce: take_final_nonce(input)? })
    }

    /// Checks the hello on the accepting side. Returns the challenge.
    pub(super) fn answer(&self, identity: &Identity, nonce: [u8; 32]) -> Result<Challenge, Refused> {
        let refused = |cause| Refused { cause, node: Some(self.node) };
        if self.expects.is_some_and(|node| node != identity.node()) {
            return Err(refused(Cause::WrongNode));
        }

        let cluster = identity.cluster();
        check_clusters(self.purpose, self.cluster, cluster).map_err(refused)?;

        // `self` is the other node's hello. If that node has a cluster, it must know the cluster version. If it has
        // none, any version will do: even a node that is too old to join must learn that a cluster exists, or it would
        // bootstrap another one.
        let ours = if self.cluster.is_some() { identity.wire_of_members() } else { identity.wire() };
        let wire = ours.agree(self.wire).map_err(refused)?;

        Ok(Challenge { node: identity.node(), wire, cluster, nonce })
    }

    /// Checks the challenge on the connecting side.
    pub(super) fn check(&self, challenge: &Challenge) -> Result<(), Refused> {
        let refused = |cause| Refused { cause, node: Some(challenge.node) };
        if self.expects.is_some_and(|node| node != challenge.node) {
            return Err(refused(Cause::WrongNode));
        }

        check_clusters(self.purpose, self.cluster, challenge.cluster).map_err(refused)?;

        let is_known = (self.wire.lowest..=self.wire.highest).contains(&challenge.wire);
        if is_known { Ok(()) } else { Err(refused(Cause::Version)) }
    }
}

impl Challenge {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = begin_message();
        out.push(self.wire);
        put_node_and_cluster(&mut out, self.node, self.cluster);
        out.extend_from_slice(&self.nonce);
        out.into()
    }

    pub(super) fn decode(input: &mut Bytes) -> Result<Self, Cause> {
        take_header(input)?;
        let wire = input.try_get_u8().map_err(malformed)?;
        let (node, cluster) = take_node_and_cluster(input)?;
        Ok(Self { node, wire, cluster, nonce: take_final_nonce(input)? })
    }
}

/// Everything that a proof covers: the hello and the challenge exactly as they were sent, and therefore the ids,
/// clusters, purpose and nonces.
pub(super) struct Transcript<'a> {
    pub(super) hello: &'a [u8],
    pub(super) challenge: &'a [u8],
    /// Keying material that binds the proofs to one TLS connection. `None` without TLS.
    pub(super) exporter: Option<Exporter>,
}

impl Transcript<'_> {
    /// Returns one proof for each secret, concatenated. There are two while the cluster changes its secret.
    pub(super) fn proofs(&self, secrets: &[Secret], end: End) -> Bytes {
        secrets.iter().flat_map(|secret| self.proof(secret, end)).collect()
    }

    /// Returns the first of these secrets that the other end has proved. Compares proofs in constant time.
    pub(super) fn proved<'a>(&self, secrets: &'a [Secret], end: End, received: &[u8]) -> Option<&'a Secret> {
        let (proofs, []) = received.as_chunks::<PROOF_BYTES>() else { return None };

        for secret in secrets {
            let expected = self.proof(secret, end);
            if proofs.iter().any(|proof| proof.ct_eq(&expected).into()) {
                return Some(secret);
            }
        }
        None
    }

    fn proof(&self, secret: &Secret, end: End) -> [u8; PROOF_BYTES] {
        let mut hasher = blake3::Hasher::new_keyed(secret.key());
        hasher.update(match end {
            End::Connecting => b"connecting",
            End::Accepting => b"accepting ",
        });

        hasher.update(&(self.hello.len() as u64).to_le_bytes());
        hasher.update(self.hello);
        hasher.update(self.challenge);

        // A challenge has a fixed length, so the exporter cannot be mistaken for a part of it.
        if let Some(exporter) = &self.exporter {
            hasher.update(exporter);
        }

        *hasher.finalize().as_bytes()
    }
}

/// Nodes of different clusters never communicate. Without a cluster, a node may only use control messages, to find one.
fn check_clusters(purpose: ConnectionPurpose, one: Option<u128>, other: Option<u128>) -> Result<(), Cause> {
    match (one, other) {
        (Some(one), Some(other)) if one != other => Err(Cause::OtherCluster),
        (Some(_), Some(_)) => Ok(()),
        _ if purpose == ConnectionPurpose::Control => Ok(()),
        _ => Err(Cause::NotMember),
    }
}

/// Encodes a refusal for the other side.
pub(super) fn encode_refusal(cause: Cause, node: NodeId) -> Bytes {
    let mut out = begin_message();
    out.push(cause as u8);
    out.extend_from_slice(&node.0.to_le_bytes());
    out.into()
}

/// Decodes a refusal of any version, because its reason must be understood even if nothing else is.
pub(super) fn decode_refusal(mut input: Bytes) -> Option<Refused> {
    if input.len() < REFUSAL_BYTES || input[..MAGIC.len()] != MAGIC {
        return None;
    }

    input.advance(HEADER_BYTES);
    let cause = Cause::from_code(input.get_u8())?;
    Some(Refused { cause, node: Some(NodeId(input.get_u128_le())) })
}

fn begin_message() -> Vec<u8> {
    let mut out = Vec::with_capacity(MESSAGE_BYTES_MAX);
    out.extend_from_slice(&MAGIC);
    out.push(HANDSHAKE_VERSION);
    out
}

fn take_header(input: &mut Bytes) -> Result<(), Cause> {
    if input.len() < HEADER_BYTES || input.split_to(MAGIC.len()) != MAGIC[..] {
        return Err(Cause::Malformed);
    }
    if input.get_u8() == HANDSHAKE_VERSION { Ok(()) } else { Err(Cause::Version) }
}

fn put_node_and_cluster(out: &mut Vec<u8>, node: NodeId, cluster: Option<u128>) {
    out.extend_from_slice(&node.0.to_le_bytes());
    put_option(out, cluster);
}

fn take_node_and_cluster(input: &mut Bytes) -> Result<(NodeId, Option<u128>), Cause> {
    let node = NodeId(input.try_get_u128_le().map_err(malformed)?);
    Ok((node, take_option(input)?))
}

/// Writes a flag byte and the value. `None` is written as zeros, so both cases have the same length.
fn put_option(out: &mut Vec<u8>, value: Option<u128>) {
    out.push(u8::from(value.is_some()));
    out.extend_from_slice(&value.unwrap_or_default().to_le_bytes());
}

fn take_option(input: &mut Bytes) -> Result<Option<u128>, Cause> {
    let is_some = input.try_get_u8().map_err(malformed)?;
    let value = input.try_get_u128_le().map_err(malformed)?;
    match is_some {
        0 if value == 0 => Ok(None),
        1 => Ok(Some(value)),
        _ => Err(Cause::Malformed),
    }
}

/// Reads the nonce and checks that nothing follows it.
fn take_final_nonce(input: &mut Bytes) -> Result<[u8; NONCE_BYTES], Cause> {
    <[u8; NONCE_BYTES]>::try_from(&input[..]).map_err(|_| Cause::Malformed)
}

fn malformed(_: bytes::TryGetError) -> Cause {
    Cause::Malformed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(node: u128, secret: &[u8], cluster: Option<u128>) -> Identity {
        let identity = Identity::new(NodeId(node), vec![Secret::new(secret)]);
        if let Some(cluster) = cluster {
            identity.set_cluster(cluster);
        }
        identity
    }

    fn hello(purpose: ConnectionPurpose, cluster: Option<u128>, expects: Option<u128>) -> Hello {
        Hello::new(&identity(1, b"s", cluster), purpose, expects.map(NodeId), [5; 32])
    }

    #[test]
    fn messages_come_back_as_they_were_and_are_small() {
        let hello = hello(ConnectionPurpose::Operations, Some(9), Some(2));
        let bytes = hello.encode();
        assert!(bytes.len() <= MESSAGE_BYTES_MAX);
        assert_eq!(Hello::decode(&mut bytes.clone()), Ok(hello.clone()));
        let challenge = hello.answer(&identity(2, b"s", Some(9)), [6; 32]).unwrap();
        assert_eq!(Challenge::decode(&mut challenge.encode()), Ok(challenge.clone()));
        assert_eq!(hello.check(&challenge), Ok(()));
        for len in 0..bytes.len() {
            assert_eq!(Hello::decode(&mut bytes.slice(..len)), Err(Cause::Malformed));
        }
    }

    #[test]
    fn another_version_is_recognised_whatever_follows() {
        let mut newer = b"RNDP".to_vec();
        newer.extend_from_slice(&[HANDSHAKE_VERSION + 1, 1, 2, 3]);
        assert_eq!(Hello::decode(&mut newer.into()), Err(Cause::Version));
    }

    #[test]
    fn two_releases_use_the_highest_version_that_both_know() {
        let agree = |ours: (u8, u8), theirs: (u8, u8)| {
            let [ours, theirs] = [ours, theirs].map(|(lowest, highest)| WireVersions { lowest, highest });
            let here = identity(2, b"s", Some(9)).with_wire(ours);
            let hello = Hello { wire: theirs, ..hello(ConnectionPurpose::Operations, Some(9), None) };
            let challenge = hello.answer(&here, [0; 32]).map_err(|refused| refused.cause)?;
            hello.check(&challenge).map(|()| challenge.wire).map_err(|refused| refused.cause)
        };
        assert_eq!((agree((1, 1), (1, 2)), agree((1, 2), (1, 1))), (Ok(1), Ok(1)));
        assert_eq!((agree((2, 4), (1, 3)), agree((2, 2), (2, 2))), (Ok(3), Ok(2)));
        assert_eq!((agree((3, 4), (1, 2)), agree((1, 2), (3, 4))), (Err(Cause::Version), Err(Cause::Version)));
    }

    #[test]
    fn both_sides_refuse_another_node_and_another_cluster() {
        let here = identity(2, b"s", Some(9));
        let cause = |hello: Hello| hello.answer(&here, [0; 32]).map(drop).map_err(|refused| refused.cause);
        assert_eq!(cause(hello(ConnectionPurpose::Operations, Some(9), Some(3))), Err(Cause::WrongNode));
        assert_eq!(cause(hello(ConnectionPurpose::Control, Some(8), None)), Err(Cause::OtherCluster));
        assert_eq!(cause(hello(ConnectionPurpose::Operations, None, Some(2))), Err(Cause::NotMember));
        assert_eq!(cause(hello(ConnectionPurpose::Control, None, Some(2))), Ok(()));

        let challenge = hello(ConnectionPurpose::Control, None, None).answer(&here, [0; 32]).unwrap();
        let cause = |hello: Hello| hello.check(&challenge).map_err(|refused| refused.cause);
        assert_eq!(cause(hello(ConnectionPurpose::Control, Some(9), Some(3))), Err(Cause::WrongNode));
        assert_eq!(cause(hello(ConnectionPurpose::Control, Some(8), Some(2))), Err(Cause::OtherCluster));
        assert_eq!(cause(hello(ConnectionPurpose::Operations, None, Some(2))), Err(Cause::NotMember));
    }

    fn transcript(exporter: Option<Exporter>) -> Transcript<'static> {
        Transcript { hello: b"hello", challenge: b"challenge", exporter }
    }

    #[test]
    fn a_proof_depends_on_secret_end_both_messages_and_the_tls_connection() {
        let (secrets, others) = ([Secret::new(b"s")], [Secret::new(b"t")]);
        let plain = transcript(None);
        let good = plain.proofs(&secrets, End::Connecting);
        assert!(plain.proved(&secrets, End::Connecting, &good).is_some());
        assert!(plain.proved(&others, End::Connecting, &good).is_none());
        assert!(plain.proved(&secrets, End::Accepting, &good).is_none());
        let shifted = Transcript { hello: b"helloc", challenge: b"hallenge", exporter: None };
        assert!(shifted.proved(&secrets, End::Connecting, &good).is_none());
        assert!(plain.proved(&secrets, End::Connecting, &good[..31]).is_none());
        assert!(plain.proved(&secrets, End::Connecting, b"").is_none());

        let bound = transcript(Some([7; 32]));
        let good = bound.proofs(&secrets, End::Connecting);
        assert!(bound.proved(&secrets, End::Connecting, &good).is_some());
        for other in [None, Some([8; 32])] {
            assert!(transcript(other).proved(&secrets, End::Connecting, &good).is_none());
        }
    }

    /// The previous release computes this proof, so it must not change.
    #[test]
    fn without_tls_and_with_one_secret_the_proof_is_that_of_the_first_release() {
        let mut hasher = blake3::Hasher::new_keyed(Secret::new(b"s").key());
        hasher.update(b"accepting ").update(&[5, 0, 0, 0, 0, 0, 0, 0]).update(b"hellochallenge");
        assert_eq!(transcript(None).proofs(&[Secret::new(b"s")], End::Accepting), hasher.finalize().as_bytes()[..]);
    }

    #[test]
    fn nodes_with_one_secret_in_common_accept_each_other() {
        let [old, new, third] = [b"a", b"b", b"c"].map(|secret| Secret::new(secret));
        let steps = [vec![old.clone()], vec![old.clone(), new.clone()], vec![new.clone(), old], vec![new], vec![third]];
        let accepts = |from: usize, to: usize| {
            let (from, to) = (&steps[from], &steps[to]);
            let (transcript, proofs) = (transcript(None), transcript(None).proofs(from, End::Connecting));
            let answer = transcript.proved(to, End::Connecting, &proofs).map(|secret| {
                let answer = transcript.proofs(std::slice::from_ref(secret), End::Accepting);
                transcript.proved(from, End::Accepting, &answer).is_some()
            });
            answer == Some(true)
        };
        for (one, other) in [(0, 0), (0, 1), (0, 2), (1, 2), (1, 3), (2, 3)] {
            assert!(accepts(one, other) && accepts(other, one), "steps {one} and {other}");
        }
        assert!(!accepts(0, 3) && !accepts(3, 0), "they have no secret in common");
        assert!(!accepts(2, 4) && !accepts(4, 2));
    }

    #[test]
    fn refusals_come_across() {
        for cause in Cause::ALL {
            let refused = decode_refusal(encode_refusal(cause, NodeId(4)));
            assert_eq!(refused, Some(Refused { cause, node: Some(NodeId(4)) }));
        }
        assert_eq!(decode_refusal(Bytes::from_static(b"<html>nginx is not a peer</html>")), None);
    }
}
