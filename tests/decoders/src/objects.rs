//! Envelopes of objects, on disk and between nodes.

use bytes::Bytes;
use rondo_storage::versions::{ActorId, CausalContext, Conflict, Dot, Metadata, Object, PastWrite, Round, Sibling};
use xxhash_rust::xxh3::xxh3_64;

const NOW_US: u64 = 1_750_000_000_000_000;

/// An envelope, with its checksum put right.
pub fn object(bytes: &[u8]) {
    drop(Object::decode(&Bytes::copy_from_slice(bytes)));
    let envelope = with_checksum(bytes);
    let Ok(object) = Object::decode(&envelope) else { return };
    assert_eq!(object.encode(), envelope, "an object has one encoding");
    assert_eq!(Object::decode_verified(&envelope).as_ref(), Ok(&object));
    check_merges(&object);
    check_reads(&object);
}

/// Replaces the last eight bytes of an envelope by the right checksum.
pub(crate) fn with_checksum(envelope: &[u8]) -> Bytes {
    let body = &envelope[..envelope.len().saturating_sub(8)];
    [body, &xxh3_64(body).to_le_bytes()].concat().into()
}

/// A merge changes nothing the second time.
fn check_merges(object: &Object) {
    let mut other = Object::default();
    let sibling = |counter| Sibling {
        dot: Dot { actor: ActorId(7), counter },
        value: Some(Bytes::from_static(b"v")),
        metadata: Metadata { write_id: 9, ..Metadata::default() },
    };
    other.update(&CausalContext::default(), sibling(3));
    for (mut merged, added) in [(object.clone(), object), (object.clone(), &other), (other.clone(), object)] {
        merged.merge(added.clone());
        let once = merged.clone();
        assert!(merged.dominates(added));
        merged.merge(added.clone());
        assert_eq!(merged, once);
        assert_eq!(Object::decode(&merged.encode()).as_ref(), Ok(&merged));
        drop(merged.unseen_by_write(added));
    }
}

/// What a reader or a listing gets.
fn check_reads(object: &Object) {
    for conflict in [Conflict::Siblings, Conflict::Lww] {
        assert_eq!(object.etag(NOW_US, conflict).is_some(), object.shown(NOW_US, conflict).next().is_some());
    }
    let summary = object.clone().summary();
    assert_eq!(Object::decode(&summary.encode()), Ok(summary));
    assert!(object.context.covers(&object.seen()));
    if let Some(dot) = object.dots().next() {
        assert!(object.context.covers(&object.answer_context(&CausalContext::default(), dot)));
    }
    let _ = object.clone().into_register().number(NOW_US);
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut later = sample_objects();
    later.iter_mut().for_each(|object| object.generation = object.generation.next());
    sample_objects().iter().chain(&later).map(|object| object.encode().to_vec()).collect()
}

/// An object with all kinds of metadata, one with siblings and a tombstone, and a register.
pub(crate) fn sample_objects() -> [Object; 3] {
    let text = Bytes::from_static;
    let sibling = |actor, counter, metadata| Sibling {
        dot: Dot { actor: ActorId(actor), counter },
        value: Some(text(b"red")),
        metadata,
    };
    let metadata = Metadata {
        content_type: text(b"text/plain"),
        content_encoding: text(b"gzip"),
        user: [(text(b"a"), text(b"1")), (text(b"b"), text(b"2"))].into_iter().collect(),
        modified_us: 1,
        expires_us: 2,
        write_id: 3,
        past_writes: Vec::new(),
        is_overwrite: true,
        is_restored: true,
        site: None,
        renewed_us: 4,
        first_counter: 1,
        intent: None,
    };
    let (mut one, mut several, mut register) = (Object::default(), Object::default(), Object::default());
    one.update(&CausalContext::default(), sibling(1, 1, metadata));
    for actor in 1..=3 {
        let duplicate = Metadata { write_id: actor / 2, ..Metadata::default() };
        several.update(&CausalContext::default(), sibling(actor, 5 * actor, duplicate));
    }
    let deleted = Sibling { value: None, ..sibling(9, 100, Metadata::default()) };
    several.update(&CausalContext::default(), deleted);
    let past_writes = vec![PastWrite { id: 5, counter: 1 << 32, sum: Some(-7), at_ms: 9 }];
    let written = Sibling { dot: Round(1).dot(2), ..sibling(0, 1, Metadata { past_writes, ..Metadata::default() }) };
    register.update(&CausalContext::default(), written);
    [one, several, register]
}
