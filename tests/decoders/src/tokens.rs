//! Texts that clients keep and send back: context tokens and the cursors of listings.

use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use rondo_http::fuzzing::{open_cursor, seal_cursor};
use rondo_storage::Key;
use rondo_storage::versions::{ActorId, CausalContext, ContextTokens, Dot, Metadata, Object, Sibling};
use xxhash_rust::xxh3::xxh3_64;

use crate::objects::sample_objects;

const SECRET: &[u8] = b"a secret";
const CLUSTER: u128 = 42;

/// What makes tokens, and the two keys that it derives, by their description in docs/internals/formats.md.
struct Keys {
    tokens: ContextTokens,
    rows: [u8; 32],
    authentication: [u8; 32],
}

fn keys() -> &'static Keys {
    static KEYS: OnceLock<Keys> = OnceLock::new();
    KEYS.get_or_init(|| {
        let material = [SECRET, &CLUSTER.to_le_bytes()].concat();
        Keys {
            tokens: ContextTokens::new(SECRET, CLUSTER),
            rows: blake3::derive_key("rondo 2026 context token row key 1", &material),
            authentication: blake3::derive_key("rondo 2026 context token authentication 1", &material),
        }
    })
}

/// A context token as a client sends it, and then the bytes as the context of a token with a valid authentication.
pub fn context_token(bytes: &[u8]) {
    let tokens = &keys().tokens;
    let key = Key::new("fruit", "apple").expect("the names are valid");
    let sent = std::str::from_utf8(bytes).ok().map(|token| (token, tokens.open(&key, token)));
    if let Some((token, Ok(context))) = sent {
        assert_eq!(tokens.seal(&key, &context), token);
    }
    if let Ok(context) = tokens.open(&key, &signed(&key, bytes)) {
        let mut encoded = Vec::new();
        context.encode_into(&mut encoded);
        assert_eq!(encoded, bytes, "a context has one encoding");
        assert_eq!(tokens.open(&key, &tokens.seal(&key, &context)), Ok(context.clone()));
        check_set(&context);
        sample_objects().into_iter().for_each(|object| check_write(object, &context));
    }
}

fn signed(key: &Key, context: &[u8]) -> String {
    let row = blake3::keyed_hash(&keys().rows, key.row());
    let mut token = [&[1], &row.as_bytes()[..8], context].concat();
    let authentication = blake3::keyed_hash(&keys().authentication, &token);
    token.extend_from_slice(&authentication.as_bytes()[..16]);
    URL_SAFE_NO_PAD.encode(token)
}

/// A context is a set.
fn check_set(context: &CausalContext) {
    let mut joined = context.clone();
    joined.join(context);
    assert_eq!(&joined, context);
    let highest: CausalContext = context.actors().map(|(actor, counter)| Dot { actor, counter }).collect();
    assert!(context.covers(&highest) && context.covers(&CausalContext::default()));
}

/// A write with the context leaves an object that can be stored. An old copy of the object changes nothing then.
fn check_write(old: Object, context: &CausalContext) {
    let dot = Dot { actor: ActorId(1), counter: 1 << 20 };
    if context.contains(dot) {
        return;
    }
    let mut object = old.clone();
    object.update(context, Sibling { dot, value: Some(Bytes::from_static(b"v")), metadata: Metadata::default() });
    assert!(object.context.covers(context) && object.dots().any(|held| held == dot));
    assert_eq!(Object::decode(&object.encode()).as_ref(), Ok(&object));
    let written = object.clone();
    object.merge(old);
    assert_eq!(object, written);
}

/// A cursor as a client sends it, and then the bytes as the key of a cursor with a valid checksum.
pub fn cursor(bytes: &[u8]) {
    let (bucket, prefix) = ("fruit", "a");
    let sent = std::str::from_utf8(bytes).ok().and_then(|cursor| Some((cursor, open_cursor(bucket, prefix, cursor)?)));
    if let Some((cursor, key)) = sent {
        assert_eq!(seal_cursor(bucket, prefix, &key), cursor);
    }
    let sum = xxh3_64(&[bucket.as_bytes(), &[0], prefix.as_bytes(), &[255], bytes].concat());
    let cursor = URL_SAFE_NO_PAD.encode([&[1], bytes, &sum.to_le_bytes()].concat());
    if let Some(key) = open_cursor(bucket, prefix, &cursor) {
        assert_eq!((key.as_bytes(), seal_cursor(bucket, prefix, &key)), (bytes, cursor));
    }
}

pub(crate) fn context_seeds() -> Vec<Vec<u8>> {
    let dots = [(1, 1), (1, 2), (1, 5), (7, 1 << 40), (u64::MAX, u64::MAX)];
    let context: CausalContext =
        dots.map(|(actor, counter)| Dot { actor: ActorId(actor), counter }).into_iter().collect();
    let mut encoded = Vec::new();
    context.encode_into(&mut encoded);
    let key = Key::new("fruit", "apple").expect("the names are valid");
    vec![keys().tokens.seal(&key, &context).into_bytes(), encoded]
}

pub(crate) fn cursor_seeds() -> Vec<Vec<u8>> {
    vec![seal_cursor("fruit", "a", "apple").into_bytes(), "a/\u{e9}".into()]
}
