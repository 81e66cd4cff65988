//! Salvages quarantined engines. An engine that is damaged as a whole is moved aside at the start, and the node begins
//! with an empty one. While the node serves, a background pass merges the readable objects and hints of the old engine
//! into the store, page by page.
//!
//! A damaged engine may have the only copy of a write, if the copies of the other replicas are damaged too. A node
//! therefore reports in its sync status ([`PartitionSyncStatus`]) whether it still has such an engine to read. Until it
//! has read that engine, no other node's refill counts it as having sent all that it has.
//!
//! The store's background thread calls `QuarantineReader::step` again and again. One pass over an engine goes like
//! this:
//!
//! 1. Merge the objects, one page per step, and then the hints. The writes are only queued.
//! 2. Sync the store, and check that none of those writes has failed.
//! 3. *Forget* the engine: take it off the data directory's list of unread engines.
//!
//! After an error, the pass starts over. Merging a row twice does no harm.
//!
//! `core.lifecycle` gives access to the data directory. It is `None` for a store without one, as in tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use serde::{Deserialize, Serialize};

use super::backoff::RetrySchedule;
use crate::Key;
use crate::engine::{Durability, Engine, EngineError, Keyspace, Rows};
use crate::store::directory::lifecycle::Lifecycle;
use crate::store::scan::IoMode;
use crate::store::{Rebuild, Recovery, RowPart, Store, StoreError, WriteCallback, hints};

/// The number of rows merged per step.
const PAGE_ROWS: usize = 256;

/// Opens the engine in a directory.
pub(in crate::store) type OpenEngine = Arc<dyn Fn(&Path) -> Result<Arc<dyn Engine>, EngineError> + Send + Sync>;

/// Whether a node has all its writes of a partition. A node that refills the partition asks each of its sources for
/// this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PartitionSyncStatus {
    /// The node has every write that it ever acknowledged.
    #[default]
    Complete,
    /// The node may lack some of them, and has read everything that is left on its disk.
    Recovered,
    /// The node may lack some of them, and has not yet read everything that is left on its disk.
    Recovering,
}

/// Reads the quarantined engines, one after the other.
#[derive(Default)]
pub(in crate::store) struct QuarantineReader {
    pass: Option<QuarantinePass>,
    /// The pause after a failed pass.
    backoff: RetrySchedule,
}

/// One pass over a quarantined engine. It merges the objects, then the hints, and then waits for a sync of the store.
struct QuarantinePass {
    path: PathBuf,
    engine: Arc<dyn Engine>,
    /// The keyspace being read.
    keyspace: Keyspace,
    /// The key at which the next page begins.
    from: Vec<u8>,
    /// The number of merged rows whose write has failed.
    failures: Arc<AtomicUsize>,
    /// Receives the result of the final sync. `None` until all rows are queued.
    final_sync: Option<Receiver<Result<(), EngineError>>>,
}

/// The result of one step of a [`QuarantinePass`].
enum PassProgress {
    Advanced,
    /// The store's engine has to finish some writes first.
    Waiting,
    /// All readable rows are durable in the store.
    Complete,
}

impl Recovery<'_> {
    /// The sync status of a partition on this node.
    pub fn sync_status(&self, partition: PartitionId) -> PartitionSyncStatus {
        // The store has not begun to serve yet.
        let Some(serving) = self.core.serving.get() else { return PartitionSyncStatus::Recovering };

        let (first_token, _) = serving.trees.partitions().tokens(partition);
        // A partition is *trusted* if no loss is known in it, or it has been refilled since. Its first token on the
        // ring stands for the whole partition.
        if self.core.recovery.eligibility.trusts_token(first_token) {
            return PartitionSyncStatus::Complete;
        }

        if let Some(lifecycle) = &self.core.lifecycle
            && !lifecycle.directory.unread_quarantined().is_empty()
        {
            return PartitionSyncStatus::Recovering;
        }
        PartitionSyncStatus::Recovered
    }
}

impl QuarantineReader {
    /// Merges the next page of a quarantined engine. The result tells the caller when to call again:
    ///
    /// - `Advanced`: at once. A step that has failed returns this too.
    /// - `Waiting`: a little later, because queued writes have to finish first.
    /// - `Finished`: from time to time. No engine is unread, or the pause after a failure is not over.
    pub(in crate::store) fn step(&mut self, store: &Store) -> Rebuild {
        let Some(lifecycle) = &store.core.lifecycle else { return Rebuild::Finished };
        let now = store.core.clock.seconds();
        if !self.backoff.is_over(now) {
            return Rebuild::Finished;
        }
        let Some(path) = lifecycle.directory.unread_quarantined().into_iter().next() else { return Rebuild::Finished };

        match self.advance_pass(store, lifecycle, &path) {
            Ok(result) => {
                self.backoff = RetrySchedule::default();
                result
            }
            Err(error) => {
                tracing::warn!(aside = %path.display(), %error, "an engine that was moved aside cannot be read completely");
                self.backoff = self.backoff.longer(now);

                // If every partition has been refilled, the other replicas had all writes, and the engine is not
                // needed. If it cannot be forgotten now, that is tried again after the next pause.
                if store.core.recovery.eligibility.trusts_all() {
                    let _ = lifecycle.directory.forget_quarantined(&path);
                }
                Rebuild::Advanced
            }
        }
    }

    /// Continues or begins the pass over the engine at `path`. After an error the pass is dropped, and starts over.
    fn advance_pass(&mut self, store: &Store, lifecycle: &Lifecycle, path: &Path) -> Result<Rebuild, StoreError> {
        let running = self.pass.take().filter(|pass| pass.path == path);
        let mut pass = match running {
            Some(pass) => pass,
            None => QuarantinePass::begin(lifecycle, path)?,
        };

        let result = match pass.advance(store, lifecycle)? {
            // The pass is dropped. The result is not `Finished`, because another engine may be unread.
            PassProgress::Complete => return Ok(Rebuild::Advanced),
            PassProgress::Advanced => Rebuild::Advanced,
            PassProgress::Waiting => Rebuild::Waiting,
        };
        self.pass = Some(pass);
        Ok(result)
    }
}

impl QuarantinePass {
    fn begin(lifecycle: &Lifecycle, path: &Path) -> Result<Self, StoreError> {
        let engine = (lifecycle.open_engine)(path)?;
        Ok(Self {
            path: path.into(),
            engine,
            keyspace: Keyspace::Objects,
            from: Vec::new(),
            failures: Arc::default(),
            final_sync: None,
        })
    }

    /// Merges the next page. Once all rows are queued, it checks the final sync instead, and forgets the engine if all
    /// writes have succeeded.
    fn advance(&mut self, store: &Store, lifecycle: &Lifecycle) -> Result<PassProgress, StoreError> {
        let Some(final_sync) = &self.final_sync else { return self.merge_page(store) };

        match final_sync.try_recv() {
            Err(TryRecvError::Empty) => return Ok(PassProgress::Waiting),
            Ok(Ok(())) if self.failures.load(Ordering::SeqCst) == 0 => {}
            _ => return Err(EngineError::Write("some of the rows could not be written".into()).into()),
        }

        self.engine.close()?;
        lifecycle.directory.forget_quarantined(&self.path).map_err(|error| EngineError::Write(error.to_string()))?;
        tracing::warn!(aside = %self.path.display(), "the readable rows of this engine were merged");
        Ok(PassProgress::Complete)
    }

    fn merge_page(&mut self, store: &Store) -> Result<PassProgress, StoreError> {
        let rows = self.read_page()?;
        let Some((last_row, _)) = rows.last() else {
            self.end_keyspace(store)?;
            return Ok(PassProgress::Advanced);
        };

        if self.keyspace == Keyspace::Objects {
            store.prefetch(rows.iter().map(|(row, _)| row), RowPart::Whole);
        }
        for (row, value) in &rows {
            match self.merge_row(store, row, value) {
                // The engine's queue is full. The page is read again later.
                Err(StoreError::Engine(EngineError::Busy)) => return Ok(PassProgress::Waiting),
                merged => merged?,
            }
        }

        // The next page begins at the smallest key after the last row.
        self.from = [last_row, &[0][..]].concat();
        Ok(PassProgress::Advanced)
    }

    /// Goes on from the objects to the hints, or from the hints to the final sync.
    fn end_keyspace(&mut self, store: &Store) -> Result<(), StoreError> {
        if self.keyspace == Keyspace::Objects {
            self.keyspace = Keyspace::Hints;
            self.from = Vec::new();
            return Ok(());
        }

        let (sender, synced) = sync_channel(1);
        store.sync(Box::new(move |result| drop(sender.try_send(result))))?;
        self.final_sync = Some(synced);
        Ok(())
    }

    /// Queues the write that merges one row into the store. A damaged row is skipped.
    ///
    /// The store calls the closure just before it writes, to get the callback for the write's result.
    fn merge_row(&self, store: &Store, row: &Bytes, value: &Bytes) -> Result<(), StoreError> {
        let merged = match self.keyspace {
            Keyspace::Hints => {
                let Some((target, key, envelope)) = hints::parts_of(row, value) else { return Ok(()) };
                store.hints().keep(target, &key, &envelope, Durability::Interval, || Some(self.count_failure()))
            }
            _ => {
                let Ok(key) = Key::from_row(row.clone()) else { return Ok(()) };
                let done = |_| Some(self.count_failure());
                // With `Epoch::ANY`, the store accepts the write whatever the present topology is.
                store.merge(&key, value, Durability::Interval, Epoch::ANY, IoMode::Blocking, done).map(drop)
            }
        };

        match merged {
            // Two errors only skip the row:
            // - `Envelope`: the row is damaged.
            // - `Late`: every replica has already seen the object's writes, and this node cannot tell whether they were
            //   replaced since. If they were not, another replica still has them, and sends them.
            Err(StoreError::Envelope(_) | StoreError::Late) => Ok(()),
            other => other,
        }
    }

    /// A callback for a write, which counts the write if it fails.
    fn count_failure(&self) -> WriteCallback {
        let failures = self.failures.clone();
        Box::new(move |result| {
            failures.fetch_add(usize::from(result.is_err()), Ordering::SeqCst);
        })
    }

    /// Reads the next page. It first allows the old engine to drop the unreadable rows that it has found so far
    /// (`give_up`), so that the scan skips them instead of failing.
    fn read_page(&self) -> Result<Rows, EngineError> {
        for damage in &self.engine.damage() {
            self.engine.give_up(damage);
        }
        self.engine.scan(self.keyspace, &self.from, None, PAGE_ROWS)
    }
}
