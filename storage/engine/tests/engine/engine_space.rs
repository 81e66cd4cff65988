//! E8: whatever has filled a volume, deleting keys frees it again.

use std::fs;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use rondo_ring::Random;
use rondo_storage_engine::{Batch, DiskEngine, Durability, Engine, EngineError, EngineOptions, Keyspace, Write};

use crate::engine_support::{commit_with, copy_dir, from_env, within};
use crate::small_disk::SmallDisk;

const MIB: u64 = 1 << 20;
const VALUE_BYTES_MAX: u64 = 4 * MIB;

/// A small file system with an engine's directory.
struct Volume {
    disk: SmallDisk,
    bytes: u64,
    reserve_bytes: u64,
}

impl Volume {
    fn new(bytes: u64) -> Self {
        let disk = SmallDisk::mount(&bytes.to_string()).expect("root can mount a file system");
        Self { disk, bytes, reserve_bytes: bytes / 20 }
    }

    fn path(&self) -> &Path {
        self.disk.0.path()
    }

    fn open(&self) -> DiskEngine {
        let options = EngineOptions { reclaim_after_ms: 100, ..EngineOptions::default() };
        let engine = DiskEngine::open(&self.path().join("engine"), &options).unwrap();
        engine.set_reserve(self.reserve_bytes);
        engine
    }

    fn available(&self) -> u64 {
        fs4::available_space(self.path()).unwrap()
    }

    /// Acts as another program.
    fn fill_until(&self, available: u64) {
        let len = usize::try_from(self.available() - available).unwrap();
        fs::write(self.path().join("ballast"), vec![0; len]).unwrap();
    }
}

/// Returns bytes that do not compress.
fn noise() -> Bytes {
    let mut random = Random::new(1);
    (0..VALUE_BYTES_MAX / 8).flat_map(|_| random.bits().to_le_bytes()).collect()
}

fn row(number: u64, value: Option<Bytes>) -> Batch {
    let key = number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes().to_vec().into();
    Batch::from_vec(vec![Write { keyspace: Keyspace::Objects, key, value }])
}

/// Queues values without waiting for any, until many were refused. Every value that is accepted must be written.
fn burst(engine: &DiskEngine, mut random: Random, noise: &Bytes, keys: u64, len_max: u64) {
    let (done, results) = mpsc::channel();
    let mut refusals = 0;
    for _ in 0..2 * keys {
        let len = usize::try_from(1 + random.below(len_max)).unwrap();
        let batch = row(random.below(keys), Some(noise.slice(..len)));
        let done = done.clone();
        let done = Box::new(move |result| done.send(result).unwrap());

        match engine.submit_values(engine.generation(), batch, Durability::Interval, done) {
            Ok(()) => continue,
            Err(EngineError::DiskFull) => refusals += 1,
            Err(error) => assert_eq!(error, EngineError::Busy),
        }
        if refusals == 100 {
            break;
        }
        std::thread::park_timeout(Duration::from_millis(1));
    }

    drop(done);
    results.iter().for_each(|result| assert_eq!(result, Ok(())));
}

/// Replaces the values by tombstones, as the store does.
fn delete(engine: &DiskEngine, keys: std::ops::Range<u64>) {
    for number in keys {
        let tombstone = || row(number, Some(Bytes::from_static(&[0; 60])));
        within(30, "room for a delete", || commit_with(engine, tombstone(), Durability::Interval).is_ok());
    }
}

fn assert_recovers(volume: &Volume, engine: &DiskEngine, available: u64) {
    within(30, "free space", || volume.available() >= available);
    within(30, "room for values", || !engine.is_short_of_space() && !engine.status().failing);
}

#[test]
#[ignore = "needs root, to mount a small file system"]
fn e8_after_any_load_on_any_volume_deletes_free_the_disk() {
    let noise = noise();
    for seed in 0..from_env("RONDO_SEEDS", 6) {
        let mut random = Random::new(seed);
        let mut volume = Volume::new((16 + random.below(80)) * MIB);
        if seed % 4 == 3 {
            volume.reserve_bytes = 0;
        }
        let len_max = [VALUE_BYTES_MAX, 300_000, 20_000][usize::try_from(seed % 3).unwrap()];
        // Their values take twice the volume.
        let keys = 4 * volume.bytes / len_max;

        let mut engine = volume.open();
        if random.below(3) > 0 {
            engine.keep_values_apart();
        }
        for _ in 0..3 {
            std::thread::scope(|scope| {
                for _ in 0..=random.below(8) {
                    let (own, engine, noise) = (Random::new(random.bits()), &engine, &noise);
                    scope.spawn(move || burst(engine, own, noise, keys, len_max));
                }
            });
            if random.below(2) == 0 {
                drop(engine);
                engine = volume.open();
            }
        }
        assert!(volume.available() < volume.bytes / 4 * 3, "seed {seed}: the load was too light");

        delete(&engine, 0..keys);
        assert_recovers(&volume, &engine, volume.bytes / 4 * 3);
    }
}

/// A release without E8 left such volumes behind.
#[test]
#[ignore = "needs root, to mount a small file system"]
fn a_volume_without_room_to_flush_its_log_is_freed_by_deleting_what_is_in_the_log() {
    let (elsewhere, noise) = (tempfile::tempdir().unwrap(), noise());
    let engine = DiskEngine::open(elsewhere.path(), &EngineOptions::default()).unwrap();
    for number in 0..4 {
        commit_with(&engine, row(number, Some(noise.clone())), Durability::Interval).unwrap();
    }
    commit_with(&engine, row(4, Some("stays".into())), Durability::Interval).unwrap();
    drop(engine);

    let volume = Volume::new(32 * MIB);
    copy_dir(elsewhere.path(), &volume.path().join("engine"));
    volume.fill_until(MIB);
    let engine = volume.open();
    assert!(engine.is_short_of_space() && engine.has_room_for_deletes());

    delete(&engine, 0..4);
    assert_recovers(&volume, &engine, 15 * MIB);
    assert_eq!(engine.get(Keyspace::Objects, &row(4, None)[0].key), Ok(Some("stays".into())));
}

#[test]
#[ignore = "needs root, to mount a small file system"]
fn a_volume_that_another_program_has_filled_is_freed_by_deletes() {
    let (volume, noise) = (Volume::new(32 * MIB), noise());
    let engine = volume.open();
    engine.keep_values_apart();
    for number in 0..100 {
        commit_with(&engine, row(number, Some(noise.slice(..100_000))), Durability::Interval).unwrap();
    }
    within(30, "flushes", || engine.status().memtable_bytes < MIB);

    volume.fill_until(MIB / 2);
    within(30, "a measurement", || engine.is_short_of_space());

    delete(&engine, 0..100);
    assert_recovers(&volume, &engine, 9 * MIB);
}
