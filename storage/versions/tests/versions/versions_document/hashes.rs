//! D3. A PUT with a context writes each value that its client has changed, even if the new value has the old one's hash.

use rondo_ring::ClusterVersion;
use rondo_storage_versions::document::{Action, Fields};
use rondo_storage_versions::{CausalContext, ContextTokens, Key, Metadata};
use serde_json::{Value, json};

use super::replicas::{Replicas, SECOND, Token, add, patch, put, request};

/// At the field `balance`, the hashes of these two numbers are equal in their lower 32 bits.
const OLD: u64 = 102_278;
const NEW: u64 = 164_210;
/// With the second number of further values, a hash stands for a group.
const SIZES: [usize; 2] = [1, 2_000];
const VERSIONS: [ClusterVersion; 2] = [ClusterVersion::EXACT_WRITES, ClusterVersion::LONG_HASHES];

fn items(count: usize) -> Value {
    Value::from_iter((0..count).map(|item| (format!("item{item}"), 1)))
}

fn with(mut document: Value, name: &str, value: u64) -> Value {
    document[name] = value.into();
    document
}

fn account(further: usize, balance: u64) -> Value {
    with(items(further), "balance", balance)
}

/// What a GET gives a client in a cluster of this version.
fn read(replicas: &Replicas, version: ClusterVersion) -> Token {
    let seen = replicas.copies[0].seen().into_owned();
    let seen_fields = replicas.copies[0].seen_fields_at(version, &seen);
    (seen, seen_fields)
}

#[test]
fn the_stored_value_shows_a_change_that_a_short_hash_hides() {
    let [old, new] = [OLD, NEW].map(|balance| read(&Replicas::after(&put(account(1, balance))), VERSIONS[0]).1);
    assert_eq!(old, new, "the short hashes are equal");
    for (version, further) in VERSIONS.into_iter().flat_map(|version| SIZES.map(|size| (version, size))) {
        let mut replicas = Replicas::after(&put(account(further, OLD)));
        replicas.write(0, &put(account(further, NEW)).having(&read(&replicas, version)));
        assert_eq!(replicas.json(0)["balance"], NEW, "version {version}, {further} further values");
    }
}

#[test]
fn it_does_so_after_all_other_values_have_changed() {
    for (version, further) in VERSIONS.into_iter().flat_map(|version| SIZES.map(|size| (version, size))) {
        let mut replicas = Replicas::after(&put(account(further, OLD)));
        let token = read(&replicas, version);
        let others = Value::from_iter((0..further).map(|item| (format!("item{item}"), 2)));
        replicas.write(0, &patch(&others));
        replicas.write(0, &put(account(further, NEW)).having(&token));
        assert!(replicas.json(0) == with(others, "balance", NEW), "version {version}, {further} further values");
    }
}

#[test]
fn it_does_so_after_the_document_has_expired() {
    for version in VERSIONS {
        let mut replicas = Replicas::after(&put(account(0, OLD)).lasting(10));
        let token = read(&replicas, version);
        replicas.now_us += 20 * SECOND;
        replicas.write(0, &patch(json!({"note": 1})));
        replicas.write(0, &put(account(0, NEW)).having(&token));
        assert_eq!(replicas.json(0), json!({"balance": NEW, "note": 1}), "version {version}");
    }
}

#[test]
fn the_hash_of_one_field_says_nothing_about_another() {
    // The short hash of this total is that of one of the items.
    const TOTAL: u64 = 19_881_404;
    for version in VERSIONS {
        for before in [items(200), with(items(200), "total", 5)] {
            let mut replicas = Replicas::after(&put(&before));
            replicas.write(0, &put(with(before, "total", TOTAL)).having(&read(&replicas, version)));
            assert_eq!(replicas.json(0)["total"], TOTAL, "version {version}");
        }
    }
}

#[test]
fn a_long_hash_shows_a_change_of_a_value_that_is_gone() {
    for concurrent in [patch(json!({"balance": 0})), patch(json!({"balance": null})), request(Action::Delete)] {
        let mut replicas = Replicas::after(&put(account(1, OLD)));
        let token = read(&replicas, ClusterVersion::LONG_HASHES);
        replicas.write(0, &concurrent);
        replicas.write(0, &put(account(1, NEW)).having(&token));
        assert_eq!(replicas.json(0), account(1, NEW), "{concurrent:?}");
    }
}

#[test]
fn hashes_of_both_lengths_leave_a_concurrent_change_alone() {
    for (version, further) in VERSIONS.into_iter().flat_map(|version| SIZES.map(|size| (version, size))) {
        let mut replicas = Replicas::after(&put(account(further, OLD)));
        let token = read(&replicas, version);
        replicas.write(0, &patch(json!({"balance": 0})));
        replicas.write(0, &put(with(account(further, OLD), "item0", 2)).having(&token));
        let shown = replicas.json(0);
        assert_eq!([&shown["balance"], &shown["item0"]], [0, 2], "version {version}, {further} further values");
    }
}

#[test]
fn two_clients_can_change_the_same_field_among_256() {
    let mut replicas = Replicas::after(&put(account(255, OLD)));
    let token = read(&replicas, ClusterVersion::LONG_HASHES);
    replicas.write(0, &patch(json!({"balance": 0})));
    replicas.write(0, &put(account(255, NEW)).having(&token));
    assert_eq!((&replicas.json(0)["balance"], replicas.copies[0].conflicts().count()), (&json!(NEW), 1));
}

/// Release 0.3.0 reads a count, that many hashes of 4 bytes, and notes.
#[test]
fn before_cluster_version_9_a_sight_keeps_its_bytes() {
    let fields = Fields::of_document(account(0, OLD).to_string().as_bytes()).unwrap();
    let seen_fields = fields.seen_fields_at(VERSIONS[0], &CausalContext::default(), &Metadata::default());
    assert_eq!(seen_fields, [1, 55, 94, 42, 187, 0, 0, 0, 0, 0, 0, 0, 128, 2]);
}

/// A default nginx has 4 KiB for the head of a response. The other headers of a read take less than 700 bytes.
#[test]
fn a_context_leaves_room_for_the_other_headers() {
    let (tokens, key) = (ContextTokens::new(b"a secret", 1), Key::new("b", "k").unwrap());
    for (values, counters, metadata) in [(256, 0, 0), (9_000, 0, 0), (9_000, 0, 2_000), (1, 120, 0), (200, 120, 500)] {
        let mut write = put(items(values));
        write.metadata.user.push(("note".into(), vec![b'x'; metadata].into()));
        let mut replicas = Replicas::after(&write);
        for counter in 0..counters {
            replicas.write(0, &add(&format!("n{counter}"), 1 << 40));
            if counter % 10 == 0 {
                replicas.crash(0);
            }
        }
        let (seen, seen_fields) = read(&replicas, ClusterVersion::LONG_HASHES);
        let token = tokens.seal_with_seen_fields(&key, &seen, &seen_fields);
        assert_eq!(tokens.open_with_seen_fields(&key, &token), Ok((seen, seen_fields.into())));
        assert!(token.len() + metadata <= 4_096 - 700, "{} characters for {values} and {counters}", token.len());
    }
}
