//! Tests of the log without the threads of the engine.

use std::fs;

use bytes::Bytes;
use crossbeam_channel::bounded;

use super::*;
use crate::disk::recovery::recover;
use crate::disk::segment;
use crate::{Batch, Keyspace, Write};

/// Room for seven records of [`write`], which take one page each.
const SMALL_BYTES: u64 = 8 * PAGE_BYTES;

fn begin(dir: &Path, segment_bytes: u64) -> Log {
    fs::create_dir_all(log_dir(dir)).unwrap();
    Log::new(dir, segment_bytes, LogEnd { next_id: 1, last: 0, closed: VecDeque::new() }, bounded(1).0)
}

/// Appends batches up to number `last`. As each takes one page, old records begin exactly where new ones end.
fn write(log: &mut Log, last: u64, durability: Durability) {
    let (key, value) = (Bytes::from_static(b"k"), Some(Bytes::from(vec![7; 4_035])));
    let (batch, mut buffer) = (Batch::from_iter([Write { keyspace: Keyspace::Objects, key, value }]), Vec::new());
    while log.last() < last {
        record::begin(&mut buffer);
        record::push_batch(&mut buffer, &batch);
        assert_eq!(buffer.len() as u64, PAGE_BYTES);
        log.append(&mut buffer, 1, durability).unwrap();
    }
}

/// Returns a log whose batches 1 to 7 are in tables, and 8 to 14 in segment 2. Segment 3 has the file of segment 1.
fn with_reused_file(dir: &Path) -> Log {
    let mut log = begin(dir, SMALL_BYTES);
    write(&mut log, 14, Durability::Fsync);
    let old = fs::read(segment::path(log.shared.dir(), 1)).unwrap();
    log.shared.release(7);
    while log.shared.prepare_next().unwrap() {}
    let new = fs::read(segment::path(log.shared.dir(), 3)).unwrap();
    let (start, salt) = (RECORDS_START as usize, 24..32);
    assert!(old[start..] == new[start..], "only the header is written");
    assert_ne!(old[salt.clone()], new[salt]);
    log
}

/// Returns the batches after `flushed` that a start finds, and whether it reports damage.
fn recovered(dir: &Path, flushed: u64) -> (Vec<u64>, bool) {
    let mut batches = Vec::new();
    let found = recover(&log_dir(dir), flushed, |batch, _| batches.push(batch)).unwrap();
    (batches, found.is_damaged)
}

fn spares(dir: &Path) -> usize {
    fs::read_dir(dir.join("spare")).map_or(0, Iterator::count)
}

#[test]
fn the_old_records_of_a_reused_file_are_neither_batches_nor_damage() {
    for last in 14..=21 {
        let dir = tempfile::tempdir().unwrap();
        let mut log = with_reused_file(dir.path());
        write(&mut log, last, Durability::Fsync);
        // A start that needs the batches from 1 on does not find them in the old records either.
        let copy = fs::read(segment::path(log.shared.dir(), 3)).unwrap();
        let replayed = crate::disk::fuzzing::replay_log(&copy, 3).unwrap();
        assert!(replayed.iter().map(|(batch, _)| *batch).eq(15..=last));
        for _ in 0..2 {
            assert_eq!(recovered(dir.path(), 7), ((8..=last).collect(), false));
        }
    }
}

/// The page of one batch has its old content: a whole record, at its own offset.
#[test]
fn in_a_reused_file_a_torn_end_is_told_from_damage() {
    for (lost, durability, batches, is_damaged) in [
        (18, Durability::Fsync, vec![15, 16, 17], false),
        (16, Durability::Interval, vec![15], false),
        (16, Durability::Fsync, vec![15, 17, 18], true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut log = with_reused_file(dir.path());
        let path = segment::path(log.shared.dir(), 3);
        let (old, at) = (fs::read(&path).unwrap(), (lost - 14) * PAGE_BYTES);
        write(&mut log, 18, durability);
        let page = &old[at as usize..][..PAGE_BYTES as usize];
        File::options().write(true).open(&path).unwrap().write_all_at(page, at).unwrap();
        assert_eq!(recovered(dir.path(), 14), (batches, is_damaged), "batch {lost}, {durability:?}");
    }
}

#[test]
fn a_file_with_a_second_name_or_of_another_size_is_not_reused() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = begin(dir.path(), SMALL_BYTES);
    write(&mut log, 7, Durability::Fsync);
    fs::hard_link(segment::path(log.shared.dir(), 1), dir.path().join("checkpoint")).unwrap();
    log.append(&mut vec![0; 2 * SMALL_BYTES as usize], 1, Durability::Fsync).unwrap();
    log.rotate().unwrap();
    log.shared.release(8);
    assert_eq!((segment::list(log.shared.dir()).unwrap(), spares(dir.path())), (vec![3], 0));
}

#[test]
fn spares_stay_within_the_demand_and_the_limit_of_the_log_and_go_with_their_process() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = begin(dir.path(), SMALL_BYTES);
    write(&mut log, 6 * 7, Durability::Interval);
    log.shared.release(4 * 7);
    log.shared.trim_spares(u64::MAX, 5 * SMALL_BYTES);
    assert_eq!((segment::list(log.shared.dir()).unwrap(), spares(dir.path())), (vec![5, 6], 3));
    log.shared.trim_spares(3 * SMALL_BYTES - 1, u64::MAX);
    assert_eq!(spares(dir.path()), 2);
    log.shared.remove_unused_files();
    assert_eq!(spares(dir.path()), 0);
    log.shared.release(5 * 7);
    assert_eq!(spares(dir.path()), 1);
    begin(dir.path(), SMALL_BYTES);
    assert_eq!(spares(dir.path()), 0);
}

/// The writer may need the next segment before the log syncer has finished it.
#[test]
fn segments_are_numbered_in_the_order_of_their_batches() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = begin(dir.path(), 4 << 20);
    let shared = log.shared();
    for steps in [0, 1, 0, 9, 2, 0] {
        (0..steps).for_each(|_| assert!(shared.prepare_next().is_ok()));
        for _ in 0..2 {
            let mut buffer = vec![0; 3 << 20];
            log.append(&mut buffer, 1, Durability::Interval).unwrap();
        }
    }
    let closed: Vec<_> = shared.closed.lock().iter().map(|segment| (segment.id, segment.last)).collect();
    assert_eq!(closed.len(), 11);
    assert!(closed.is_sorted() && closed.iter().is_sorted_by_key(|(_, last)| last));
    let files = segment::list(log.shared.dir()).unwrap();
    assert_eq!(files.len(), 12, "every segment that was created was used: {files:?}");
}

#[test]
fn a_segment_gets_zeros_only_after_one_with_many_syncs() {
    const SEGMENT_BYTES: u64 = 4 * ZEROS_PER_SYNC;
    let dir = tempfile::tempdir().unwrap();
    let mut log = begin(dir.path(), SEGMENT_BYTES);
    let mut next_after = |durability, batches| {
        for _ in 0..7 {
            log.append(&mut vec![0; 128 << 10], batches, durability).unwrap();
        }
        log.rotate().unwrap();
        while log.shared.prepare_next().unwrap() {}
        let next = segment::list(log.shared.dir()).unwrap().pop().unwrap();
        fs::metadata(segment::path(log.shared.dir(), next)).unwrap().len()
    };
    assert_eq!(next_after(Durability::Interval, 128), RECORDS_START);
    assert_eq!(next_after(Durability::Fsync, 128), SEGMENT_BYTES);
    assert_eq!(next_after(Durability::Interval, 128), RECORDS_START);
    assert_eq!(next_after(Durability::Fsync, 12), RECORDS_START, "the batches are large");
}

/// Returns the bytes that this thread has dirtied in the page cache.
#[cfg(target_os = "linux")]
fn dirtied_bytes() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs a TMPDIR on a disk, whose dirty pages are counted"]
fn a_small_record_dirties_only_its_own_pages_after_zeros_or_large_records() {
    const SEGMENT_BYTES: u64 = 4 << 20;
    const RECORDS: u64 = 32;
    let assert_cheap = |log: &mut Log, what: &str| {
        while log.shared.prepare_next().unwrap() {}
        log.rotate().unwrap();
        let before = dirtied_bytes();
        write(log, log.last() + RECORDS, Durability::Fsync);
        let pages = (dirtied_bytes() - before) / rustix::param::page_size() as u64;
        // The file system may add a page of metadata to each sync.
        assert!((RECORDS..=3 * RECORDS).contains(&pages), "{pages} pages for {RECORDS} records {what}");
    };
    let dir = tempfile::tempdir().unwrap();
    assert_cheap(&mut begin(dir.path(), SEGMENT_BYTES), "after zeros");

    let dir = tempfile::tempdir().unwrap();
    let mut log = begin(dir.path(), SEGMENT_BYTES);
    for _ in 0..2 {
        log.append(&mut vec![0; 3 << 20], 1, Durability::Fsync).unwrap();
    }
    log.shared.release(1);
    assert_eq!(spares(dir.path()), 1);
    assert_cheap(&mut log, "in a reused file");
}
