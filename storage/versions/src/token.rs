//! Context tokens: the opaque form in which clients hold a causal context. Byte table: `docs/internals/formats.md`.
//!
//! A node *seals* a context into a token for the `Rondo-Context` header of a response, and *opens* the token when a
//! later write brings it back. A write replaces the versions that its context covers, so tokens are authenticated and
//! tied to their object's `Key`. A token is these bytes in base64url, without padding:
//!
//! ```text
//! format (1) | hash of the Key (8) | [varint length | extra bytes] | context | MAC (16)
//! \________________________________ signed _______________________________/
//! ```
//!
//! A token can carry extra bytes beside the context, which this file does not interpret. For a document they are its
//! *seen fields*: hashes of the values that the client has read. For any other object they are cited receipts. The code
//! calls both `seen_fields`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use subtle::ConstantTimeEq;

use super::CausalContext;
use super::wire::{Reader, Sink};
use crate::Key;

/// The reason why a text is not a valid context for this key. Nothing was read or written.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TokenError {
    #[error("the context is longer than 4,096 bytes")]
    TooLong,
    #[error("the context was not issued by this cluster, or it was modified")]
    Forged,
    #[error("the context belongs to another key")]
    Foreign,
}

/// The format of a token with only a context.
const VERSION: u8 = 1;
/// The format in which the context is preceded by the length and the bytes of a document's
/// [seen fields](super::Object::seen_fields), or of another object's [citations](super::Object::citations).
const VERSION_WITH_SEEN_FIELDS: u8 = 2;
const KEY_HASH_BYTES: usize = 8;
/// Room for a token with a typical context. A longer one makes its buffer grow.
const USUAL_BYTES: usize = 128;
const MAC_BYTES: usize = 16;
/// The format version and the hash of the key.
const HEAD_BYTES: usize = 1 + KEY_HASH_BYTES;
/// The number of bytes in 4,096 characters of base64.
const BYTES_MAX: usize = ContextTokens::CHARS_MAX / 4 * 3;

/// Makes and checks context tokens. The MAC and the hash of the `Key` are both keyed BLAKE3 hashes.
///
/// The hash of the `Key` is a field of its own, so that a genuine token of another object (`Foreign`) can be
/// distinguished from a forged one. Both are rejected.
#[derive(Clone)]
pub struct ContextTokens {
    /// The secret for the MAC.
    secret: [u8; 32],
    /// The secret for the hash of the `Key`. It differs from `secret`, so that no `Key` can be chosen whose hash
    /// authenticates a token.
    key_secret: [u8; 32],
    /// Set only while the cluster changes its secret. Tokens made with that other secret are accepted as well.
    other: Option<Box<Self>>,
}

/// Decodes the context and the seen fields from the authenticated part of a token.
fn decode_content(signed: &[u8]) -> Option<(CausalContext, &[u8])> {
    let (head, rest) = signed.split_first_chunk::<HEAD_BYTES>()?;

    let mut reader = Reader::new(rest);
    let seen_fields = match head[0] {
        VERSION => &[][..],
        VERSION_WITH_SEEN_FIELDS => reader.sized().ok()?,
        _ => return None,
    };

    let context_start = rest.len() - reader.remaining();
    let context = CausalContext::decode(&rest[context_start..]).ok()?;
    Some((context, seen_fields))
}

impl ContextTokens {
    /// The maximum length of a token in characters.
    pub const CHARS_MAX: usize = 4_096;
    /// The maximum encoded size, in bytes, of a context that fits in a token whole: at least 64 actors with 200 unseen
    /// siblings.
    pub const CONTEXT_BYTES_MAX: usize = BYTES_MAX - HEAD_BYTES - MAC_BYTES;

    /// Derives both secrets from the cluster's secret and id, so that all nodes of a cluster make and accept the same
    /// tokens.
    pub fn new(cluster_secret: &[u8], cluster_id: u128) -> Self {
        let material = [cluster_secret, &cluster_id.to_le_bytes()].concat();
        Self {
            secret: blake3::derive_key("rondo 2026 context token authentication 1", &material),
            key_secret: blake3::derive_key("rondo 2026 context token row key 1", &material),
            other: None,
        }
    }

    /// Accepts the tokens of another secret as well, while a cluster changes its secret.
    #[must_use]
    pub fn accepting(self, other: Self) -> Self {
        Self { other: Some(Box::new(other)), ..self }
    }

    /// Makes the token for a response, at most 4,096 characters. A context above
    /// [`CONTEXT_BYTES_MAX`](Self::CONTEXT_BYTES_MAX) is cut to its newest ranges of dots. The client then counts as
    /// having seen less, which can leave an extra sibling but never loses a write.
    pub fn seal(&self, key: &Key, context: &CausalContext) -> String {
        if !context.fits() {
            // Rare. `[]` means that no dots are preferred over the newest ones.
            return self.seal(key, &context.clone().fitted([]));
        }
        self.encode_and_sign(key, context, &[])
    }

    /// Like [`seal`](Self::seal), with the [seen fields](super::Object::seen_fields) of a document or the cited
    /// receipts of another object. They are left out if they do not fit beside the context.
    pub fn seal_with_seen_fields(&self, key: &Key, context: &CausalContext, seen_fields: &[u8]) -> String {
        let length_prefix_bytes = size_of::<u16>();
        let fits = context.encoded_len() + length_prefix_bytes + seen_fields.len() <= Self::CONTEXT_BYTES_MAX;
        if fits { self.encode_and_sign(key, context, seen_fields) } else { self.seal(key, context) }
    }

    /// Makes a token from content that is known to fit.
    fn encode_and_sign(&self, key: &Key, context: &CausalContext, seen_fields: &[u8]) -> String {
        let version = if seen_fields.is_empty() { VERSION } else { VERSION_WITH_SEEN_FIELDS };

        let mut bytes = Vec::with_capacity(USUAL_BYTES + seen_fields.len());
        bytes.push(version);
        bytes.extend_from_slice(&self.key_hash(key));
        if !seen_fields.is_empty() {
            bytes.put_sized(seen_fields);
        }
        context.encode_into(&mut bytes);

        let mac = self.mac(&bytes);
        bytes.extend_from_slice(&mac);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a client's token. Its content is read only after it has been authenticated.
    pub fn open(&self, key: &Key, token: &str) -> Result<CausalContext, TokenError> {
        self.open_with_seen_fields(key, token).map(|(context, _)| context)
    }

    /// Like [`open`](Self::open). Also returns the seen fields, which are empty if the token has none.
    pub fn open_with_seen_fields(&self, key: &Key, token: &str) -> Result<(CausalContext, Bytes), TokenError> {
        let opened = self.open_own(key, token);

        // A token that this secret does not authenticate may have been made with the other one.
        if let Err(TokenError::Forged) = opened
            && let Some(other) = &self.other
        {
            return other.open_with_seen_fields(key, token);
        }
        opened
    }

    /// Opens a token with this secret alone.
    fn open_own(&self, key: &Key, token: &str) -> Result<(CausalContext, Bytes), TokenError> {
        if token.len() > Self::CHARS_MAX {
            return Err(TokenError::TooLong);
        }

        let mut buffer = [0; BYTES_MAX];
        let len = URL_SAFE_NO_PAD.decode_slice(token, &mut buffer).map_err(|_| TokenError::Forged)?;
        let (signed, mac) = buffer[..len].split_last_chunk::<MAC_BYTES>().ok_or(TokenError::Forged)?;

        let is_authentic = bool::from(self.mac(signed).ct_eq(mac));
        if !is_authentic {
            return Err(TokenError::Forged);
        }

        let (context, seen_fields) = decode_content(signed).ok_or(TokenError::Forged)?;
        let key_hash = &signed[1..HEAD_BYTES];
        if *key_hash != self.key_hash(key) {
            return Err(TokenError::Foreign);
        }
        Ok((context, Bytes::copy_from_slice(seen_fields)))
    }

    /// Decodes a token without the secret, and so without any check. Only for a program that has just got it from a
    /// node.
    pub fn peek(token: &str) -> Option<CausalContext> {
        let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (signed, _mac) = bytes.split_last_chunk::<MAC_BYTES>()?;
        let (context, _seen_fields) = decode_content(signed)?;
        Some(context)
    }

    fn key_hash(&self, key: &Key) -> [u8; KEY_HASH_BYTES] {
        truncated(blake3::keyed_hash(&self.key_secret, key.row()))
    }

    fn mac(&self, signed: &[u8]) -> [u8; MAC_BYTES] {
        truncated(blake3::keyed_hash(&self.secret, signed))
    }
}

/// The first `N` bytes of a hash.
fn truncated<const N: usize>(hash: blake3::Hash) -> [u8; N] {
    *hash.as_bytes().first_chunk().expect("N is at most 32, the length of the hash")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A later release may sign another format with the same secret. The token is then refused, not misread.
    #[test]
    fn another_format_under_a_right_authentication_is_refused() {
        let tokens = ContextTokens::new(b"a secret", 42);
        let key = Key::new("fruit", "a").unwrap();
        let with_version = |version: u8| {
            let mut bytes = vec![version];
            bytes.extend_from_slice(&tokens.key_hash(&key));
            CausalContext::default().encode_into(&mut bytes);
            bytes.extend_from_slice(&tokens.mac(&bytes));
            URL_SAFE_NO_PAD.encode(bytes)
        };
        assert_eq!(tokens.open(&key, &with_version(VERSION)), Ok(CausalContext::default()));
        assert_eq!(tokens.open(&key, &with_version(VERSION_WITH_SEEN_FIELDS + 1)), Err(TokenError::Forged));
    }
}
