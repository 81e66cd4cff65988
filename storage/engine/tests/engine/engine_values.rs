//! Large values that are kept apart from their keys, and the space that deleted and overwritten values give back.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::engine_support::{commit_with, copy_dir, from_env, tiny, within};
use crate::small_disk::SmallDisk;
use bytes::Bytes;
use rondo_ring::Random;
use rondo_storage_engine::{
    Batch, DiskEngine, Durability, Engine, EngineError, EngineOptions, Keyspace, Order, ValueOrSummary, Write,
};

const LARGE: usize = 3_000;
const SUMMARY_BYTES: usize = 8;

fn options() -> EngineOptions {
    EngineOptions { memtable_bytes: 64 << 10, table_bytes: 64 << 10, reclaim_after_ms: 0, ..tiny() }
}

/// An engine, and what it must have. The engine is dropped before its directory.
struct Subject {
    engine: DiskEngine,
    model: BTreeMap<Bytes, Bytes>,
    random: Random,
    options: EngineOptions,
    dir: tempfile::TempDir,
}

fn open(dir: &Path, options: &EngineOptions) -> DiskEngine {
    DiskEngine::open_with_summaries(dir, options, |value, _| Some(value[..SUMMARY_BYTES].to_vec())).unwrap()
}

fn key(number: u64) -> Bytes {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes().to_vec().into()
}

impl Subject {
    fn in_dir(dir: tempfile::TempDir, options: EngineOptions, seed: u64) -> Self {
        Self { engine: open(dir.path(), &options), model: BTreeMap::new(), random: Random::new(seed), options, dir }
    }

    fn new(options: EngineOptions) -> Self {
        Self::in_dir(tempfile::tempdir().unwrap(), options, 1)
    }

    fn apart(options: EngineOptions) -> Self {
        let subject = Self::new(options);
        subject.engine.keep_values_apart();
        subject
    }

    /// Writes a value that does not compress, or a removal.
    fn write(&mut self, number: u64, len: Option<usize>) {
        let random = &mut self.random;
        let value = |len: usize| {
            let mut value = Vec::new();
            while value.len() < len {
                value.extend_from_slice(&random.bits().to_le_bytes());
            }
            Bytes::from(value).slice(..len)
        };
        let write = Write { keyspace: Keyspace::Objects, key: key(number), value: len.map(value) };
        match write.value.clone() {
            Some(value) => self.model.insert(key(number), value),
            None => self.model.remove(&key(number)),
        };
        commit_with(&self.engine, Batch::from_vec(vec![write]), Durability::Interval).unwrap();
    }

    /// Fills a memtable, so that all earlier writes go to tables.
    fn flush(&self) {
        let filler = |len| Write { keyspace: Keyspace::Meta, key: key(0), value: Some(vec![0; len].into()) };
        for len in [usize::try_from(self.options.memtable_bytes).unwrap(), 0] {
            commit_with(&self.engine, Batch::from_vec(vec![filler(len)]), Durability::Interval).unwrap();
        }
        within(60, "a flush", || self.engine.status().memtable_bytes < 1_000);
    }

    fn reopen(&mut self, meanwhile: impl FnOnce(&Path)) {
        self.engine.close().unwrap();
        meanwhile(self.dir.path());
        self.engine = open(self.dir.path(), &self.options);
    }

    fn data_bytes(&self) -> u64 {
        self.model.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    /// Waits until the files take at most this multiple of the data, apart from the log segments in use and small files.
    fn shrinks_to(&self, factor: f64) {
        let limit = (self.data_bytes() as f64 * factor) as u64 + 2 * self.options.log_segment_bytes + (100 << 10);
        let bytes = |part| files(self.dir.path(), part).iter().flat_map(fs::metadata).map(|it| it.len()).sum::<u64>();
        within(60, "free space", || bytes("tables") + bytes("log") <= limit);
        check(&self.engine, &self.model);
    }

    fn summaries(&self) -> usize {
        let rows = self.engine.scan_summaries(b"", None, usize::MAX).unwrap();
        rows.iter().filter(|(_, scanned)| matches!(scanned, ValueOrSummary::Summary(_))).count()
    }

    /// Gives up all damage, as the store does, until every row can be read.
    fn give_up_damage(&self) {
        within(60, "tables without damage", || {
            self.engine.damage().iter().for_each(|damage| self.engine.give_up(damage));
            let is_whole = self.engine.scan(Keyspace::Objects, b"", None, usize::MAX).is_ok();
            is_whole && self.engine.scrub(u64::MAX).is_ok() && self.engine.status().trouble.is_none()
        });
    }
}

/// Compares every kind of read with the model, which must fit into one page of a scan.
fn check(engine: &DiskEngine, model: &BTreeMap<Bytes, Bytes>) {
    let rows = || model.iter().map(|(key, value)| (key.clone(), value.clone()));
    assert!(engine.scan(Keyspace::Objects, b"", None, usize::MAX).unwrap().into_iter().eq(rows()));
    let descending = engine.scan_part(Keyspace::Objects, b"", &[0xFF; 9], Order::Descending, usize::MAX, usize::MAX);
    assert!(descending.unwrap().rows.into_iter().eq(rows().rev()));
    let summaries = engine.scan_summaries(b"", None, usize::MAX).unwrap();
    assert!(summaries.iter().map(|(key, _)| key).eq(model.keys()));
    for ((key, value), (_, scanned)) in rows().zip(summaries) {
        assert_eq!(engine.get(Keyspace::Objects, &key).unwrap().as_ref(), Some(&value));
        let alone = engine.get_summary(&key).unwrap().unwrap();
        assert!(
            alone == ValueOrSummary::Value(value.clone())
                || alone == ValueOrSummary::Summary(value.slice(..SUMMARY_BYTES))
        );
        assert!(
            scanned == ValueOrSummary::Value(value.clone())
                || scanned == ValueOrSummary::Summary(value.slice(..SUMMARY_BYTES))
        );
    }
}

fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    fs::read_dir(dir.join(part)).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Flips a bit wherever a table has these bytes.
fn damage(dir: &Path, wanted: &[u8]) {
    for path in files(dir, "tables") {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(wanted.len()).position(|it| it == wanted) {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
}

#[test]
fn the_size_of_a_value_is_known_wherever_it_is_and_however_well_it_compresses() {
    let mut subject = Subject::apart(options());
    let zeros = Write { keyspace: Keyspace::Objects, key: key(1), value: Some(vec![0; 30_000].into()) };
    commit_with(&subject.engine, Batch::from_vec(vec![zeros]), Durability::Interval).unwrap();
    subject.write(2, Some(LARGE));
    subject.write(3, Some(100));
    subject.write(4, None);
    let hundreds = |number| subject.engine.size(&key(number), |_| None).unwrap() / 100;
    assert_eq!([1, 2, 3, 4, 5].map(hundreds), [300, 30, 1, 0, 0]);
    subject.flush();
    assert_eq!([1, 2, 3, 4, 5].map(hundreds), [300, 30, 1, 0, 0]);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs a TMPDIR on a disk, whose cached pages can be seen and dropped"]
fn a_prefetch_loads_the_rows_and_only_the_values_that_are_needed() {
    let mut subject = Subject::apart(options());
    let is_large = |number: u64| !number.is_multiple_of(3);
    for number in 0..300 {
        subject.write(number, Some(if is_large(number) { 10_000 } else { 500 }));
    }
    subject.flush();

    // After most values are deleted, the others move to new tables.
    for number in (0..150).filter(|number| number % 5 != 0) {
        subject.write(number, None);
    }
    subject.flush();
    subject.shrinks_to(1.5);

    // Without background work, nothing else reads the files.
    subject.options.reclaim_after_ms = 3_600_000;
    subject.reopen(|_| ());
    let (engine, keys) = (&subject.engine, Vec::from_iter(subject.model.keys().cloned()));
    let in_memory = || keys.iter().filter(|key| engine.get_from_memory(Keyspace::Objects, key).is_some()).count();
    within(60, "an empty page cache", || {
        for file in files(subject.dir.path(), "tables").iter().flat_map(fs::File::open) {
            rondo_platform::drop_cached_pages(&file);
        }
        in_memory() == 0
    });

    engine.prefetch(&keys, |_| false);
    within(60, "all rows", || keys.iter().all(|key| engine.get_summary_from_memory(key).is_some()));
    assert!(in_memory() < keys.len() / 2);

    engine.prefetch(&keys, |_| true);
    within(60, "all values", || in_memory() == keys.len());
}

/// Small tables make merges take steps. Values are first kept with their keys, and then converted by merges.
#[test]
#[ignore = "takes long: make test-all"]
fn long_random_histories_agree_with_the_model() {
    let first = from_env("RONDO_TEST_SEED", 0);
    for seed in first..first + from_env("RONDO_VALUE_SEEDS", 4) {
        let options = EngineOptions { table_bytes: 16 << 10, ..options() };
        let mut subject = Subject::in_dir(tempfile::tempdir().unwrap(), options, seed);
        let (copies, keys) = (tempfile::tempdir().unwrap(), [40, 600][seed as usize % 2]);
        for step in 0..4_000 {
            let (number, len) = (subject.random.below(keys), subject.random.index(LARGE * 2));
            match subject.random.below(1_000) {
                0..200 => subject.write(number, None),
                200..500 => subject.write(number, Some(len / 4)),
                500..504 => subject.reopen(|_| ()),
                504..510 => check(&subject.engine, &subject.model),
                510 => {
                    let copy = copies.path().join(step.to_string());
                    subject.engine.checkpoint(&copy).unwrap();
                    check(&open(&copy, &subject.options), &subject.model);
                }
                511..520 => subject.engine.set_reserve([0, u64::MAX][len % 2]),
                _ => subject.write(number, Some(len)),
            }
            if step > 1_000 {
                subject.engine.keep_values_apart();
            }
            let read = subject.engine.get(Keyspace::Objects, &key(number)).unwrap();
            assert_eq!(read.as_ref(), subject.model.get(&key(number)), "seed {seed}, step {step}");
        }
        check(&subject.engine, &subject.model);

        // Only tables have summaries. On a busy machine, all keys can still be in the memtables that wait for a flush.
        subject.flush();
        assert!(subject.summaries() > 0, "seed {seed}");
        assert!(subject.engine.damage().is_empty(), "seed {seed}");
    }
}

#[test]
#[ignore = "takes long: make test-all"]
fn long_deleting_frees_the_disk_without_further_writes() {
    for (is_apart, len, rows) in [(true, 30_000, 100), (false, 30_000, 100), (true, 300, 6_000)] {
        // A delete of the store leaves a small row, not a removal.
        for (left, restarts) in [(None, true), (Some(20), false)] {
            let mut subject = if is_apart { Subject::apart(options()) } else { Subject::new(options()) };
            (0..rows).for_each(|number| subject.write(number, Some(len)));
            subject.flush();
            (0..rows).filter(|number| number % 4 > 0).for_each(|number| subject.write(number, left));
            if restarts {
                subject.reopen(|_| ());
            }
            subject.shrinks_to(1.6);
        }
    }
}

#[test]
#[ignore = "takes long: make test-all"]
fn long_five_overwrites_leave_at_most_half_as_much_garbage_as_data() {
    let mut subject = Subject::apart(options());
    let mut numbers: Vec<u64> = (0..1_000).collect();
    for _ in 0..6 {
        subject.random.shuffle(&mut numbers);
        numbers.iter().for_each(|&number| subject.write(number, Some(LARGE)));
    }
    subject.shrinks_to(1.4);
}

#[test]
fn merges_do_not_copy_large_values() {
    let mut subject = Subject::apart(EngineOptions { table_bytes: 1 << 20, ..options() });
    (0..20).for_each(|number| subject.write(number, Some(10_000)));
    subject.flush();
    let has = |value: &Bytes, path: &PathBuf| {
        fs::read(path).is_ok_and(|bytes| bytes.windows(16).any(|it| it == &value[100..116]))
    };
    let first = files(subject.dir.path(), "tables").into_iter().find(|path| has(&subject.model[&key(0)], path));
    (20..300).for_each(|number| subject.write(number, Some(10_000)));
    within(60, "merges", || subject.engine.status().compactions_total > 3);
    assert!(first.unwrap().exists());
}

#[test]
fn small_value_tables_become_larger_ones() {
    let mut subject = Subject::apart(options());
    for number in 0..48 {
        subject.write(number, Some(LARGE));
        subject.flush();
    }
    within(60, "few files", || files(subject.dir.path(), "tables").len() < 24);
    check(&subject.engine, &subject.model);
}

#[test]
fn the_format_changes_only_on_request_and_merges_convert() {
    let version = |dir: &Path| fs::read(files(dir, "").into_iter().find(|path| path.is_file()).unwrap()).unwrap()[8];
    let mut subject = Subject::new(options());
    (0..200).for_each(|number| subject.write(number, Some(LARGE)));
    subject.reopen(|dir| assert_eq!(version(dir), 2));
    assert_eq!(subject.summaries(), 0);
    subject.engine.keep_values_apart();
    (200..3_000).for_each(|number| subject.write(number, Some(300)));
    within(60, "converted values", || subject.summaries() > 100);
    subject.reopen(|dir| assert_eq!(version(dir), 3));
    check(&subject.engine, &subject.model);
}

/// A summary of a lost value would hide the loss from anti-entropy.
#[test]
fn a_damaged_value_costs_only_itself_and_leaves_no_summary() {
    let mut subject = Subject::apart(options());
    (0..100).for_each(|number| subject.write(number, Some(LARGE)));
    subject.flush();
    let lost = subject.model.remove(&key(7)).unwrap();
    subject.reopen(|dir| damage(dir, &lost[100..116]));
    while subject.engine.scrub(16 << 10).unwrap().left_bytes > 0 {}
    assert!(matches!(&subject.engine.damage()[..], [found] if found.covers(Keyspace::Objects, &key(7))));
    assert!(matches!(subject.engine.get(Keyspace::Objects, &key(7)), Err(EngineError::Damaged(_))));
    assert!(matches!(subject.engine.scan_summaries(b"", None, 1_000), Err(EngineError::Damaged(_))));
    assert!(subject.model.keys().all(|key| subject.engine.get(Keyspace::Objects, key).is_ok()));
    subject.give_up_damage();
    check(&subject.engine, &subject.model);
    subject.reopen(|_| ());
    check(&subject.engine, &subject.model);
    assert_eq!(subject.engine.get(Keyspace::Objects, &key(7)), Ok(None));
    subject.write(7, Some(LARGE));
    subject.flush();
    check(&subject.engine, &subject.model);
    assert!(subject.summaries() > 80);
}

/// The loss of a newer row can uncover a reference whose value was collected.
#[test]
fn any_lost_table_leaves_rows_that_were_written_or_none() {
    let mut subject = Subject::apart(EngineOptions { memtable_bytes: 256 << 10, log_bytes_max: 1 << 20, ..options() });
    let mut written = Vec::new();
    for _ in 0..3 {
        (0..60).for_each(|number| subject.write(number, Some(LARGE)));
        written.extend(subject.model.clone());
        subject.flush();
    }
    within(60, "collected values", || !subject.dir.path().join("tables/0000000000000000.table").exists());
    subject.engine.close().unwrap();
    for table in files(subject.dir.path(), "tables") {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(subject.dir.path(), copy.path());
        fs::remove_file(copy.path().join("tables").join(table.file_name().unwrap())).unwrap();
        let left = Subject::in_dir(copy, subject.options.clone(), 0);
        let damages = left.engine.damage();
        left.give_up_damage();
        let rows = left.engine.scan(Keyspace::Objects, b"", None, usize::MAX).unwrap();
        assert!(rows.iter().all(|row| written.contains(row)));
        let rows: BTreeMap<_, _> = rows.into_iter().collect();
        let is_reported = |key| damages.iter().any(|damage| damage.covers(Keyspace::Objects, key));
        assert!(subject.model.iter().all(|(key, value)| rows.get(key) == Some(value) || is_reported(key)));
        check(&left.engine, &rows);
    }
}

#[test]
#[ignore = "needs root, to mount a small file system"]
fn a_full_volume_holds_its_share_and_is_emptied_by_deletes() {
    const VOLUME: u64 = 128 << 20;
    for (is_apart, len) in [(true, 10_000), (false, 100_000), (true, 2_000)] {
        let disk = SmallDisk::mount(&VOLUME.to_string()).expect("root can mount a file system");
        let options = EngineOptions { reclaim_after_ms: 100, ..EngineOptions::default() };
        let mut subject = Subject::in_dir(tempfile::tempdir_in(disk.0.path()).unwrap(), options, 1);
        subject.engine.set_reserve(VOLUME / 20);
        if is_apart {
            subject.engine.keep_values_apart();
        }
        let mut rows = 0;
        while !subject.engine.is_short_of_space() {
            subject.write(rows, Some(len));
            rows += 1;
        }
        assert!(rows * len as u64 > VOLUME / 100 * 85, "{rows} values of {len} bytes");
        subject.model.clear();
        (0..rows).step_by(8).for_each(|number| subject.write(number, Some(20)));
        within(60, "room for writes", || fs4::available_space(disk.0.path()).unwrap() > VOLUME / 16);
    }
}

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/engine-v3")
}

/// Ten values, of which the first seven are overwritten. So one table was rewritten, and one is the origin of its values.
fn fixture_rounds() -> [Vec<(Bytes, Bytes)>; 2] {
    [10, 7].map(|rows| (0..rows).map(|row| (key(row), format!("{rows}/{row} ").repeat(1_000).into())).collect())
}

#[test]
#[ignore = "writes the fixture to the directory in RONDO_FIXTURE"]
fn manual_write_fixture_with_values() {
    let subject = Subject::apart(options());
    for rows in fixture_rounds() {
        let write = |(key, value)| Write { keyspace: Keyspace::Objects, key, value: Some(value) };
        commit_with(&subject.engine, rows.into_iter().map(write).collect(), Durability::Fsync).unwrap();
        subject.flush();
    }
    within(60, "a rewrite", || !subject.dir.path().join("tables/0000000000000000.table").exists());
    subject.engine.close().unwrap();
    copy_dir(subject.dir.path(), Path::new(&std::env::var("RONDO_FIXTURE").unwrap()));
}

#[test]
fn the_format_with_value_tables_opens_and_gives_its_values() {
    let dir = tempfile::tempdir().unwrap();
    copy_dir(&fixture(), dir.path());
    let subject = Subject::in_dir(dir, options(), 0);
    check(&subject.engine, &fixture_rounds().into_iter().flatten().collect());
    assert_eq!(subject.summaries(), 10);
}
