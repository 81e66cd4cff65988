//! Scans step over a run of removed names only once, and miss no name for that.

use std::collections::BTreeSet;
use std::ops::Range;

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use rondo_storage_engine::{DiskEngine, Durability, Engine, EngineOptions, Keyspace, Order, ScanPart};

use crate::engine_support::*;

fn name(number: u32) -> String {
    format!("{number:06}")
}

fn add(engine: &DiskEngine, numbers: Range<u32>) {
    commit_with(engine, numbers.map(|n| put(Keyspace::Names, &name(n), "")).collect(), Durability::Interval).unwrap();
}

fn remove(engine: &DiskEngine, numbers: Range<u32>) {
    commit_with(engine, numbers.map(|n| del(Keyspace::Names, &name(n))).collect(), Durability::Interval).unwrap();
}

fn scan(engine: &DiskEngine, numbers: Range<u32>, order: Order, limit: usize) -> ScanPart {
    let (from, to) = (name(numbers.start), name(numbers.end));
    engine.scan_part(Keyspace::Names, from.as_bytes(), to.as_bytes(), order, limit, usize::MAX).unwrap()
}

#[test]
fn the_head_of_a_queue_costs_at_most_two_rows_after_300_000_jobs() {
    let dir = tempfile::tempdir().unwrap();
    let engine = DiskEngine::open(dir.path(), &EngineOptions::default()).unwrap();
    let mut head = 0;
    for finished in [30_000, 1, 1, 270_000, 1] {
        remove(&engine, head..head + finished);
        head += finished;
        add(&engine, head..head + 1);
        for examined_max in [finished as usize + 2, 2] {
            let ScanPart { rows, examined, .. } = scan(&engine, 0..999_999, Order::Ascending, 1);
            assert!(rows[0].0 == name(head) && examined <= examined_max, "{examined} rows before {head}");
        }
    }
    assert!(scan(&engine, 0..head, Order::Descending, 1).examined <= 1);
}

#[test]
fn scans_find_every_name_while_runs_are_removed_and_filled() {
    for options in [tiny(), EngineOptions::default()] {
        let (dir, mut rng, mut model) =
            (tempfile::tempdir().unwrap(), TestRng::deterministic_rng(RngAlgorithm::ChaCha), BTreeSet::new());
        let engine = DiskEngine::open(dir.path(), &options).unwrap();
        let mut range = |length_max: u32| {
            let first = rng.next_u32() % 1_000;
            first..first + rng.next_u32() % length_max
        };
        for order in [Order::Ascending, Order::Descending].repeat(200) {
            let (removed, added, scanned) = (range(200), range(4), range(1_000));
            model.retain(|number| !removed.contains(number));
            model.extend(added.clone());
            remove(&engine, removed);
            add(&engine, added);
            let mut expected = Vec::from_iter(model.range(scanned.clone()).copied().map(name));
            expected.sort_by(|a, b| order.compare(a, b));
            let found = scan(&engine, scanned, order, usize::MAX).rows;
            assert_eq!(Vec::from_iter(found.into_iter().map(|(name, _)| name)), expected);
        }
    }
}
