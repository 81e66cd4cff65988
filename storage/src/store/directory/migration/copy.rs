//! Copies the rows of an engine of format 1, which Rondo's first release wrote, into an engine of the present format.
//!
//! This is the first step of a migration at startup. The caller then checks the new engine, and puts it in place of the
//! old one. Objects and hints keep their bytes, and so their contexts and ETags.
//!
//! The rows are written in batches. Each batch includes the [`MigrationLedger`], a row that says how far the copy has
//! come, so a migration that is interrupted resumes after its last batch. The ledger's fields are:
//!
//! - `source`: a fingerprint of the old engine, which changes if the first release opens that engine again.
//! - `after`: the last key that was copied in each keyspace.
//! - `written`: the count and checksum of the rows written, against which the caller checks the new engine.
//! - `damage`: the first damage found in the old engine. The copy goes on without the damaged rows, and the caller
//!   arranges a refill from the other replicas.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use rondo_format1::{Keyspace as OldKeyspace, OldEngine};
use rondo_ring::NodeId;

use super::ledger::MigrationLedger;
use super::{MigrationProgress, exists, remove};
use crate::engine::{Batch, DiskEngine, Engine, EngineError, EngineOptions, Keyspace, Write};
use crate::store::directory::files;
use crate::store::recovery::peer_disks;
use crate::store::rows::index::{IndexChange, IndexEntries};
use crate::store::{DirectoryError, NodeStart, ReportedDisk};
use crate::versions::Object;

/// A batch ends after this many bytes, or at the size of a memtable if that is smaller.
const BATCH_BYTES: u64 = 1 << 20;
/// The keyspaces to copy, each with its new counterpart. The objects come last, because `progress` measures only them.
const KEYSPACES: [(OldKeyspace, Keyspace); 3] = [
    (OldKeyspace::Meta, Keyspace::Meta),
    (OldKeyspace::Hints, Keyspace::Hints),
    (OldKeyspace::Objects, Keyspace::Objects),
];

/// The engine that is being filled.
pub(super) struct NewEngine {
    engine: DiskEngine,
    ledger: MigrationLedger,
    batch: Batch,
    batch_bytes: u64,
    batch_bytes_max: u64,
}

impl NewEngine {
    fn new(engine: DiskEngine, ledger: MigrationLedger, options: &EngineOptions) -> Self {
        let batch_bytes_max = BATCH_BYTES.min(options.memtable_bytes);
        Self { engine, ledger, batch: Batch::new(), batch_bytes: 0, batch_bytes_max }
    }

    /// Opens what an earlier start has copied. Removes it if it cannot be read, or if the old engine was used since.
    pub(super) fn resume(
        path: &Path,
        old: &OldEngine,
        options: &EngineOptions,
    ) -> Result<Option<Self>, DirectoryError> {
        if exists(path)?
            && let Ok(engine) = DiskEngine::open(path, options)
            && let Some(ledger) = MigrationLedger::read(&engine)
            // A changed fingerprint means that the first release has run again, and may have changed copied rows.
            && ledger.source == old.fingerprint()
            && engine.damage().is_empty()
        {
            return Ok(Some(Self::new(engine, ledger, options)));
        }

        remove(path)?;
        Ok(None)
    }

    /// Creates an empty engine, whose sequence numbers continue those of the old one.
    ///
    /// The last durable sequence number is also stored outside the engine. An engine that began again at 0 would fall
    /// short of it, and seem to have lost writes.
    pub(super) fn create(
        path: &Path,
        old: &OldEngine,
        options: &EngineOptions,
        starts_file: &Path,
    ) -> Result<Self, DirectoryError> {
        let engine = DiskEngine::create_after(path, old.last_sequence(), options)?;
        let ledger = MigrationLedger { source: old.fingerprint(), ..MigrationLedger::default() };

        let mut new = Self::new(engine, ledger, options);
        new.add(Keyspace::Meta, Bytes::from_static(peer_disks::ROW), reported_disks(starts_file)?);
        Ok(new)
    }

    /// The size of the tables that have been written so far.
    pub(super) fn bytes(&self) -> u64 {
        self.engine.status().table_bytes
    }

    /// Copies the remaining rows, and closes the engine. All of them are then on disk.
    pub(super) fn fill(
        mut self,
        old: &OldEngine,
        report: &dyn Fn(MigrationProgress),
    ) -> Result<MigrationLedger, DirectoryError> {
        for (from, to) in KEYSPACES {
            for row in old.rows(from, &self.ledger.after[to as usize])? {
                let (key, value) = row?;
                self.ledger.after[to as usize] = key.clone();
                match to {
                    Keyspace::Objects => self.add_object(key, value),
                    _ => self.add(to, key, value),
                }

                if self.batch_bytes >= self.batch_bytes_max {
                    self.commit(old)?;
                    report(self.progress());
                }
            }
        }

        self.commit(old)?;
        self.engine.close()?;
        Ok(self.ledger)
    }

    /// Adds an object with its *index entries*: the extra rows by which listings, expiry and reaping find the key.
    ///
    /// These are derived from the object instead of being copied, because format 1 keeps the listing entries of deleted
    /// keys, and has no entries for expiry or reaping.
    fn add_object(&mut self, row: Bytes, envelope: Bytes) {
        let Ok(object) = Object::decode(&envelope) else {
            self.ledger.damage.get_or_insert_with(|| "the envelope of an object is damaged".into());
            return;
        };

        // The key had no entries before, so the change consists of all that the object needs.
        let index = IndexChange { before: Some(IndexEntries::default()), after: IndexEntries::of(&object) };
        let mut writes = Batch::new();
        index.write(&row, &mut writes);

        // Siblings that expire at the same time share an entry, which the ledger must count once.
        let mut entries = BTreeMap::new();
        for write in writes {
            if let Some(value) = write.value {
                entries.insert((write.keyspace, write.key), value);
            }
        }

        for ((keyspace, key), value) in entries {
            self.add(keyspace, key, value);
        }
        self.add(Keyspace::Objects, row, envelope);
    }

    fn add(&mut self, keyspace: Keyspace, key: Bytes, value: Bytes) {
        self.ledger.written.add(keyspace, &key, &value);
        self.batch_bytes += (key.len() + value.len()) as u64;
        self.batch.push(Write { keyspace, key, value: Some(value) });
    }

    /// Writes the batch together with the ledger, and waits for the result.
    fn commit(&mut self, old: &OldEngine) -> Result<(), EngineError> {
        if self.ledger.damage.is_none() {
            self.ledger.damage = old.damage().map(String::from);
        }
        self.batch.push(self.ledger.row());
        self.batch_bytes = 0;

        let (sender, written) = sync_channel(1);
        let done = Box::new(move |result| drop(sender.try_send(result)));
        // The engine's `generation` counts its write failures. It refuses a batch that names an outdated one.
        self.engine.submit_copy(self.engine.generation(), std::mem::take(&mut self.batch), done)?;
        written.recv().unwrap_or(Err(EngineError::Closed))
    }

    /// Row keys begin with a hash, so the first byte of the last copied key tells which share of the rows is copied.
    fn progress(&self) -> MigrationProgress {
        let first_byte = self.ledger.after[Keyspace::Objects as usize].first().map_or(0, |&byte| u32::from(byte));
        MigrationProgress::Copied((100 * first_byte / 256) as u8)
    }
}

/// Converts the file in which format 1 records the last known start of each other node into the row that the present
/// format uses. The record lets this node notice when another one restarts on an old copy of its disk.
fn reported_disks(starts_file: &Path) -> Result<Bytes, DirectoryError> {
    let starts: BTreeMap<NodeId, NodeStart> = match files::read_sealed(starts_file) {
        Err(error @ DirectoryError::Damaged { .. }) => {
            tracing::error!(%error, "the last starts of the other nodes were dropped");
            BTreeMap::new()
        }
        read => read?.unwrap_or_default(),
    };

    // The file does not say up to which sequence number a disk was durable, so that is 0.
    let disks: BTreeMap<_, _> =
        starts.into_iter().map(|(node, start)| (node, ReportedDisk { start, durable: 0 })).collect();
    Ok(serde_json::to_vec(&disks).expect("numbers have a JSON form").into())
}
