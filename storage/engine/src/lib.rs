//! The storage engine: ordered, durable maps from byte keys to byte values. It knows nothing of versions or
//! replication. The store (`rondo-storage`) keeps a node's objects, hints and indexes in it.
//!
//! Start with the [`Engine`] trait in this file, and then read `src/disk.rs`. [`DiskEngine`] is an LSM tree with a
//! commit log. [`MemoryEngine`] stands in for it in simulations and models. One conformance test runs against both.
//!
//! # Terms
//! - A caller submits a *batch* of writes with a callback, `done`, which later receives the result.
//! - Batches get consecutive *sequence numbers*. A batch is *published* when readers can see it.
//! - The engine's *generation* counts write failures (E6). It is unrelated to the generation of a bucket.
//! - The disk engine keeps a large value apart from its key. A short *summary* of the value stays with the key, so a
//!   caller that needs only the summary does not read the value.
//! - The *reserve* is free disk space that new values should leave, so that deletes can still be written.
//!
//! # Invariants
//! Every implementation guarantees:
//! - **E1** A batch is applied completely or not at all, also across a crash.
//! - **E2** `done` is called exactly once per accepted batch. On success the batch is then readable and, with
//!   [`Durability::Fsync`], on disk. Batches become visible in the order of `submit`.
//! - **E3** Readers see only published batches. They never see part of a batch and never go back in time.
//! - **E4** After `done(Err(_))` the batch is not applied and never appears later.
//! - **E5** `submit` never blocks. If the queue is full, it returns [`EngineError::Busy`] at once.
//! - **E6** Every write failure increments [`Engine::generation`] before it calls any `done(Err(_))`. A batch submitted
//!   under an older generation fails and is never written. So a write that is based on a queued write cannot commit if
//!   that one failed.
//! - **E7** A crash loses only the last batches: if a batch is there afterwards, so is every earlier one.
//! - **E8** A batch is accepted only if the disk has room to write it to the log and to a table, in addition to all
//!   batches that were accepted before. Otherwise `submit` returns [`EngineError::DiskFull`] at once.
//! - **E9** When an [erasure](Engine::erase) is complete, no file has a row that was replaced or removed before it
//!   began. An erasure rewrites files for this purpose.
//!
//! # Code map
//! `src/disk.rs` commits writes in groups. `src/disk/background.rs` flushes and compacts them into tables, and
//! `src/disk/values.rs` keeps large values in separate tables.

pub mod disk;
mod erasure;
pub mod memory;
mod options;
mod reads;
mod status;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

pub use disk::DiskEngine;
pub use erasure::ErasureError;
pub use memory::MemoryEngine;
pub use options::EngineOptions;
pub use reads::{NeedsValue, Order, Rows, ScanPart, SizeInSummary, Summarize, ValueOrSummary};
pub use status::{Damage, EngineStatus, ScrubProgress};

/// Maximum length of a key in bytes. The minimum is 1.
pub const KEY_BYTES_MAX: usize = 4_096;
/// Maximum length of a value in bytes.
pub const VALUE_BYTES_MAX: usize = 256 << 20;
/// Maximum size of the keys and values in one batch, in bytes.
pub const BATCH_BYTES_MAX: u64 = 512 << 20;

/// Maximum size of the values in one page of a scan.
const SCAN_BYTES_MAX: usize = 4 << 20;

/// The ordered maps in a data directory.
///
/// Below, ‖ joins byte strings, and the token is the hash of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Keyspace {
    /// Row key (token ‖ bucket ‖ 0 ‖ key) → object envelope.
    Objects = 0,
    /// bucket ‖ 0 ‖ key → empty value, for ordered listings. Only keys that have a value are here. The entries of
    /// secondary indexes are here too, and sort before all buckets.
    Names = 1,
    /// Hints: writes kept for unreachable replicas.
    Hints = 2,
    /// The node's own metadata, and the expiry times of values.
    Meta = 3,
}

impl Keyspace {
    /// All keyspaces, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Objects, Self::Names, Self::Hints, Self::Meta];
}

/// One row to set or to remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The keyspace of the row.
    pub keyspace: Keyspace,
    /// The key, 1 to 4,096 bytes.
    pub key: Bytes,
    /// The new value, at most [`VALUE_BYTES_MAX`]. `None` removes the row.
    pub value: Option<Bytes>,
}

/// Writes that are applied completely or not at all (E1).
pub type Batch = SmallVec<Write, 2>;

/// How durable a batch is when `done` reports success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// The batch is on disk.
    #[default]
    Fsync,
    /// The batch is in the log file. It is on disk within the engine's `sync_interval_ms`.
    Interval,
}

/// Receives the result of a batch. Called exactly once per accepted batch, on the writer's thread, so it must not
/// block.
pub type BatchCallback = Box<dyn FnOnce(Result<(), EngineError>) + Send>;

/// An error of the engine. Each message says what happened to the data.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum EngineError {
    /// The write queue is full. Nothing was written.
    #[error("the write queue is full; nothing was written")]
    Busy,
    /// Nothing was written. Reads continue, and writes succeed again when there is space.
    #[error("the disk is full; nothing was written")]
    DiskFull,
    /// The batch was not applied. Reads continue.
    #[error("the batch could not be written and was not applied: {0}")]
    Write(String),
    /// The disk returned an error for a read. This says nothing about the data: the same read may succeed later.
    #[error("the disk could not be read: {0}")]
    Read(String),
    /// A checksum does not match. The row is unknown on this node until it is written again.
    #[error("damaged data: {0}")]
    Damaged(String),
    /// The engine did not open, and its files are unchanged. The cause is a setting, a newer format or an I/O error.
    /// Damage is reported as [`EngineError::Damaged`].
    #[error("the data directory cannot be opened and was left as it is: {0}")]
    Unopenable(String),
    /// The engine is closed or shutting down. Nothing was written.
    #[error("the engine is closed; nothing was written")]
    Closed,
}

/// Lets the caller save state that it derives from the rows, such as Merkle trees, with each flush. After a crash, it
/// can then update that state from the [`Replay`] instead of reading every row.
pub trait FlushObserver: Send + Sync {
    /// Called when the memtables are closed for a flush. `published` is their last batch: `done` has been called for it
    /// and for all earlier batches, and for no later one.
    ///
    /// The returned row is flushed with these memtables, and never logged. This runs on the writer's thread, so it must
    /// not block.
    fn closed(&self, published: u64) -> Option<Write>;

    /// Called when a flush has written its tables, just before it adds them to the manifest, which lists the tables in
    /// use. May wait for the disk.
    fn flushing(&self);
}

/// What the commit log added to the tables when the engine was opened.
pub struct Replay {
    /// The sequence number of the last batch that was already in the tables.
    pub flushed: u64,
    /// The rows of [`Keyspace::Objects`] that later batches wrote. Each call of `next` may wait for the disk.
    pub rows: Box<dyn Iterator<Item = ReplayedRow> + Send>,
}

/// A row that the commit log has changed.
pub struct ReplayedRow {
    /// The key of the row.
    pub key: Bytes,
    /// The row's value or summary in the tables. `Ok(None)` if it had none.
    pub before: Result<Option<ValueOrSummary>, EngineError>,
    /// The last value in the log. `None` if the row was removed.
    pub after: Option<Bytes>,
}

/// The rows of [`Keyspace::Objects`] as they were when [`Engine::pin_objects`] was called.
pub trait PinnedObjects: Send + Sync {
    /// Returns the value that a key had. May wait for the disk.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;
}

/// Ordered, durable maps. Reads are synchronous and may wait for the disk unless their documentation says otherwise.
/// Writes never block.
///
/// The core is `get`, `scan_bytes` and `submit`. The methods with a default are mostly optimisations and maintenance.
/// Their defaults suit a simple engine, such as [`MemoryEngine`], so a default often ignores its arguments. The
/// documentation describes [`DiskEngine`], which overrides nearly all of them.
///
/// A batch can be queued in three ways:
///
/// | method | for | disk space | commit log |
/// |---|---|---|---|
/// | `submit` | batches such as deletes | may use the whole reserve | yes |
/// | `submit_values` | new values | leaves 3/4 of the reserve | yes |
/// | `submit_copy` | rows copied in bulk from another node | leaves 3/4 of the reserve | may be bypassed |
pub trait Engine: Send + Sync + 'static {
    /// Like [`get`](Self::get), but reads only from memory, which includes the system's page cache. Never waits for the
    /// disk, nor for a thread that does. Returns `None` if the tables have to be read from disk, and otherwise
    /// `Some` with the result of `get`. So a missing key is `Some(Ok(None))`.
    fn get_from_memory(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, EngineError>> {
        let _ = (keyspace, key);
        None
    }

    /// Returns the approximate length of a value in [`Keyspace::Objects`], or 0 if there is none. A large value is not
    /// read: `size_in` takes its length from its summary. Returns `None` if a read fails.
    fn size(&self, key: &[u8], size_in: SizeInSummary) -> Option<usize> {
        let _ = size_in;
        let value = self.get(Keyspace::Objects, key).ok()?;
        Some(value.map_or(0, |value| value.len()))
    }

    /// Like [`size`](Self::size), but returns `None` instead of waiting for the disk.
    fn size_from_memory(&self, key: &[u8], size_in: SizeInSummary) -> Option<usize> {
        let _ = size_in;
        let value = self.get_from_memory(Keyspace::Objects, key)?.ok()?;
        Some(value.map_or(0, |value| value.len()))
    }

    /// Returns the last published value of a key.
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Like [`get`](Self::get) in [`Keyspace::Objects`], but for a large value it returns only the short *summary* that
    /// is stored with the key. The value itself is not read, so damage to it goes unnoticed.
    fn get_summary(&self, key: &[u8]) -> Result<Option<ValueOrSummary>, EngineError> {
        Ok(self.get(Keyspace::Objects, key)?.map(ValueOrSummary::Value))
    }

    /// Like [`get_summary`](Self::get_summary), but returns `None` instead of waiting for the disk.
    fn get_summary_from_memory(&self, key: &[u8]) -> Option<Result<Option<ValueOrSummary>, EngineError>> {
        let found = self.get_from_memory(Keyspace::Objects, key)?;
        Some(found.map(|value| value.map(ValueOrSummary::Value)))
    }

    /// Loads these rows of [`Keyspace::Objects`] into the page cache, many at a time. A loop that then reads them does
    /// not wait for the disk once for each. May wait for the disk itself. It is only advice, and changes no result.
    /// `needs_value` decides from the summary of a large value whether that value is loaded too.
    fn prefetch(&self, keys: &[Bytes], needs_value: NeedsValue) {
        let _ = (keys, needs_value);
    }

    /// Returns up to `limit` rows with `from <= key < to`, in order and from one published state. Without `to` the
    /// range has no upper end. A page also ends at about 4 MiB of values. The caller continues after the last key, so a
    /// long scan never pins a snapshot.
    fn scan(&self, keyspace: Keyspace, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Rows, EngineError> {
        self.scan_bytes(keyspace, from, to, limit, SCAN_BYTES_MAX)
    }

    /// Like [`scan`](Self::scan), but the page ends as soon as its values add up to `bytes_max`.
    fn scan_bytes(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Rows, EngineError>;

    /// Like [`scan`](Self::scan), but in either order, and with a limit on the work.
    ///
    /// A scan has to step over removed rows until the engine has merged their tables. Once it has examined
    /// `examined_max` rows, it therefore ends at the next removed row, which it returns as `stopped_at`. In
    /// [`Keyspace::Names`], the disk engine remembers long runs of removed rows, and later scans skip them.
    ///
    /// By default a descending scan reads the whole range, which suits only an engine with few rows.
    fn scan_part(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: &[u8],
        order: Order,
        limit: usize,
        examined_max: usize,
    ) -> Result<ScanPart, EngineError> {
        let _ = examined_max;
        let rows = match order {
            Order::Ascending => self.scan(keyspace, from, Some(to), limit)?,
            Order::Descending => {
                let all = self.scan_bytes(keyspace, from, Some(to), usize::MAX, usize::MAX)?;
                all.into_iter().rev().take(limit).collect()
            }
        };

        Ok(ScanPart { examined: rows.len(), rows, stopped_at: None })
    }

    /// Like [`scan`](Self::scan) of [`Keyspace::Objects`], but does not read the values that have a summary. So it does
    /// not find their damage.
    fn scan_summaries(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, ValueOrSummary)>, EngineError> {
        let rows = self.scan(Keyspace::Objects, from, to, limit)?;
        Ok(rows.into_iter().map(|(key, value)| (key, ValueOrSummary::Value(value))).collect())
    }

    /// Takes a snapshot of the objects in all published batches, without waiting for the disk. The current memtables
    /// and files are not freed until the snapshot is dropped.
    fn pin_objects(&self) -> Result<Box<dyn PinnedObjects>, EngineError> {
        Err(EngineError::Read("this engine keeps no earlier states".into()))
    }

    /// Sets the observer of all later flushes. Only the first call has an effect.
    fn observe_flushes(&self, observer: Arc<dyn FlushObserver>) {
        let _ = observer;
    }

    /// Asks for a flush of the memtables, and does not wait for it. An engine that is busy may ignore this.
    fn request_flush(&self) {}

    /// Returns what the commit log added at the start. Only the first call returns it. The table files that the replay
    /// reads take up disk space until it is dropped.
    fn take_replay(&self) -> Option<Replay> {
        None
    }

    /// Lets the engine keep large values apart from their keys, also after a restart. Release 0.1.0 (f0c303f) cannot
    /// read such files.
    fn keep_values_apart(&self) {}

    /// Sets the function that summarises the large values which are written from now on.
    fn summarize_with(&self, summarize: Summarize) {
        let _ = summarize;
    }

    /// Sets the *reserve*: the free bytes that the store tries to keep for deletes. The store itself refuses new values
    /// below it. The engine uses it for the limit of `submit_values`, and reclaims the space of replaced and removed
    /// rows sooner as the free space nears it.
    fn set_reserve(&self, bytes: u64) {
        let _ = bytes;
    }

    /// True if [`submit_values`](Self::submit_values) has no room for any batch. Cheap.
    fn is_short_of_space(&self) -> bool {
        false
    }

    /// True if the engine knows that [`submit`](Self::submit) has room for a small batch. Cheap.
    fn has_room_for_deletes(&self) -> bool {
        false
    }

    /// Returns the current generation. Every write failure increments it (E6).
    fn generation(&self) -> u64;

    /// Queues a batch, which may use the reserve. On `Err` the batch was not accepted, and `done` is never called.
    ///
    /// `generation` is what the method of that name returned before the caller built the batch. If a write has failed
    /// since, this batch fails too, because it may be based on that write (E6).
    fn submit(
        &self,
        generation: u64,
        batch: Batch,
        durability: Durability,
        done: BatchCallback,
    ) -> Result<(), EngineError>;

    /// Like [`submit`](Self::submit), for new values. They must leave three quarters of the reserve free.
    fn submit_values(
        &self,
        generation: u64,
        batch: Batch,
        durability: Durability,
        done: BatchCallback,
    ) -> Result<(), EngineError> {
        self.submit(generation, batch, durability, done)
    }

    /// Like [`submit_values`](Self::submit_values), for rows that are copied from another node in bulk.
    ///
    /// Copies may bypass the commit log, so even a crash of the process may lose them. They are on disk when a later
    /// batch is (E7), or after [`close`](Self::close). Copying is fastest in key order.
    fn submit_copy(&self, generation: u64, batch: Batch, done: BatchCallback) -> Result<(), EngineError> {
        self.submit(generation, batch, Durability::Interval, done)
    }

    /// Ends the engine's threads, if it has any, and waits for them. Its files do not change after that.
    fn end_threads(&self) {}

    /// Returns the key ranges that were found unreadable, and have not been passed to [`give_up`](Self::give_up) yet.
    /// Cheap.
    fn damage(&self) -> Vec<Damage> {
        Vec::new()
    }

    /// Allows the engine to drop the rows in this range that it cannot read. Such a row is then missing or has an older
    /// value. Before the call, the caller must durably record that this node's responses for the range do not count.
    fn give_up(&self, damage: &Damage) {
        let _ = damage;
    }

    /// Reads and verifies the next part of the data on disk, about `bytes_max` bytes. [`damage`](Self::damage) then
    /// includes the damage found. Waits for the disk.
    ///
    /// # Errors
    /// [`EngineError::Read`]: the disk returned an error. The next call reads the same part again.
    fn scrub(&self, bytes_max: u64) -> Result<ScrubProgress, EngineError> {
        let _ = bytes_max;
        Ok(ScrubProgress::default())
    }

    /// Takes the next step of an erasure, which removes replaced and removed rows from all files (E9). A step covers
    /// about `bytes_max` bytes on average, and waits for the disk.
    ///
    /// Returns an estimate of the bytes that are left. After 0 or an error, the next step begins a new erasure.
    fn erase(&self, bytes_max: u64) -> Result<u64, ErasureError> {
        let _ = bytes_max;
        Ok(0)
    }

    /// Creates a consistent copy of everything published so far in `dir`, with hard links. `dir` must not exist.
    fn checkpoint(&self, dir: &Path) -> Result<(), EngineError>;

    /// Returns the counters.
    fn status(&self) -> EngineStatus;

    /// Returns the sequence number of the last batch that readers can see. Cheap. When the `done` of a batch with
    /// [`Durability::Fsync`] is called, every batch up to this number is on disk.
    fn published(&self) -> u64 {
        self.status().published
    }

    /// Returns the number of batches waiting for the writer. Cheap, so that background work can yield to others.
    fn backlog(&self) -> usize {
        self.status().queue_len
    }

    /// Writes all accepted batches to disk and joins the threads. Later calls return [`EngineError::Closed`].
    fn close(&self) -> Result<(), EngineError>;
}

/// Checks the size limits of a batch. Returns the size of its keys and values.
fn check_batch(batch: &Batch) -> Result<u64, EngineError> {
    let mut bytes = 0;
    for write in batch {
        let key = write.key.len();
        if key == 0 || key > KEY_BYTES_MAX {
            return Err(EngineError::Write(format!("a key has {key} bytes; 1 to {KEY_BYTES_MAX} are allowed")));
        }

        let value = write.value.as_ref().map_or(0, Bytes::len);
        if value > VALUE_BYTES_MAX {
            let reason = format!("a value has {value} bytes; at most {VALUE_BYTES_MAX} are allowed");
            return Err(EngineError::Write(reason));
        }

        bytes += (key + value) as u64;
    }

    if bytes > BATCH_BYTES_MAX {
        return Err(EngineError::Write(format!("a batch has {bytes} bytes; at most {BATCH_BYTES_MAX} are allowed")));
    }
    Ok(bytes)
}

/// The error of a batch that was built before a write failure and may depend on the failed write.
fn stale() -> EngineError {
    EngineError::Write("an earlier write failed; read the key again and retry".to_owned())
}
