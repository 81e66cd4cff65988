//! E9: an erasure leaves no trace of replaced and removed rows in any file, and changes no other row.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use bytes::Bytes;
use rondo_ring::Random;
use rondo_storage_engine::{Batch, DiskEngine, Durability, Engine, EngineOptions, ErasureError, Keyspace, Write};

use crate::engine_support::{commit_with, eventually, from_env, tiny};

/// A marker is this many random bytes, so compression leaves its middle as it is.
const MARKER_BYTES: usize = 32;
type Middle = [u8; 16];

fn middle(marker: &[u8]) -> Middle {
    marker[8..24].try_into().unwrap()
}

/// Returns those of the markers that are in any file below `dir`.
fn found_in(dir: &Path, markers: &BTreeSet<Middle>) -> BTreeSet<Middle> {
    let mut may_begin = vec![false; 1 << 16];
    let beginning = |bytes: &[u8]| usize::from(u16::from_be_bytes([bytes[0], bytes[1]]));
    markers.iter().for_each(|marker| may_begin[beginning(marker)] = true);

    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(found_in(&path, markers));
            continue;
        }
        // A merge may have removed the file since it was listed.
        let bytes = fs::read(&path).unwrap_or_default();
        let windows = bytes.windows(size_of::<Middle>()).filter(|window| may_begin[beginning(window)]);
        found.extend(windows.filter_map(|window| markers.get(window)));
    }
    found
}

/// An engine, what it must have, and the markers that it must erase.
struct Subject {
    engine: DiskEngine,
    model: BTreeMap<(Keyspace, Bytes), Bytes>,
    replaced: BTreeSet<Middle>,
    random: Random,
    dir: tempfile::TempDir,
}

impl Subject {
    fn new(seed: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let engine = Self::open(dir.path());
        Self { engine, model: BTreeMap::new(), replaced: BTreeSet::new(), random: Random::new(seed), dir }
    }

    fn open(dir: &Path) -> DiskEngine {
        // The engine would otherwise reclaim most of the garbage by itself.
        DiskEngine::open(dir, &EngineOptions { reclaim_after_ms: 3_600_000, ..tiny() }).unwrap()
    }

    fn marker(&mut self) -> Vec<u8> {
        (0..MARKER_BYTES).map(|_| self.random.below(256) as u8).collect()
    }

    fn write(&mut self, keyspace: Keyspace, key: Bytes, value: Option<Bytes>) {
        let before = match value.clone() {
            Some(value) => self.model.insert((keyspace, key.clone()), value),
            None => {
                self.replaced.insert(middle(&key));
                self.model.remove(&(keyspace, key.clone()))
            }
        };
        self.replaced.extend(before.map(|before| middle(&before)));
        commit_with(&self.engine, Batch::from_vec(vec![Write { keyspace, key, value }]), Durability::Interval).unwrap();
    }

    /// Adds, overwrites or removes a row. Keys and values begin with markers, and no removed key is used again.
    fn change(&mut self) {
        let mut value = self.marker();
        value.resize([MARKER_BYTES, 200, 3_000][self.random.below(3) as usize], 0);

        let kind = self.random.below(4);
        if kind < 2 || self.model.is_empty() {
            let keyspace = [Keyspace::Objects, Keyspace::ALL[self.random.below(4) as usize]][kind as usize % 2];
            let key = self.marker();
            self.write(keyspace, key.into(), Some(value.into()));
            return;
        }

        let at = self.random.below(self.model.len() as u64) as usize;
        let (keyspace, key) = self.model.keys().nth(at).unwrap().clone();
        self.write(keyspace, key, (kind == 2).then(|| value.into()));
    }

    fn erase(&self) -> Result<(), ErasureError> {
        while self.engine.erase(u64::MAX)? > 0 {}
        Ok(())
    }

    fn left_of(&self, markers: &BTreeSet<Middle>) -> usize {
        found_in(self.dir.path(), markers).len()
    }

    fn assert_rows(&self) {
        let mut rows = BTreeMap::new();
        for keyspace in Keyspace::ALL {
            let page = self.engine.scan_bytes(keyspace, b"", None, usize::MAX, usize::MAX).unwrap();
            rows.extend(page.into_iter().map(|(key, value)| ((keyspace, key), value)));
        }
        assert!(rows == self.model);
    }

    fn reopen(&mut self) {
        self.engine.close().unwrap();
        self.engine = Self::open(self.dir.path());
    }
}

#[test]
fn e9_an_erasure_beside_writes_and_merges_leaves_nothing_that_was_replaced_before_it() {
    for seed in 0..from_env("RONDO_SEEDS", 4) {
        let mut subject = Subject::new(seed);
        if seed % 2 == 0 {
            subject.engine.keep_values_apart();
        }
        (0..1_500).for_each(|_| subject.change());
        let replaced = std::mem::take(&mut subject.replaced);
        assert!(subject.left_of(&replaced) > 50, "seed {seed}: there is too little to erase");

        let changes_per_step = [0, 0, 8, 30][seed as usize % 4];
        while subject.engine.erase(16 << 10).unwrap() > 0 {
            (0..changes_per_step).for_each(|_| subject.change());
        }

        // An open engine could move a marker into a file that the search has passed.
        subject.assert_rows();
        subject.reopen();
        assert_eq!(subject.left_of(&replaced), 0, "seed {seed}");
        subject.assert_rows();
    }
}

#[test]
fn values_that_never_left_the_log_are_erased_from_it_and_from_its_spare_files() {
    let mut subject = Subject::new(1);
    let key = Bytes::from(subject.marker());
    let spares = subject.dir.path().join("spare");
    eventually("spare files", || {
        let value = [subject.marker(), vec![0; 1_000]].concat();
        subject.write(Keyspace::Objects, key.clone(), Some(value.into()));
        fs::read_dir(&spares).map_or(0, Iterator::count) > 3
    });
    subject.write(Keyspace::Objects, key, None);
    // This is how the store asks for a sync.
    commit_with(&subject.engine, Batch::new(), Durability::Fsync).unwrap();
    assert!(subject.left_of(&subject.replaced) > 10);

    subject.erase().unwrap();
    assert_eq!(subject.left_of(&subject.replaced), 0);
}

#[test]
fn an_erasure_keeps_its_pace_and_rewrites_no_table_twice() {
    let mut subject = Subject::new(2);
    (0..600).for_each(|_| subject.change());
    subject.erase().unwrap();
    let tables = || fs::read_dir(subject.dir.path().join("tables")).unwrap().map(|it| it.unwrap().path()).collect();

    // Merges that were due may still replace some tables.
    eventually("an erasure that changes nothing", || {
        let (before, table_bytes): (BTreeSet<_>, _) = (tables(), subject.engine.status().table_bytes);
        let mut steps = 1;
        while subject.engine.erase(1_000).unwrap() > 0 {
            steps += 1;
        }
        before == tables() && steps >= table_bytes / 1_000
    });
}

#[test]
fn an_erasure_takes_no_room_from_the_reserve_and_says_so() {
    let mut subject = Subject::new(3);
    let keys: Vec<Bytes> = (0..100).map(|_| subject.marker().into()).collect();
    for key in &keys {
        let value = subject.marker();
        subject.write(Keyspace::Objects, key.clone(), Some(value.into()));
    }
    subject.erase().unwrap();

    // Only a removal's table is small enough for the engine not to reclaim anything.
    let absent = subject.marker();
    subject.write(Keyspace::Objects, absent.into(), None);
    subject.engine.set_reserve(u64::MAX);
    assert!(matches!(subject.erase(), Err(ErasureError::NoRoom(_))));

    subject.engine.set_reserve(0);
    subject.erase().unwrap();
    assert_eq!(subject.left_of(&subject.replaced), 0);
    subject.assert_rows();
}

#[test]
fn damage_fails_an_erasure_and_the_next_one_deletes_the_copy_of_the_damaged_table() {
    let mut subject = Subject::new(4);
    let (key, value) = (Bytes::from(subject.marker()), subject.marker());
    subject.write(Keyspace::Objects, key.clone(), Some(value.into()));
    subject.erase().unwrap();

    subject.engine.close().unwrap();
    let table = fs::read_dir(subject.dir.path().join("tables")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = fs::read(&table).unwrap();
    bytes[0] ^= 1;
    fs::write(&table, bytes).unwrap();
    subject.engine = Subject::open(subject.dir.path());
    subject.write(Keyspace::Objects, key, None);
    assert_eq!(subject.erase(), Err(ErasureError::Damage));

    subject.engine.damage().iter().for_each(|damage| subject.engine.give_up(damage));
    eventually("the table is replaced", || !table.exists());
    assert_eq!(found_in(&subject.dir.path().join("damaged"), &subject.replaced).len(), 2);

    subject.erase().unwrap();
    assert_eq!(subject.left_of(&subject.replaced), 0);
}
