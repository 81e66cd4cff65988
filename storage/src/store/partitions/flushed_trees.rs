//! Saves the Merkle trees with each flush of the memtables, so that a start after a crash need not scan all rows.
//!
//! The engine numbers its batches of writes. Say the last flush ended with batch 900, and the node crashes at batch
//! 950. The next start loads the trees as of batch 900, and *replays* into them batches 901 to 950 from the commit log.
//!
//! The file is a chain of records in the format of [`digests`], one for each flush. The first record has whole trees,
//! and each later one has the leaves that have changed. A record is *complete* if every tree was ready, that is,
//! covered all rows of its partition.
//!
//! The file and the engine's tables cannot be written atomically. So each flush includes one extra row, with the number
//! of the flush's last batch and the checksum of its record:
//!
//! ```text
//! file:    record A (whole trees) <- record B (changes) <- record C (changes)
//! tables:  "store/trees" = batch 900, checksum of B
//! ```
//!
//! Here the crash came before the flush of C had finished, so only A and B are loaded. If the named record is missing,
//! the trees are rebuilt by a scan.
//!
//! The engine drives the saving, through [`FlushObserver`]. It calls `closed` on its writer's thread when memtables
//! stop taking writes, and `flushing` just before their tables come into use.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{PartitionCount, Token};
use smallvec::SmallVec;

use super::digests::{self, SavedLeaves};
use super::merkle::{ReplacedRow, Trees};
use super::summary::ScanFacts;
use crate::engine::{Durability, Engine, FlushObserver, Keyspace, Replay, ReplayedRow, ValueOrSummary, Write};
use crate::store::DirectoryError;
use crate::store::directory::files;

/// The row that names the record for the flushed tables.
const LAST_RECORD_ROW: &[u8] = b"store/trees";
/// A row that never has a value. Removing it gives a flush something to write.
const UNUSED_ROW: &[u8] = b"store/unused";
/// The label of a chain's first record. A *label* is two numbers in a record's header, and decoding fails unless they
/// are the expected ones. A later record has `[0, checksum of its predecessor]`, which links the chain.
const FIRST_LABEL: [u64; 2] = [0, 0];
/// A new chain begins once the later records together are this many bytes larger than the first one.
const CHANGES_BYTES_SPARE: usize = 64 << 10;
/// The number of rows from the commit log that one step replays.
const STEP_ROWS: usize = 1_024;

/// Writes and reads the file with the trees as of the last flush.
pub(in crate::store) struct FlushedTrees {
    path: PathBuf,
    trees: OnceLock<Arc<Trees>>,
    is_enabled: AtomicBool,
    /// The number of the last write batch in the latest flush whose record is complete.
    saved_through: AtomicU64,
    /// Held while the file changes. It is locked before `chain`, which the engine's writer also takes.
    writing: Mutex<()>,
    chain: Mutex<Chain>,
    /// The rows from the commit log that the loaded trees still lack.
    replay: Mutex<Option<Replay>>,
}

/// The end of the chain of records, which the next record continues.
#[derive(Default)]
struct Chain {
    last_checksum: u64,
    /// How many more bytes of changes may follow. At 0, the next record begins a new chain.
    bytes_left: usize,
    /// Records that are not written yet.
    unwritten: Vec<u8>,
    /// Whether the unwritten records begin a new chain, and so replace the file.
    replaces_file: bool,
}

impl FlushedTrees {
    pub(in crate::store) fn new(path: PathBuf) -> Self {
        Self {
            path,
            trees: OnceLock::new(),
            is_enabled: AtomicBool::new(false),
            saved_through: AtomicU64::new(0),
            writing: Mutex::default(),
            chain: Mutex::default(),
            replay: Mutex::default(),
        }
    }

    /// Sets the trees to save.
    pub(in crate::store) fn follow(&self, trees: Arc<Trees>) {
        let _ = self.trees.set(trees);
    }

    /// Turns the saving on. Call it once no earlier release can open the directory again. Such a release does not know
    /// the file. It would drop damaged rows and leave the file, whose trees would then be wrong.
    pub(in crate::store) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Returns the trees as they were at the last flush, or `None` if that flush has no usable record. They are ready
    /// once [`replay_step`](Self::replay_step) has gone through the commit log.
    pub(in crate::store) fn load(
        &self,
        partitions: PartitionCount,
        engine: &dyn Engine,
        replay: Replay,
    ) -> Option<Trees> {
        let (last_batch, trees) = self.read_last_record(partitions, engine)?;
        // The replay begins after the batch `replay.flushed`. If the record ends elsewhere, writes would be missed or
        // counted twice.
        if last_batch != replay.flushed {
            return None;
        }

        trees.begin_replay();
        *self.replay.lock() = Some(replay);
        Some(trees)
    }

    /// Sets `saved_through` if the record of the last flush is complete, for [`catch_up`](Self::catch_up).
    ///
    /// Called instead of [`load`](Self::load) after a clean shutdown, which has saved the trees in another file.
    pub(in crate::store) fn check_last_record(&self, partitions: PartitionCount, engine: &dyn Engine) {
        self.read_last_record(partitions, engine);
    }

    /// Returns the last batch and the trees of the record that the tables name. If that record has all trees, it also
    /// sets `saved_through`.
    fn read_last_record(&self, partitions: PartitionCount, engine: &dyn Engine) -> Option<(u64, Trees)> {
        let Ok(Some(row)) = engine.get(Keyspace::Meta, LAST_RECORD_ROW) else { return None };
        let (last_batch, wanted_checksum) = row.split_first_chunk()?;
        let last_batch = u64::from_le_bytes(*last_batch);
        let wanted_checksum = u64::from_le_bytes(wanted_checksum.try_into().ok()?);

        let Ok(Some(content)) = files::read(&self.path) else { return None };
        // `false` means that the engine may have objects, so each tree is unbuilt until a record fills it.
        let trees = Trees::new(partitions, false);
        let mut rest = &content[..];
        // Each `decode` consumes one record, applies it to `trees`, and returns its checksum.
        let mut checksum = digests::decode(&mut rest, &trees, FIRST_LABEL)?;
        while checksum != wanted_checksum {
            checksum = digests::decode(&mut rest, &trees, [0, checksum])?;
        }

        if are_complete(&trees) {
            self.saved_through.store(last_batch, Ordering::Relaxed);
        }
        Some((last_batch, trees))
    }

    /// Asks for a flush if the trees are complete now, but the record of the last flush is not, because they were still
    /// being built. On a node with few writes the next flush could be far away, and a crash before it would cost
    /// another scan.
    pub(in crate::store) fn catch_up(&self, engine: &dyn Engine) {
        let is_behind = self.saved_through.load(Ordering::Relaxed) < engine.status().flushed;
        if !is_behind || !self.trees_to_save().is_some_and(are_complete) {
            return;
        }

        // A flush needs at least one write, so remove a row that never exists. If this fails, the next call tries
        // again.
        let row = Write { keyspace: Keyspace::Meta, key: Bytes::from_static(UNUSED_ROW), value: None };
        if engine.submit(engine.generation(), SmallVec::from([row]), Durability::Interval, Box::new(|_| ())).is_ok() {
            engine.request_flush();
        }
    }

    fn trees_to_save(&self) -> Option<&Trees> {
        let trees = self.trees.get()?;
        if self.is_enabled.load(Ordering::Relaxed) { Some(trees) } else { None }
    }

    /// Adds the next rows from the commit log to the trees. Waits for the disk. Returns false if none were left.
    pub(in crate::store) fn replay_step(&self, trees: &Trees) -> bool {
        let mut replay = self.replay.lock();
        let Some(Replay { rows, .. }) = &mut *replay else { return false };

        let mut replayed = 0;
        for row in rows.take(STEP_ROWS) {
            replay_row(trees, row);
            replayed += 1;
        }

        if replayed < STEP_ROWS {
            trees.end_replay();
            *replay = None;
        }
        true
    }

    /// Durably removes all records.
    ///
    /// Call it before the engine drops damaged rows. The commit log does not show that loss, so after a crash the saved
    /// trees would still include those rows. The trees of the damaged partitions must already be forgotten in memory,
    /// or the next record would save them again.
    pub(in crate::store) fn discard(&self) -> Result<(), DirectoryError> {
        let _writing = self.writing.lock();
        *self.chain.lock() = Chain::default();
        self.saved_through.store(0, Ordering::Relaxed);

        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(DirectoryError::io("remove", &self.path)(error)),
            _ => files::sync_parent(&self.path),
        }
    }

    fn write(&self, records: &[u8], replaces_file: bool) -> Result<(), DirectoryError> {
        digests::check_room(&self.path, records)?;
        if replaces_file {
            return files::replace_with_room(&self.path, records);
        }

        self.append(records).map_err(DirectoryError::io("write", &self.path))
    }

    fn append(&self, records: &[u8]) -> std::io::Result<()> {
        let mut file = OpenOptions::new().append(true).open(&self.path)?;
        file.write_all(records)?;
        file.sync_data()
    }
}

impl FlushObserver for FlushedTrees {
    /// Encodes the record for the memtables whose last batch has the number `published`. Returns the extra row for the
    /// flush, which identifies that record.
    fn closed(&self, published: u64) -> Option<Write> {
        let trees = self.trees_to_save()?;
        if are_complete(trees) {
            self.saved_through.store(published, Ordering::Relaxed);
        }

        let chain = &mut *self.chain.lock();
        if chain.bytes_left == 0 {
            let (record, checksum) = digests::encode(trees, FIRST_LABEL, SavedLeaves::Nonzero);
            *chain = Chain {
                last_checksum: checksum,
                bytes_left: record.len() + CHANGES_BYTES_SPARE,
                unwritten: record,
                replaces_file: true,
            };
        } else {
            let (record, checksum) = digests::encode(trees, [0, chain.last_checksum], SavedLeaves::Changed);
            chain.last_checksum = checksum;
            chain.bytes_left = chain.bytes_left.saturating_sub(record.len());
            chain.unwritten.extend_from_slice(&record);
        }

        let value = [published, chain.last_checksum].map(u64::to_le_bytes).concat();
        Some(Write { keyspace: Keyspace::Meta, key: Bytes::from_static(LAST_RECORD_ROW), value: Some(value.into()) })
    }

    /// Writes the records that [`closed`](Self::closed) has encoded to the file.
    fn flushing(&self) {
        let _writing = self.writing.lock();

        let mut chain = self.chain.lock();
        let records = std::mem::take(&mut chain.unwritten);
        let replaces_file = std::mem::take(&mut chain.replaces_file);
        drop(chain);

        if records.is_empty() {
            return;
        }

        if let Err(error) = self.write(&records, replaces_file) {
            tracing::warn!(%error, "the Merkle trees were not saved: after a crash they would have to be rebuilt");
            *self.chain.lock() = Chain::default();

            // No earlier record describes the tables after this flush, so the file only takes space.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn are_complete(trees: &Trees) -> bool {
    trees.ready() == usize::from(trees.partitions().get())
}

/// Reports a row from the commit log to the trees, as its write did before the crash. If the row's old or new version
/// cannot be read, the partition's tree is discarded, and a scan rebuilds it.
fn replay_row(trees: &Trees, ReplayedRow { key, before, after }: ReplayedRow) {
    let Some(token) = key.first_chunk() else { return };
    let token = Token(u64::from_be_bytes(*token));
    let discard_tree = || trees.forget(trees.partitions().partition_of(token));

    let replaced = match before {
        Ok(None) => ReplacedRow::Nothing,
        Ok(Some(scanned)) if let Some(summary) = ScanFacts::of(&scanned) => ReplacedRow::Digest(summary.digest),
        Ok(Some(_)) | Err(_) => return discard_tree(),
    };

    // The order of writes only matters while a tree is being scanned, and none is during a replay.
    let order = 0;
    // `written` takes the new row's digest and its highest dot counters. A removed row has neither.
    match after.map(ValueOrSummary::Value) {
        None => trees.written(token, &key, order, replaced, None, &[]),
        Some(scanned) if let Some(summary) = ScanFacts::of(&scanned) => {
            trees.written(token, &key, order, replaced, Some(summary.digest), &summary.counters);
        }
        Some(_) => discard_tree(),
    }
}
