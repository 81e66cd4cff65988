//! Documents without a store: the laws of the merge, TTLs, and the size after many writes.

mod expiry;
mod hashes;
mod histories;
mod races;
mod replicas;

use rondo_ring::Random;
use rondo_storage_versions::document::{Action, Author, Edit, Fields, Path, ReplicaAssumptions};
use rondo_storage_versions::{ActorId, CausalContext, Dot, Metadata, Object};
use serde_json::Value;

fn patch(text: &str) -> Edit {
    Edit::new(Action::Patch(Fields::of_patch(text.as_bytes()).unwrap()))
}

fn add(name: &str) -> Edit {
    Edit::new(Action::Add(Path::new(&[name.into()]).unwrap(), 1))
}

/// The object after a blind write by this instance at this time, which asks for this expiry time.
fn edited(object: &Object, (actor, counter): (u64, u64), edit: &Edit, expires_us: u64) -> Object {
    let (mut object, metadata, stable) = (object.clone(), Metadata::default(), CausalContext::default());
    let author = Author { expires_us, ..Author::new(Dot { actor: ActorId(actor), counter }, &metadata, &stable) };
    object.edit_on(edit, &author, ReplicaAssumptions { is_exact: true, ..ReplicaAssumptions::default() }).unwrap();
    object
}

fn merged(one: &Object, other: &Object) -> Object {
    let mut merged = one.clone();
    merged.merge(other.clone());
    merged
}

fn text(object: &Object, now_us: u64) -> String {
    let mut object = object.clone();
    object.render();
    object.live(now_us).map(|version| String::from_utf8_lossy(version.value.as_ref().unwrap())).collect()
}

/// V1 and V5.
#[test]
fn merges_in_any_order_give_the_same_bytes() {
    let patches = [r#"{"a":1}"#, r#"{"a":{"x":2}}"#, r#"{"a":null}"#, r#"{"a":{"x":null},"n":0}"#, r#"{"n":null}"#];
    let edits = Vec::from_iter(patches.map(patch).into_iter().chain([add("n"), add("n"), Edit::new(Action::Delete)]));
    let (mut random, mut replicas) = (Random::new(1), [(); 3].map(|()| Object::default()));
    for time in 1..1_000 {
        let (at, other) = (random.index(3), random.index(3));
        replicas[at] = match random.chance(300) {
            true => merged(&replicas[at], &replicas[other]),
            false => edited(&replicas[at], (at as u64 + 1, 10 * time), &edits[random.index(edits.len())], 0),
        };
        let [a, b, c] = &replicas;
        let all = merged(&merged(a, b), c);
        assert_eq!(all.encode(), merged(&merged(c, a), &merged(b, c)).encode());
        assert!(all.dominates(a) && a.dominates(&all) == (*a == all));
        assert_eq!(Object::decode(&all.encode()), Ok(all));
    }
}

/// D2.
#[test]
fn a_counter_that_is_set_during_an_increment_keeps_only_that_one() {
    let counted = (1..=5).fold(Object::default(), |object, time| edited(&object, (1, 10 * time), &add("n"), 0));
    let (set, more) = (edited(&counted, (2, 100), &patch(r#"{"n":50}"#), 0), edited(&counted, (1, 100), &add("n"), 0));
    assert_eq!(text(&merged(&set, &more), 0), r#"{"n":51}"#);
}

/// D2, before cluster version 8.
#[test]
fn a_busy_counter_remembers_its_recent_keys_and_shrinks_afterwards() {
    let add_once = |object: &mut Object, key: u64, at_ms: u64| {
        let metadata = Metadata { write_id: 1 << 63 | key << Metadata::CONTENT_BITS, ..Metadata::default() };
        let (dot, stable) = (Dot { actor: ActorId(1), counter: 1_000 * at_ms }, object.context.clone());
        object.edit(&add("n"), &Author::new(dot, &metadata, &stable)).unwrap();
        object.encode().len()
    };
    let mut counter = Object::default();
    let sizes = Vec::from_iter((1..=600).map(|key| add_once(&mut counter, key, key)));
    add_once(&mut counter, 1, 14_000);
    assert_eq!(text(&counter, 0), r#"{"n":600}"#);
    let calm = (601..=1_000).map(|key| add_once(&mut counter, key, 20_000 + 100 * key)).last().unwrap();
    assert!(calm < sizes[300], "{calm} bytes");
    assert!(add_once(&mut counter, 1_001, 500_000) <= 2 * sizes[0]);
}

/// D4.
#[test]
fn a_refresh_outlasts_a_patch_but_no_delete_and_expired_fields_stay_away() {
    let session = edited(&Object::default(), (1, 10), &patch(r#"{"a":1}"#), 100);
    let refreshed = edited(&session, (1, 20), &Edit::new(Action::Refresh), 200);
    let both = merged(&refreshed, &edited(&session, (2, 30), &patch(r#"{"b":2}"#), 0));
    assert_eq!([text(&both, 199), text(&both, 200)], [r#"{"a":1,"b":2}"#, ""]);
    assert!(!merged(&refreshed, &edited(&session, (2, 15), &Edit::new(Action::Delete), 0)).has_value());
    let unaware = edited(&Object::default(), (3, 300), &patch(r#"{"c":3}"#), 0);
    assert_eq!(text(&merged(&both, &unaware), 300), r#"{"c":3}"#);
}

/// Patches, sets and counts in a document of 1 KiB through three instances. Returns its size when new, and at its largest.
fn sizes_during(writes: u64) -> (usize, usize) {
    let fields = Value::from_iter((0..32).map(|field| (format!("field-{field}"), "x".repeat(18)))).to_string();
    let mut object = edited(&Object::default(), (1, 1 << 50), &patch(&fields), 0);
    let (mut random, new, mut largest) = (Random::new(2), object.encode().len(), 0);
    for turn in 1..=writes {
        let edit = match random.below(100) {
            0 => patch(r#"{"views":0}"#),
            1..50 => add(["views", "likes"][random.index(2)]),
            _ => patch(&format!(r#"{{"field-{}":"{turn:018}"}}"#, random.below(32))),
        };
        object = edited(&object, (1 + random.below(3), (1 << 50) + 100_000 * turn), &edit, 0);
        largest = largest.max(object.encode().len());
    }
    (new, largest)
}

#[test]
fn a_document_does_not_grow_with_its_writes() {
    let (new, largest) = sizes_during(3_000);
    assert!(largest <= 2 * new, "{new} bytes became {largest}");
}

#[test]
#[ignore = "takes minutes unless it is optimised: make bench-documents"]
#[allow(clippy::print_stdout, reason = "a measurement")]
fn manual_a_document_after_a_million_writes() {
    let (new, largest) = sizes_during(1_000_000);
    println!("new: {new} bytes; the largest of a million writes: {largest} bytes");
    assert!(largest <= 2 * new);
}
