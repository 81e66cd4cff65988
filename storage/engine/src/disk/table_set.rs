//! The engine's record of which tables and memtables are current.
//!
//! The record exists twice. On disk it is the *manifest*, a numbered file that lists all tables. In memory it is an
//! immutable [`Contents`], which readers take without a lock. Every flush and compaction ends with a change, which
//! [`TableSet::commit`] makes in this order:
//!
//! 1. A new manifest is written and synced.
//! 2. Readers are shown the new contents.
//! 3. The earlier manifests are removed.
//! 4. The table files that only the earlier manifests named are removed.
//!
//! A start uses the newest intact manifest, and falls back to an earlier one if it must. This order ensures that every
//! manifest that may survive a crash still has all of its files.
//!
//! Writes arrive in numbered *batches*, which the commit log keeps until they are safely in tables. For example,
//! manifest 7 covers the batches up to 100, and a flush adds those up to 150:
//!
//! ```text
//!                        manifests   flushed   released
//! before                 7           100       100
//! after step 1           7, 8        150       100        a start might still use 7, and replay from 101
//! after step 3           8           150       150        the log may drop the batches up to 150
//! ```

mod opening;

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

pub(super) use self::opening::begin;
use self::opening::{open_levels, open_values, read_or_create_manifest, table_file_ids};
use super::contents::Contents;
use super::files::{remove_if_present, sync_dir, unopenable};
use super::levels::Merge;
use super::manifest::{self, Manifest};
use super::memtable::Memtables;
use super::table::{self, Table, TablesShared};
use super::values::{ValueChange, Values};
use crate::{Damage, EngineError, Keyspace};

const TABLES_DIR: &str = "tables";
/// How often a change checks whether readers still use the replaced memtables and tables. Most reads take some µs.
const READERS_CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// How long a change waits for these readers.
const READERS_WAIT_MAX: Duration = Duration::from_millis(50);

pub(super) struct TableSet {
    dir: PathBuf,
    /// What all tables share, such as the block cache and the record of damage.
    pub(super) shared: Arc<TablesShared>,
    /// The id of the next new table.
    next_id: AtomicU64,
    contents: ArcSwap<Contents>,
    /// Locked while a change is committed. Readers and the log writer do not need this lock.
    committed: Mutex<ManifestState>,
    /// Every batch up to this number is in tables, and no older manifest is left. The log needs only later batches.
    pub(super) released: AtomicU64,
}

/// The state of the table set on disk.
struct ManifestState {
    /// The number of the current manifest.
    number: u64,
    /// The number of the next manifest. A number is not reused after a failure.
    next_number: u64,
    /// The current manifest's tables have all batches up to this number.
    flushed: u64,
    /// True if the current manifest says that the commit log has lost batches. Each start then reports that damage
    /// again, until the store has given it up (see `damages`).
    log_is_damaged: bool,
    /// The ids of the tables whose files can be removed once no earlier manifest is left.
    obsolete: Vec<u64>,
}

impl TableSet {
    /// Opens the tables that the manifest names. Creates the first manifest if the directory is new. Also returns the
    /// number up to which all batches are in tables.
    ///
    /// # Errors
    /// [`EngineError::Damaged`]: no manifest is intact. [`EngineError::Unopenable`]: the disk returned an error.
    pub(super) fn open(dir: &Path, cache_bytes: u64) -> Result<(Self, u64), EngineError> {
        let shared = Arc::new(TablesShared::new(cache_bytes));
        let (number, mut manifest) = read_or_create_manifest(dir)?;

        // A crash may have left table files that the manifest does not name. They are removed, and their ids not
        // reused.
        let tables_dir = dir.join(TABLES_DIR);
        let file_ids = table_file_ids(&tables_dir).map_err(|error| unopenable(dir, &error))?;
        let id_after_files = file_ids.iter().max().map_or(0, |highest| highest + 1);
        let next_id = manifest.next_id.max(id_after_files);
        let named_ids: HashSet<u64> = manifest.table_ids().collect();
        let obsolete = file_ids.into_iter().filter(|id| !named_ids.contains(id)).collect();

        let flushed = manifest.flushed;
        let log_is_damaged = manifest.log_is_damaged;
        if log_is_damaged {
            shared.damages.note_log_damage();
        }

        let values = match manifest.values.take() {
            Some(list) => open_values(&tables_dir, list, &shared)?,
            None => Values::default(),
        };
        let levels = open_levels(&tables_dir, manifest, &shared)?;
        let contents = Contents::new(Arc::new(Memtables::new()), levels, values);

        let table_set = Self {
            dir: dir.to_owned(),
            shared,
            next_id: AtomicU64::new(next_id),
            contents: ArcSwap::from_pointee(contents),
            committed: Mutex::new(ManifestState { number, next_number: number + 1, flushed, log_is_damaged, obsolete }),
            released: AtomicU64::new(0),
        };

        // If the previous process was killed, its manifest may be in the kernel's memory only. It is written again
        // before any file is removed because of it.
        if let Err(error) = table_set.rewrite_manifest() {
            tracing::warn!(%error, "the manifest cannot be written; no file is removed until it can be");
        }
        Ok((table_set, flushed))
    }

    /// Returns the current memtables and tables.
    pub(super) fn now(&self) -> arc_swap::Guard<Arc<Contents>> {
        self.contents.load()
    }

    /// Returns the *damage*, the key ranges that cannot be read, which the store has not [given
    /// up](crate::Engine::give_up) yet. The store gives up damage once it has recorded the loss, and so allows the
    /// engine to drop those rows.
    pub(super) fn damages(&self) -> Vec<Damage> {
        let damages = &self.shared.damages;

        // Forget the damage of tables that have been replaced since a reader found it.
        if damages.any() {
            let contents = self.now();
            damages.retain(|id| contents.all_tables().any(|table| table.info.id == id));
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

    /// Returns an unused table id.
    pub(super) fn take_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::SeqCst)
    }

    /// All tables so far have lower ids.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.load(Ordering::SeqCst)
    }

    /// Starts new memtables, and returns them. The previous ones wait for the flush. Only the writer thread calls this.
    ///
    /// Unlike `commit`, this replaces nothing, so it need not wait for readers.
    pub(super) fn rotate(&self) -> Arc<Memtables> {
        let active = Arc::new(Memtables::new());

        self.contents.rcu(|current| {
            let mut next = Contents::clone(current);
            next.memtables.insert(0, Arc::clone(&active));
            next
        });
        active
    }

    /// Replaces the `flushed` memtables by `tables`, which has a slot for each *keyspace*, one of the engine's four
    /// separate maps. Large values are kept in separate *value tables*, and `values` has those that this flush adds.
    ///
    /// # Errors
    /// The disk returned an error. Nothing has changed, and the files of the new tables may be removed.
    pub(super) fn commit_flush(
        &self,
        flushed: Vec<Arc<Memtables>>,
        tables: [Option<Arc<Table>>; 4],
        values: ValueChange,
    ) -> io::Result<()> {
        let last_batch = flushed.iter().map(|memtables| memtables.highest_sequence()).max().unwrap_or(0);

        // `Some` raises the manifest's `flushed` number, which no other kind of change does.
        self.commit(Some(last_batch), move |current| {
            let mut next = with_value_change(current, &values);
            next.memtables.retain(|memtables| !includes(&flushed, memtables));

            for (levels, table) in next.tables.iter_mut().zip(&tables) {
                if let Some(table) = table {
                    *levels = Arc::new(levels.after_flush(Arc::clone(table)));
                }
            }
            next
        })
    }

    /// Ends a compaction: replaces its input tables, which `merge` lists, by `new_tables`.
    ///
    /// # Errors
    /// The same as for [`commit_flush`](Self::commit_flush).
    pub(super) fn commit_merge(
        &self,
        keyspace: Keyspace,
        merge: Merge,
        new_tables: Vec<Arc<Table>>,
        values: ValueChange,
    ) -> io::Result<()> {
        self.commit(None, move |current| {
            let mut next = with_value_change(current, &values);
            let levels = &mut next.tables[keyspace as usize];
            *levels = Arc::new(levels.after_merge(&merge, new_tables.clone()));
            next
        })
    }

    /// Replaces value tables, which hold the large values.
    ///
    /// # Errors
    /// The same as for [`commit_flush`](Self::commit_flush).
    pub(super) fn commit_value_rewrite(&self, values: ValueChange) -> io::Result<()> {
        self.commit(None, move |current| with_value_change(current, &values))
    }

    /// If the store has given up the damage of the commit log, records this in the manifest. Otherwise the next start
    /// would report the damage again.
    ///
    /// # Errors
    /// The same as for [`commit_flush`](Self::commit_flush).
    pub(super) fn persist_given_up_log_damage(&self) -> io::Result<()> {
        // The manifest has the damage, but the record in memory (`has_log`) has dropped it.
        let is_given_up = self.committed.lock().log_is_damaged && !self.shared.damages.has_log();
        if is_given_up { self.rewrite_manifest() } else { Ok(()) }
    }

    /// Writes a new manifest with the same tables.
    fn rewrite_manifest(&self) -> io::Result<()> {
        self.commit(None, Contents::clone)
    }

    /// Makes a change durable, and then shows it to readers, in the four steps at the top of this file.
    ///
    /// `change` computes the new contents from the current ones. It is called at least twice: for the manifest, and for
    /// the readers. `flushed` is the last batch that a flush has put into tables, and `None` for any other change.
    fn commit(&self, flushed: Option<u64>, change: impl Fn(&Contents) -> Contents) -> io::Result<()> {
        // The names of new tables must be durable before a manifest refers to them.
        sync_dir(&self.tables_dir())?;

        let mut committed = self.committed.lock();
        let before = self.contents.load_full();
        let after = change(&before);

        let flushed = flushed.unwrap_or(committed.flushed);
        let manifest = self.manifest_of(&after, flushed);
        self.write_manifest(&manifest, &mut committed)?;

        let replaced = Replaced::between(&before, &after);
        committed.obsolete.extend(replaced.tables.iter().map(|table| table.info.id));
        drop(before);
        drop(after);

        // The writer thread may have started new memtables meanwhile, which `after` would lack. So the change is
        // applied again to the latest contents.
        self.contents.rcu(|current| change(current));

        // The closure holds `Arc`s of what was replaced, which `wait_for_readers` would mistake for readers.
        drop(change);

        self.remove_obsolete_files(&mut committed);
        drop(committed);

        replaced.wait_for_readers();
        Ok(())
    }

    /// Writes a manifest under the next number, which makes it the current one. After a failure, its file is gone.
    fn write_manifest(&self, manifest: &Manifest, committed: &mut ManifestState) -> io::Result<()> {
        let number = committed.next_number;
        committed.next_number += 1;

        if let Err(error) = manifest.write(&self.dir, number) {
            manifest::remove_failed(&self.dir, number);
            return Err(error);
        }

        committed.number = number;
        committed.flushed = manifest.flushed;
        committed.log_is_damaged = manifest.log_is_damaged;
        Ok(())
    }

    /// Fills the directory of a checkpoint, a copy of the engine made of hard links. Links all tables into `dir`, calls
    /// `link_log`, and writes a manifest last. No change is committed meanwhile.
    ///
    /// # Errors
    /// The disk returned an error.
    pub(super) fn link_into(&self, dir: &Path, link_log: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let committed = self.committed.lock();
        let manifest = self.manifest_of(&self.now(), committed.flushed);

        let tables_dir = dir.join(TABLES_DIR);
        fs::create_dir(&tables_dir)?;
        for id in manifest.table_ids() {
            match fs::hard_link(self.path_of(id), table::path(&tables_dir, id)) {
                Ok(()) => {}
                // The table is missing here too. The copy will report it as damaged.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        sync_dir(&tables_dir)?;

        link_log()?;
        manifest.write(dir, 1)
    }

    fn manifest_of(&self, contents: &Contents, flushed: u64) -> Manifest {
        Manifest {
            log_is_damaged: self.shared.damages.has_log(),
            next_id: self.next_id(),
            flushed,
            tables: contents.tables.each_ref().map(|levels| levels.table_infos()),
            values: contents.values.list(),
        }
    }

    /// Removes the earlier manifests, and then the files that only they named.
    fn remove_obsolete_files(&self, committed: &mut ManifestState) {
        if let Err(error) = manifest::remove_others(&self.dir, committed.number) {
            tracing::warn!(%error, "an earlier manifest cannot be removed; its files are kept until it can be");
            return;
        }

        // No start can fall back to an earlier manifest now, so the log may drop the flushed batches.
        self.released.store(committed.flushed, Ordering::Release);

        for id in std::mem::take(&mut committed.obsolete) {
            self.shared.damages.forget(id);

            let is_removed = self.remove_table_file(id);
            if !is_removed {
                committed.obsolete.push(id);
            }
        }
    }

    /// Removes the file of a table that no manifest names. Returns false if this fails. The next start tries again.
    pub(super) fn remove_table_file(&self, id: u64) -> bool {
        let path = self.path_of(id);
        if let Err(error) = remove_if_present(&path) {
            tracing::warn!(path = %path.display(), %error, "an obsolete table cannot be removed");
            return false;
        }
        true
    }
}

/// The memtables and tables that a change has replaced.
///
/// Dropping the last reference to one frees memory or closes a file, which can wait for the disk. A reader of one key
/// should not have to do that, so the thread that made the change keeps these references until such readers are done.
/// A scan may outlast that wait, but it waits for the disk anyway.
struct Replaced {
    memtables: Vec<Arc<Memtables>>,
    tables: Vec<Arc<Table>>,
}

impl Replaced {
    fn between(before: &Contents, after: &Contents) -> Self {
        let memtables = before.memtables.iter().filter(|memtables| !includes(&after.memtables, memtables));

        let remaining_ids: HashSet<u64> = after.all_tables().map(|table| table.info.id).collect();
        let tables = before.all_tables().filter(|table| !remaining_ids.contains(&table.info.id));

        Self { memtables: memtables.cloned().collect(), tables: tables.cloned().collect() }
    }

    fn has_readers(&self) -> bool {
        self.memtables.iter().any(|memtables| Arc::strong_count(memtables) > 1)
            || self.tables.iter().any(|table| Arc::strong_count(table) > 1)
    }

    /// Waits briefly for the other references to go, and then drops these.
    fn wait_for_readers(self) {
        let started = Instant::now();
        while self.has_readers() && started.elapsed() < READERS_WAIT_MAX {
            thread::sleep(READERS_CHECK_INTERVAL);
        }
    }
}

/// Returns the directory of the commit log within an engine's directory.
pub(super) fn log_dir(dir: &Path) -> PathBuf {
    dir.join("log")
}

fn includes(sets: &[Arc<Memtables>], memtables: &Arc<Memtables>) -> bool {
    sets.iter().any(|other| Arc::ptr_eq(other, memtables))
}

fn with_value_change(contents: &Contents, change: &ValueChange) -> Contents {
    Contents { values: contents.values.changed(change), ..contents.clone() }
}
