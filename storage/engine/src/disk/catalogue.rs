//! The set of current tables, on disk and in memory. A change is first written to a new manifest and then shown to
//! readers. After that, files that no manifest names any more are removed.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::contents::Contents;
use super::files::{sync_dir, unopenable};
use super::levels::{LEVELS, Levels, Merge};
use super::manifest::{self, Manifest};
use super::memtable::Memtables;
use super::table::{self, Table, TableKind, TablesShared};
use super::values::{ValueChange, ValueList, ValueTable, Values};
use crate::{Damage, EngineError, Keyspace};

const TABLES_DIR: &str = "tables";
/// How often the catalogue checks whether readers still use replaced memtables and tables. Most reads take some µs.
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(1);
const RELEASE_WAIT_MAX: Duration = Duration::from_millis(50);

pub(super) struct Catalogue {
    dir: PathBuf,
    pub(super) shared: Arc<TablesShared>,
    next_id: AtomicU64,
    contents: ArcSwap<Contents>,
    /// Locked while a change is written. Readers and the log writer do not need this lock.
    committed: Mutex<ManifestState>,
    /// Every batch up to this number is in tables, and no older manifest is left. The log needs only later batches.
    pub(super) released: AtomicU64,
}

/// The state of the catalogue on disk.
struct ManifestState {
    /// Number of the current manifest.
    number: u64,
    /// Number of the next manifest. A number is not reused after a failure.
    next_number: u64,
    flushed: u64,
    log_is_damaged: bool,
    /// Tables that can be removed once no earlier manifest is left.
    obsolete: Vec<u64>,
}

impl Catalogue {
    /// Opens the tables that the manifest names. Creates the first manifest if the directory is new. Also returns the
    /// number up to which all batches are in tables.
    ///
    /// # Errors
    /// [`EngineError::Damaged`]: no manifest is intact. [`EngineError::Unopenable`]: the disk returned an error.
    pub(super) fn open(dir: &Path, cache_bytes: u64) -> Result<(Self, u64), EngineError> {
        let shared = Arc::new(TablesShared::new(cache_bytes));
        let (number, mut manifest) = match Manifest::read(dir) {
            Ok(Some(found)) => found,
            Ok(None) => begin(dir, 0)?,
            // Without data, the creation of the directory was interrupted, and it starts over.
            Err(damaged @ EngineError::Damaged(_)) => begin(dir, 0).map_err(|_| damaged)?,
            Err(error) => return Err(error),
        };
        let files = table_files(&dir.join(TABLES_DIR)).map_err(|error| unopenable(dir, &error))?;
        let highest = files.iter().max().map_or(0, |highest| highest + 1);
        let next_id = AtomicU64::new(manifest.next_id.max(highest));
        let named: HashSet<u64> = manifest.table_ids().collect();
        let obsolete = files.into_iter().filter(|id| !named.contains(id)).collect();
        let (flushed, log_is_damaged) = (manifest.flushed, manifest.log_is_damaged);
        if log_is_damaged {
            shared.damages.note_log();
        }
        let values = manifest.values.take().map_or(Ok(Values::default()), |list| open_values(dir, list, &shared))?;
        let tables = open_tables(dir, manifest, &shared)?;
        let contents = ArcSwap::from_pointee(Contents::new(Arc::new(Memtables::new()), tables, values));
        let committed =
            Mutex::new(ManifestState { number, next_number: number + 1, flushed, log_is_damaged, obsolete });
        let released = AtomicU64::new(0);
        let catalogue = Self { dir: dir.to_owned(), shared, next_id, contents, committed, released };
        // If the previous process was killed, its manifest may be in the kernel's memory only. It is written again
        // before any file is removed because of it.
        if let Err(error) = catalogue.change(None, Contents::clone) {
            tracing::warn!(%error, "the manifest cannot be written; no file is removed until it can be");
        }
        Ok((catalogue, flushed))
    }

    pub(super) fn now(&self) -> arc_swap::Guard<Arc<Contents>> {
        self.contents.load()
    }

    /// Returns the damage that was not given up yet. Damage that a reader found in a table that has been replaced
    /// meanwhile is forgotten.
    pub(super) fn damages(&self) -> Vec<Damage> {
        let damages = &self.shared.damages;
        if damages.any() {
            let now = self.now();
            damages.retain(|id| now.all_tables().any(|table| table.info.id == id));
        }
        damages.list()
    }

    /// The engine's directory.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// True if the file of a replaced table could not be removed.
    pub(super) fn has_obsolete_files(&self) -> bool {
        !self.committed.lock().obsolete.is_empty()
    }

    pub(super) fn tables_dir(&self) -> PathBuf {
        self.dir.join(TABLES_DIR)
    }

    pub(super) fn path_of(&self, id: u64) -> PathBuf {
        table::path(&self.tables_dir(), id)
    }

    /// Returns an unused table number.
    pub(super) fn take_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::SeqCst)
    }

    /// All tables so far have lower numbers.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.load(Ordering::SeqCst)
    }

    /// Starts new memtables. The previous ones wait for the flush. Only the writer calls this. The new contents include
    /// everything in the previous ones, so dropping those frees nothing.
    pub(super) fn rotate(&self) -> Arc<Memtables> {
        let active = Arc::new(Memtables::new());
        self.contents.rcu(|now| {
            let mut next = Contents::clone(now);
            next.memtables.insert(0, Arc::clone(&active));
            next
        });
        active
    }

    /// Replaces the `waiting` memtables by `tables`, at most one per keyspace.
    ///
    /// # Errors
    /// The disk returned an error. Nothing has changed, and the files of the new tables may be removed.
    pub(super) fn flushed(
        &self,
        waiting: Vec<Arc<Memtables>>,
        tables: [Option<Arc<Table>>; 4],
        values: ValueChange,
    ) -> io::Result<()> {
        let last = waiting.iter().map(|memtables| memtables.highest_sequence()).max().unwrap_or(0);
        self.change(Some(last), move |now| {
            let mut next = with_values(now, &values);
            next.memtables.retain(|it| !waiting.iter().any(|flushed| Arc::ptr_eq(flushed, it)));
            for (levels, table) in next.tables.iter_mut().zip(&tables) {
                if let Some(table) = table {
                    *levels = Arc::new(levels.with(Arc::clone(table)));
                }
            }
            next
        })
    }

    /// Replaces the tables of `merge` by the new tables `made`.
    ///
    /// # Errors
    /// The same as for [`flushed`](Self::flushed).
    pub(super) fn merged(
        &self,
        keyspace: Keyspace,
        merge: Merge,
        made: Vec<Arc<Table>>,
        values: ValueChange,
    ) -> io::Result<()> {
        self.change(None, move |now| {
            let mut next = with_values(now, &values);
            let levels = &mut next.tables[keyspace as usize];
            *levels = Arc::new(levels.merged(&merge, made.clone()));
            next
        })
    }

    /// Replaces value tables.
    ///
    /// # Errors
    /// The same as for [`flushed`](Self::flushed).
    pub(super) fn rewrote(&self, values: ValueChange) -> io::Result<()> {
        self.change(None, move |now| with_values(now, &values))
    }

    /// If the store has given up the damage of the commit log, records this in the manifest.
    ///
    /// # Errors
    /// The same as for [`flushed`](Self::flushed).
    pub(super) fn note_given_up(&self) -> io::Result<()> {
        let is_given_up = self.committed.lock().log_is_damaged && !self.shared.damages.has_log();
        if is_given_up { self.change(None, Contents::clone) } else { Ok(()) }
    }

    /// Writes the manifest of the changed contents, then shows them to readers. The writer may rotate memtables
    /// meanwhile.
    fn change(&self, flushed: Option<u64>, change: impl Fn(&Contents) -> Contents) -> io::Result<()> {
        // This makes the names of new tables durable.
        sync_dir(&self.tables_dir())?;
        let mut committed = self.committed.lock();
        let before = self.contents.load_full();
        let next = change(&before);
        let flushed = flushed.unwrap_or(committed.flushed);
        let number = committed.next_number;
        committed.next_number += 1;
        let manifest = self.manifest_of(&next, flushed);
        if let Err(error) = manifest.write(&self.dir, number) {
            manifest::remove_failed(&self.dir, number);
            return Err(error);
        }
        let replaced = Replaced::between(&before, &next);
        committed.obsolete.extend(replaced.tables.iter().map(|table| table.info.id));
        (committed.number, committed.flushed, committed.log_is_damaged) = (number, flushed, manifest.log_is_damaged);
        drop((before, next));
        self.contents.rcu(|now| change(now));
        // The closure holds what was replaced.
        drop(change);
        self.clean(&mut committed);
        drop(committed);
        replaced.wait_for_readers();
        Ok(())
    }

    /// Links all tables into `dir`, calls `also`, and writes a manifest to `dir` last. The catalogue does not change
    /// meanwhile.
    ///
    /// # Errors
    /// The disk returned an error.
    pub(super) fn link(&self, dir: &Path, also: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let committed = self.committed.lock();
        let manifest = self.manifest_of(&self.now(), committed.flushed);
        let tables = dir.join(TABLES_DIR);
        fs::create_dir(&tables)?;
        for id in manifest.table_ids() {
            match fs::hard_link(self.path_of(id), table::path(&tables, id)) {
                // The table is missing here too. The copy will report it as damaged.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        sync_dir(&tables)?;
        also()?;
        manifest.write(dir, 1)
    }

    fn manifest_of(&self, contents: &Contents, flushed: u64) -> Manifest {
        let log_is_damaged = self.shared.damages.has_log();
        let infos = |tables: &Vec<Arc<Table>>| tables.iter().map(|table| table.info.clone()).collect();
        let mut manifest = Manifest {
            next_id: self.next_id(),
            flushed,
            log_is_damaged,
            tables: Default::default(),
            values: contents.values.list(),
        };
        for (into, levels) in manifest.tables.iter_mut().zip(&contents.tables) {
            into.iter_mut().zip(levels.iter()).for_each(|(into, tables)| *into = infos(tables));
        }
        manifest
    }

    /// Removes earlier manifests, and then the files that only they named.
    fn clean(&self, committed: &mut ManifestState) {
        if let Err(error) = manifest::remove_others(&self.dir, committed.number) {
            tracing::warn!(%error, "an earlier manifest cannot be removed; its files are kept until it can be");
            return;
        }
        self.released.store(committed.flushed, Ordering::Release);
        for id in std::mem::take(&mut committed.obsolete) {
            self.shared.damages.forget(id);
            if !self.remove(id) {
                committed.obsolete.push(id);
            }
        }
    }

    /// Removes the file of a table that no manifest names. Returns false if this fails. The next start tries again.
    pub(super) fn remove(&self, id: u64) -> bool {
        let path = self.path_of(id);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "an obsolete table cannot be removed");
                false
            }
            _ => true,
        }
    }
}

/// Memtables and tables that a change has replaced. Dropping the last reference frees memory and closes files, which
/// can wait for the disk. A reader of one key should not have to do that. A scan may, because it waits for the disk
/// anyway.
struct Replaced {
    memtables: Vec<Arc<Memtables>>,
    tables: Vec<Arc<Table>>,
}

impl Replaced {
    fn between(before: &Contents, after: &Contents) -> Self {
        let has_memtables = |it: &&Arc<Memtables>| after.memtables.iter().any(|other| Arc::ptr_eq(other, it));
        let left: HashSet<u64> = after.all_tables().map(|table| table.info.id).collect();
        Self {
            memtables: before.memtables.iter().filter(|it| !has_memtables(it)).cloned().collect(),
            tables: before.all_tables().filter(|it| !left.contains(&it.info.id)).cloned().collect(),
        }
    }

    fn wait_for_readers(self) {
        let is_read = || {
            self.memtables.iter().any(|it| Arc::strong_count(it) > 1)
                || self.tables.iter().any(|it| Arc::strong_count(it) > 1)
        };
        let started = Instant::now();
        while is_read() && started.elapsed() < RELEASE_WAIT_MAX {
            thread::sleep(RELEASE_CHECK_INTERVAL);
        }
    }
}

/// Creates the first manifest. Fails if there are tables or log segments: then the manifest was lost, and the data must
/// not be mistaken for leftovers.
pub(super) fn begin(dir: &Path, flushed: u64) -> Result<(u64, Manifest), EngineError> {
    let first = Manifest { flushed, ..Manifest::default() };
    let (tables, log) = (dir.join(TABLES_DIR), log_dir(dir));
    let make = || -> io::Result<Option<PathBuf>> {
        for part in [&tables, &log] {
            fs::create_dir_all(part)?;
            if fs::read_dir(part)?.next().is_some() {
                return Ok(Some(part.clone()));
            }
        }
        manifest::remove_others(dir, 0)?;
        first.write(dir, 1)?;
        // This makes the name of `dir` durable, in case it was created by this call.
        dir.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), sync_dir)?;
        Ok(None)
    };
    match make().map_err(|error| unopenable(dir, &error))? {
        Some(part) => {
            Err(EngineError::Damaged(format!("the manifest is missing, and {} is not empty", part.display())))
        }
        None => Ok((1, first)),
    }
}

pub(super) fn log_dir(dir: &Path) -> PathBuf {
    dir.join("log")
}

fn table_files(dir: &Path) -> io::Result<Vec<u64>> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let id = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| u64::from_str_radix(stem, 16).ok());
        ids.extend(id.filter(|&id| path == table::path(dir, id)));
    }
    Ok(ids)
}

fn with_values(now: &Contents, change: &ValueChange) -> Contents {
    Contents { values: now.values.changed(change), ..now.clone() }
}

fn open_values(dir: &Path, list: ValueList, shared: &Arc<TablesShared>) -> Result<Values, EngineError> {
    let dir = dir.join(TABLES_DIR);
    let open = |(origins, info)| {
        let opened = Table::open(&dir, info, Keyspace::Objects, TableKind::Values, shared);
        let table = opened.map_err(|error| unopenable(&dir, &format!("{error:?}")))?;
        Ok(ValueTable { origins, table: Arc::new(table) })
    };
    let tables = list.tables.into_iter().map(open).collect::<Result<_, EngineError>>()?;
    Ok(Values { tables, gap: list.gap, is_used: true })
}

fn open_tables(dir: &Path, manifest: Manifest, shared: &Arc<TablesShared>) -> Result<[Arc<Levels>; 4], EngineError> {
    let dir = dir.join(TABLES_DIR);
    let mut all = [const { Vec::new() }; 4];
    for ((keyspace, levels), into) in Keyspace::ALL.into_iter().zip(manifest.tables).zip(&mut all) {
        for infos in levels {
            let open = |info| Table::open(&dir, info, keyspace, TableKind::of(keyspace), shared).map(Arc::new);
            let tables: Result<Vec<_>, _> = infos.into_iter().map(open).collect();
            into.push(tables.map_err(|error| unopenable(&dir, &format!("{error:?}")))?);
        }
    }
    Ok(all.map(|levels| {
        let levels: [Vec<Arc<Table>>; LEVELS] = levels.try_into().ok().expect("invariant: a manifest has all levels");
        Arc::new(Levels::new(levels))
    }))
}
