//! Saves the Merkle trees with each flush, so that a start after a crash reads only the rows that the commit log has replaced.
//!
//! The file is a chain of [`digests`] records. The first has whole trees. Each later one has the leaves that have changed, and the
//! checksum of the record before it. A row that is flushed with the memtables names their last batch and the checksum of their record.
//! So the tables themselves say which record describes them, whatever happened to the file. Without that record, a scan builds the trees.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{PartitionCount, Token};
use smallvec::SmallVec;

use super::digests::{self, Extent};
use super::merkle::{ReplacedRow, Trees};
use super::summary::Summary;
use crate::engine::{Durability, Engine, FlushObserver, Keyspace, Replay, ReplayedRow, Scanned, Write};
use crate::store::DirectoryError;
use crate::store::directory::files;

const ROW: &[u8] = b"store/trees";
/// Never has a value. Its removal gives a flush something to write.
const UNUSED_ROW: &[u8] = b"store/unused";
/// The file begins anew once the changes exceed the first record by this many bytes.
const CHANGES_BYTES_SPARE: usize = 64 << 10;
/// The number of rows from the commit log that one step counts.
const STEP_ROWS: usize = 1_024;

pub(in crate::store) struct FlushedTrees {
    path: PathBuf,
    trees: OnceLock<Arc<Trees>>,
    is_enabled: AtomicBool,
    /// The last batch of the latest flush whose record has all trees.
    saved_through: AtomicU64,
    /// Held while the file changes. Locked before `chain`, which the engine's writer takes.
    writing: Mutex<()>,
    chain: Mutex<Chain>,
    /// What the loaded trees still lack.
    replay: Mutex<Option<Replay>>,
}

#[derive(Default)]
struct Chain {
    /// The checksum of the last record.
    last: u64,
    /// How many more bytes of changes may follow. 0: the next record begins the file anew.
    bytes_left: usize,
    /// Records that are not written yet.
    unwritten: Vec<u8>,
    /// Whether they replace the file.
    begins_anew: bool,
}

impl FlushedTrees {
    pub(in crate::store) fn new(path: PathBuf) -> Self {
        let (trees, is_enabled, saved_through, writing, chain, replay) = Default::default();
        Self { path, trees, is_enabled, saved_through, writing, chain, replay }
    }

    /// Sets the trees to save.
    pub(in crate::store) fn follow(&self, trees: Arc<Trees>) {
        let _ = self.trees.set(trees);
    }

    /// Allows records, once no earlier release can open the directory again. That one would drop damaged rows and keep the file.
    pub(in crate::store) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Returns the trees as they were at the last flush. They are ready once [`replay_step`](Self::replay_step) has ended.
    pub(in crate::store) fn load(
        &self,
        partitions: PartitionCount,
        engine: &dyn Engine,
        replay: Replay,
    ) -> Option<Trees> {
        let (last_batch, trees) = self.read_last_record(partitions, engine)?;
        if last_batch != replay.flushed {
            return None;
        }

        trees.begin_replay();
        *self.replay.lock() = Some(replay);
        Some(trees)
    }

    /// Takes the place of [`load`](Self::load) after a clean shutdown. That has saved all trees, but the last flush before it may
    /// not have, and [`catch_up`](Self::catch_up) needs to know.
    pub(in crate::store) fn check_last_record(&self, partitions: PartitionCount, engine: &dyn Engine) {
        self.read_last_record(partitions, engine);
    }

    /// Returns the last batch of the record that the tables name, and its trees. Notes whether it has them all.
    fn read_last_record(&self, partitions: PartitionCount, engine: &dyn Engine) -> Option<(u64, Trees)> {
        let row = engine.get(Keyspace::Meta, ROW).ok()??;
        let (last_batch, checksum) = row.split_first_chunk()?;
        let last_batch = u64::from_le_bytes(*last_batch);
        let wanted = u64::from_le_bytes(checksum.try_into().ok()?);

        let content = files::read(&self.path).ok()??;
        let trees = Trees::new(partitions, false);
        let mut rest = &content[..];
        let mut last = digests::decode(&mut rest, &trees, [0; 2])?;
        while last != wanted {
            last = digests::decode(&mut rest, &trees, [0, last])?;
        }

        if are_complete(&trees) {
            self.saved_through.store(last_batch, Ordering::Relaxed);
        }
        Some((last_batch, trees))
    }

    /// Asks for a flush if the last one came before the trees were complete: at the start, or during a scan. On a node with few
    /// writes the next one could be far away, and a crash until then would cost another scan.
    pub(in crate::store) fn catch_up(&self, engine: &dyn Engine) {
        let is_behind = self.saved_through.load(Ordering::Relaxed) < engine.status().flushed;
        if !is_behind || !self.trees_to_save().is_some_and(are_complete) {
            return;
        }

        // If this fails, the next call tries again.
        let row = Write { keyspace: Keyspace::Meta, key: Bytes::from_static(UNUSED_ROW), value: None };
        if engine.submit(engine.generation(), SmallVec::from([row]), Durability::Interval, Box::new(|_| ())).is_ok() {
            engine.request_flush();
        }
    }

    fn trees_to_save(&self) -> Option<&Trees> {
        self.trees.get().map(Arc::as_ref).filter(|_| self.is_enabled.load(Ordering::Relaxed))
    }

    /// Counts some of the rows from the commit log. Waits for the disk. Returns false if there was nothing to do.
    pub(in crate::store) fn replay_step(&self, trees: &Trees) -> bool {
        let mut replay = self.replay.lock();
        let Some(Replay { rows, .. }) = &mut *replay else { return false };
        if rows.take(STEP_ROWS).map(|row| count(trees, row)).count() < STEP_ROWS {
            trees.end_replay();
            *replay = None;
        }
        true
    }

    /// Durably removes all records. Call it after the trees of damaged partitions are forgotten, and before the engine drops their rows:
    /// no batch reports that loss.
    pub(in crate::store) fn discard(&self) -> Result<(), DirectoryError> {
        let _writing = self.writing.lock();
        *self.chain.lock() = Chain::default();
        self.saved_through.store(0, Ordering::Relaxed);
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(DirectoryError::io("remove", &self.path)(error)),
            _ => files::sync_parent(&self.path),
        }
    }

    fn write(&self, records: &[u8], begins_anew: bool) -> Result<(), DirectoryError> {
        digests::check_room(&self.path, records)?;
        if begins_anew {
            return files::replace_with_room(&self.path, records);
        }

        let written = OpenOptions::new().append(true).open(&self.path).and_then(|mut file| {
            file.write_all(records)?;
            file.sync_data()
        });
        written.map_err(DirectoryError::io("write", &self.path))
    }
}

impl FlushObserver for FlushedTrees {
    fn closed(&self, published: u64) -> Option<Write> {
        let trees = self.trees_to_save()?;
        if are_complete(trees) {
            self.saved_through.store(published, Ordering::Relaxed);
        }

        let chain = &mut *self.chain.lock();
        if chain.bytes_left == 0 {
            let (unwritten, last) = digests::encode(trees, [0; 2], Extent::Sparse);
            *chain = Chain { last, bytes_left: unwritten.len() + CHANGES_BYTES_SPARE, unwritten, begins_anew: true };
        } else {
            let (record, last) = digests::encode(trees, [0, chain.last], Extent::Changes);
            (chain.last, chain.bytes_left) = (last, chain.bytes_left.saturating_sub(record.len()));
            chain.unwritten.extend_from_slice(&record);
        }
        let value = [published, chain.last].map(u64::to_le_bytes).concat();
        Some(Write { keyspace: Keyspace::Meta, key: Bytes::from_static(ROW), value: Some(value.into()) })
    }

    fn flushing(&self) {
        let _writing = self.writing.lock();
        let (records, begins_anew) = {
            let chain = &mut *self.chain.lock();
            (std::mem::take(&mut chain.unwritten), std::mem::take(&mut chain.begins_anew))
        };
        if records.is_empty() {
            return;
        }

        if let Err(error) = self.write(&records, begins_anew) {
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

/// Reports a row to the trees, as its write once did. If either version cannot be read, the partition is scanned.
fn count(trees: &Trees, ReplayedRow { key, before, after }: ReplayedRow) {
    let Some(token) = key.first_chunk().map(|token| Token(u64::from_be_bytes(*token))) else { return };
    let summary = |scanned: Option<Scanned>| scanned.map_or(Some(None), |scanned| Summary::of(&scanned).map(Some));
    let Some((before, after)) = before.ok().and_then(summary).zip(summary(after.map(Scanned::Value))) else {
        return trees.forget(trees.partitions().partition_of(token));
    };
    let replaced = before.map_or(ReplacedRow::Nothing, |before| ReplacedRow::Digest(before.digest));
    let (digest, counters) = after.map(|after| (after.digest, after.counters)).unzip();
    trees.written(token, &key, 0, replaced, digest, &counters.unwrap_or_default());
}
