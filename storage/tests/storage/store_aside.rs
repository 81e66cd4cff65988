//! An engine that does not open. After an I/O error the start fails and changes nothing. An engine that is damaged as a
//! whole is moved aside, and its readable rows are merged back.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::store_support::*;
use parking_lot::Mutex;
use rondo_ring::{NodeId, PartitionId};
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, Engine, EngineError, MemoryEngine};
use rondo_storage::store::{
    DataDirectory, DirectoryError, PartitionSyncStatus, StartVerdict, Store, StoreOptions, StoredKey,
};

const PEER: NodeId = NodeId(0xa);

/// The engines of a node. Their directories may be renamed, so a file in each directory contains the number of its
/// engine.
#[derive(Default)]
struct Disk {
    engines: Vec<Arc<MemoryEngine>>,
    /// The error of opening an engine while its directory is called `engine`.
    broken: BTreeMap<usize, EngineError>,
    /// If true, the error is returned under any name of the directory.
    unreadable: bool,
}

/// A node's data directory and its engines.
struct Node {
    dir: tempfile::TempDir,
    disk: Arc<Mutex<Disk>>,
}

impl Node {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), disk: Arc::default() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("data").join(name)
    }

    fn open(&self) -> Result<Store, DirectoryError> {
        let directory = DataDirectory::open(&self.dir.path().join("data"))?;
        let options = StoreOptions { reserve_bytes: Some(0), ..Default::default() };
        let disk = self.disk.clone();
        let store =
            Store::open_with(Arc::new(directory), &options, TestClock::at(NOW_US), move |path| disk.lock().open(path))?;
        store.begin(StartVerdict::Confirmed, q(8))?;
        Ok(upgraded(store))
    }

    /// Ends the process. From now on its engine does not open.
    fn breaks(&self, store: Store, error: EngineError) {
        drop(store);
        let mut disk = self.disk.lock();
        let last = disk.engines.len() - 1;
        disk.broken.insert(last, error);
        disk.crash();
    }

    fn aside(&self) -> Vec<String> {
        let names = fs::read_dir(self.path("")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with("quarantine-")).collect()
    }
}

impl Disk {
    fn open(&mut self, path: &Path) -> Result<Arc<dyn Engine>, EngineError> {
        fs::create_dir_all(path).unwrap();
        let name = path.join("id");
        let id = fs::read_to_string(&name).map_or(self.engines.len(), |id| id.parse().unwrap());
        if id == self.engines.len() {
            self.engines.push(Arc::default());
            fs::write(name, id.to_string()).unwrap();
        }
        match self.broken.get(&id) {
            Some(error) if self.unreadable || path.ends_with("engine") => Err(error.clone()),
            _ => Ok(self.engines[id].clone()),
        }
    }

    /// Replaces all engines with what the next process finds.
    fn crash(&mut self) {
        self.engines.iter_mut().for_each(|engine| *engine = Arc::new(engine.crash(CrashLoss::Process)));
    }
}

fn damaged() -> EngineError {
    EngineError::Damaged("injected".into())
}

/// Refills the store: merges all rows of the other stores, then trusts the partitions.
fn refill(store: &Store, others: &[&Store]) {
    for partition in store.recovery().untrusted() {
        let mut worst = PartitionSyncStatus::Complete;
        for other in others {
            let page = other.scan_tokens(q(8).tokens(partition), None, usize::MAX, usize::MAX).unwrap();
            worst = worst.max(other.recovery().sync_status(partition));
            for (row, object) in page.rows {
                merge(store, &rondo_storage::Key::from_row(row).unwrap(), &object);
            }
        }
        store.recovery().trust(&[partition], worst).unwrap();
    }
}

#[test]
fn an_error_ends_the_start_and_changes_nothing() {
    for error in
        [EngineError::Unopenable("injected".into()), EngineError::Read("injected".into()), EngineError::DiskFull]
    {
        let node = Node::new();
        let store = node.open().unwrap();
        write(&store, &key("a"), put("1"));
        node.breaks(store, error.clone());
        for _ in 0..3 {
            let Err(refused) = node.open() else { panic!("opened") };
            assert!(matches!(&refused, DirectoryError::Engine(inner) if *inner == error), "{refused}");
        }
        node.disk.lock().broken.clear();
        let store = node.open().unwrap();
        assert_eq!(
            (values(&store, &key("a")), store.recovery().untrusted(), node.aside()),
            (vec!["1".into()], vec![], vec![])
        );
    }
}

/// The value was acknowledged by this node only. It comes back with the readable rows of the damaged engine.
#[test]
fn a_damaged_engine_is_moved_aside_and_read_back() {
    let node = Node::new();
    let store = node.open().unwrap();
    let before = write(&store, &key("a"), put("1")).dot.actor;
    let hinted = write(&store_over(&Arc::default(), 9), &key("b"), put("2")).object;
    store.hints().keep(PEER, &key("b"), &hinted, Durability::Fsync, || Some(WriteResults::default().done())).unwrap();
    node.breaks(store, damaged());

    let store = node.open().unwrap();
    assert_ne!(store.actor(), before);
    assert_eq!((store.recovery().untrusted().len(), store.status().quarantined_engines, node.aside().len()), (8, 1, 1));
    assert_eq!(store.stored(&key("a")), StoredKey::Unknown(None), "the key must not count as missing");
    assert_eq!(store.recovery().sync_status(PartitionId(0)), PartitionSyncStatus::Recovering);
    seconds(&store, 2);
    assert_eq!(store.recovery().sync_status(PartitionId(0)), PartitionSyncStatus::Recovered);
    let StoredKey::Unknown(Some(_)) = store.stored(&key("a")) else {
        panic!("the value is back, but is no vote before a refill")
    };
    assert_eq!(store.hints().page(PEER, None, 9, 1 << 20).unwrap().hints[0].object, hinted);
    refill(&store, &[&store_over(&Arc::default(), 2)]);
    assert_eq!((values(&store, &key("a")), store.recovery().untrusted()), (vec!["1".into()], vec![]));
    assert_eq!(node.aside().len(), 1, "an engine that was moved aside is never deleted");
}

/// Three nodes find their engines damaged. They must not treat each other's empty disks as complete.
#[test]
fn nodes_that_are_all_damaged_trust_nothing_before_all_is_read_back() {
    let nodes = [Node::new(), Node::new(), Node::new()];
    for (at, node) in nodes.iter().enumerate() {
        let store = node.open().unwrap();
        write(&store, &key("of all"), put(&at.to_string()));
        write(&store, &key(&at.to_string()), put("of one"));
        node.disk.lock().unreadable = true;
        node.breaks(store, damaged());
    }
    let stores = nodes.each_ref().map(|node| node.open().unwrap());
    let refill_all = || {
        for (at, store) in stores.iter().enumerate() {
            seconds(store, 70);
            let others: Vec<&Store> = (0..3).filter(|&other| other != at).map(|other| &stores[other]).collect();
            refill(store, &others);
        }
    };
    (0..3).for_each(|_| refill_all());
    assert!(
        stores.iter().all(|store| store.recovery().untrusted().len() == 8),
        "an empty disk was treated as complete"
    );

    nodes.iter().for_each(|node| node.disk.lock().unreadable = false);
    (0..2).for_each(|_| refill_all());
    for store in &stores {
        assert!(store.recovery().untrusted().is_empty());
        assert_eq!(values(store, &key("of all")), ["0", "1", "2"]);
        assert!(["0", "1", "2"].iter().all(|name| values(store, &key(name)) == ["of one"]));
    }
}

/// A second process finds the directory in the state between two steps of the first one.
#[test]
fn a_start_that_was_cut_short_while_it_moved_an_engine_is_taken_up() {
    for step in 0..3 {
        let node = Node::new();
        let store = node.open().unwrap();
        write(&store, &key("a"), put("1"));
        node.breaks(store, damaged());
        let kept = fs::read(node.path("node.json")).unwrap();
        drop(node.open().unwrap());
        node.disk.lock().crash();
        let aside = node.path(&node.aside()[0]);
        match step {
            // The old engine was moved, but no new one was created.
            0 => fs::remove_dir_all(node.path("engine")).unwrap(),
            // The loss was recorded, but the engine was not moved.
            1 => {
                fs::remove_dir_all(node.path("engine")).unwrap();
                fs::rename(&aside, node.path("engine")).unwrap();
            }
            // Neither step was done.
            _ => {
                fs::remove_dir_all(node.path("engine")).unwrap();
                fs::rename(&aside, node.path("engine")).unwrap();
                fs::write(node.path("node.json"), kept).unwrap();
            }
        }
        let store = node.open().unwrap();
        assert_eq!((store.recovery().untrusted().len(), node.aside().len()), (8, 1), "step {step}");
        seconds(&store, 2);
        assert!(matches!(store.stored(&key("a")), StoredKey::Unknown(Some(_))), "step {step}");
    }
}

/// Neither the engine of a node that has left is read again, nor one that the node had moved aside.
#[test]
fn nothing_of_a_node_that_left_comes_back() {
    let node = Node::new();
    let store = node.open().unwrap();
    write(&store, &key("a"), put("1"));
    node.breaks(store, damaged());
    let store = node.open().unwrap();
    write(&store, &key("b"), put("2"));
    store.directory().unwrap().leave().unwrap();
    store.close().unwrap();
    drop(store);
    node.disk.lock().crash();

    let store = node.open().unwrap();
    seconds(&store, 2);
    assert_eq!([key("a"), key("b")].map(|key| store.stored(&key)), [StoredKey::Missing, StoredKey::Missing]);
    assert_eq!((store.recovery().untrusted(), store.status().quarantined_engines, node.aside()), (vec![], 0, vec![]));
}

#[test]
fn only_so_many_engines_are_kept_aside() {
    let node = Node::new();
    let store = node.open().unwrap();
    node.breaks(store, damaged());
    (0..8).for_each(|n| fs::create_dir(node.path(&format!("quarantine-{n}-0"))).unwrap());
    assert!(matches!(node.open(), Err(DirectoryError::QuarantineFull { count: 8, .. })));
    assert!(node.path("engine").exists());
}

#[test]
fn an_engine_that_is_gone_is_a_loss() {
    let node = Node::new();
    let store = node.open().unwrap();
    write(&store, &key("a"), put("1"));
    drop(store);
    fs::remove_dir_all(node.path("engine")).unwrap();
    let store = node.open().unwrap();
    assert_eq!((store.recovery().untrusted().len(), store.stored(&key("a"))), (8, StoredKey::Unknown(None)));
    assert_eq!(store.recovery().sync_status(PartitionId(0)), PartitionSyncStatus::Recovered, "nothing is left to read");
}
