//! The rows of a data directory, as a store finds them.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, PartitionId, PartitionSet, Token};
use rondo_storage::Key;
use rondo_storage::engine::{Batch, Durability, Engine, Keyspace, MemoryEngine, Write};
use rondo_storage::store::{ListRange, Rebuild};
use xxhash_rust::xxh3::xxh3_64;

use crate::machines::{store, view};
use crate::objects::{sample_objects, with_checksum};

/// Steps of background work after which a store must be done.
const STEPS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 512 << 10;

/// Rows on disk: keyspace (1 byte), length of the key (1), length of the value (2), key, value. Their tokens and checksums
/// are put right.
pub fn stored_rows(bytes: &[u8]) {
    let (engine, mut rest, mut keys) = (Arc::new(MemoryEngine::new()), bytes, Vec::new());
    while let Some(row) = take_row(&mut rest) {
        keys.push((row.keyspace, row.key.clone()));
        let batch = Batch::from_iter([row]);
        engine.submit(0, batch, Durability::Fsync, Box::new(|_| ())).expect("an engine in memory takes every row");
    }
    let store = store(engine);
    store.set_agreed_time(u64::MAX);
    let mut steps = (0..STEPS_MAX).map(|_| store.recovery().rebuild());
    assert!(steps.any(|step| step == Rebuild::Finished), "the background work never ends");
    store.tick();
    for (keyspace, row) in keys {
        match keyspace {
            Keyspace::Objects => drop(Key::from_row(row).map(|key| (store.stored(&key), store.hints().stored(&key)))),
            Keyspace::Hints => {
                let target = row.first_chunk().map_or(0, |target| u128::from_be_bytes(*target));
                drop(store.hints().page(NodeId(target), None, 100, PAGE_BYTES_MAX));
            }
            Keyspace::Names => list(&store, &row),
            Keyspace::Meta => {}
        }
    }
    drop(store.scan_tokens((Token(0), Token(u64::MAX)), None, 100, PAGE_BYTES_MAX));
    drop((store.hints().counts(), store.hints().oldest(None), store.status()));
}

fn list(store: &rondo_storage::store::Store, name: &[u8]) {
    let bucket = name.split(|&byte| byte == 0).next().unwrap_or_default();
    let mut partitions = PartitionSet::empty(view().partitions());
    (0..partitions.of().get()).for_each(|partition| partitions.insert(PartitionId(partition)));
    let bucket = String::from_utf8_lossy(bucket).into_owned();
    let range = ListRange { bucket, selection: Default::default(), after: None, partitions, keys: Vec::new() };
    drop(store.list(&range, Epoch::ANY, 100, PAGE_BYTES_MAX));
}

fn take_row(rest: &mut &[u8]) -> Option<Write> {
    let (&[keyspace, key_len, low, high], after) = rest.split_first_chunk()?;
    let (key, after) = after.split_at_checked(key_len.max(1).into())?;
    let (value, after) = after.split_at_checked(u16::from_le_bytes([low, high]).into())?;
    *rest = after;
    let keyspace = Keyspace::ALL[usize::from(keyspace % 4)];
    let (key, value) = match keyspace {
        Keyspace::Objects => (with_token(key, 0), with_checksum(value)),
        Keyspace::Hints => (with_token(key, 16), hint(value)),
        Keyspace::Names | Keyspace::Meta => (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)),
    };
    Some(Write { keyspace, key, value: Some(value) })
}

/// Puts the token of a row key right, which begins at this offset.
fn with_token(key: &[u8], at: usize) -> Bytes {
    let mut key = key.to_vec();
    if let Some((token, names)) = key.get_mut(at..).and_then(|row| row.split_first_chunk_mut::<8>()) {
        let mut parts = names.splitn(2, |&byte| byte == 0);
        let (bucket, name) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        *token = Token::of(bucket, name).0.to_be_bytes();
    }
    key.into()
}

/// Puts the two checksums of a stored hint right.
fn hint(value: &[u8]) -> Bytes {
    match value.split_at_checked(17) {
        Some((header, envelope)) => {
            [&header[..9], &xxh3_64(&header[..9]).to_le_bytes(), &with_checksum(envelope)].concat().into()
        }
        None => Bytes::copy_from_slice(value),
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let row = |keyspace: u8, key: &[u8], value: &[u8]| {
        let [low, high] = (value.len() as u16).to_le_bytes();
        [&[keyspace, key.len() as u8, low, high], key, value].concat()
    };
    let key = Key::new("fruit", "apple").expect("the names are valid");
    let [one, several, register] = sample_objects().map(|object| object.encode());
    let hint = [&[1, 7, 0, 0, 0, 0, 0, 0, 0], &[0; 8][..], &one].concat();
    let target = [&2_u128.to_be_bytes()[..], key.row()].concat();
    let expiry = [b"expiry/", &2_u64.to_be_bytes()[..], key.row()].concat();
    let objects = [row(0, key.row(), &one), row(1, &key.name(), &[]), row(3, &expiry, &[])].concat();
    let dead = [row(0, key.row(), &several), row(3, &[b"dead/", &key.row()[..]].concat(), &[])].concat();
    let rounds = [row(0, key.row(), &register), row(3, b"rounds/\0\0", &[1, 0, 0, 0, 2, 0, 0, 0])].concat();
    vec![objects, dead, rounds, row(2, &target, &hint)]
}
