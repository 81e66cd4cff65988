//! Reads back engines that were moved aside. Their readable rows are merged into the store, page by page, while it
//! serves.
//!
//! A damaged engine may have the only copy of a write, if the copies of the other replicas are damaged too. A node
//! therefore reports in its sync status ([`PartitionSyncStatus`]) whether it still has such an engine to read. Until it
//! has read that engine, no other node treats it as a complete source.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use serde::{Deserialize, Serialize};

use super::backoff::RetrySchedule;
use crate::Key;
use crate::engine::{Durability, Engine, EngineError, Keyspace};
use crate::store::directory::lifecycle::Lifecycle;
use crate::store::scan::IoMode;
use crate::store::{Rebuild, Recovery, RowPart, Store, StoreError, hints};

/// The number of rows merged per step.
const PAGE_ROWS: usize = 256;

/// Opens the engine in a directory.
pub(in crate::store) type OpenEngine = Arc<dyn Fn(&Path) -> Result<Arc<dyn Engine>, EngineError> + Send + Sync>;

/// The sync status of a partition on a node. A node that has lost its own data asks for it.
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

/// The progress of reading back.
#[derive(Default)]
pub(in crate::store) struct QuarantineReader {
    pass: Option<QuarantinePass>,
    /// The pause after a failed pass.
    backoff: RetrySchedule,
}

/// One pass over an engine that was moved aside.
struct QuarantinePass {
    path: PathBuf,
    engine: Arc<dyn Engine>,
    /// The keyspace being read, and the key at which the next page begins. Objects come first.
    keyspace: Keyspace,
    from: Vec<u8>,
    failures: Arc<AtomicUsize>,
    /// The result of the sync, once all rows are queued.
    ending: Option<Receiver<Result<(), EngineError>>>,
}

impl Recovery<'_> {
    /// The sync status of a partition on this node. A node that lost its own data asks for it.
    pub fn sync_status(&self, partition: PartitionId) -> PartitionSyncStatus {
        let Some(serving) = self.core.serving.get() else { return PartitionSyncStatus::Recovering };
        let (first, _) = serving.trees.partitions().tokens(partition);
        let has_unread = || {
            self.core.lifecycle.as_ref().is_some_and(|lifecycle| !lifecycle.directory.unread_quarantined().is_empty())
        };
        match self.core.recovery.eligibility.covers(first) {
            true => PartitionSyncStatus::Complete,
            false if has_unread() => PartitionSyncStatus::Recovering,
            false => PartitionSyncStatus::Recovered,
        }
    }
}

impl QuarantineReader {
    /// Merges the next page of an engine that was moved aside. Returns [`Rebuild::Finished`] if there is none, or
    /// during the pause after a failure.
    pub(in crate::store) fn step(&mut self, store: &Store) -> Rebuild {
        let Some(lifecycle) = &store.core.lifecycle else { return Rebuild::Finished };
        let now = store.core.clock.seconds();
        if !self.backoff.is_over(now) {
            return Rebuild::Finished;
        }
        let Some(path) = lifecycle.directory.unread_quarantined().into_iter().next() else { return Rebuild::Finished };
        let pass = self.pass.take().filter(|pass| pass.path == path);
        let pass = pass.map_or_else(|| QuarantinePass::begin(lifecycle, &path), Ok);
        match pass.and_then(|pass| pass.advance(store, lifecycle)) {
            Ok((step, pass)) => {
                *self = Self { pass, backoff: RetrySchedule::default() };
                step
            }
            Err(error) => {
                tracing::warn!(aside = %path.display(), %error, "an engine that was moved aside cannot be read completely");
                *self = Self { pass: None, backoff: self.backoff.longer(now) };
                if store.core.recovery.eligibility.is_whole() {
                    // The other replicas had all writes. If this fails, it is tried again after the next pause.
                    let _ = lifecycle.directory.forget_quarantined(&path);
                }
                Rebuild::Advanced
            }
        }
    }
}

impl QuarantinePass {
    fn advance(mut self, store: &Store, lifecycle: &Lifecycle) -> Result<(Rebuild, Option<Self>), StoreError> {
        if let Some(ending) = &self.ending {
            match ending.try_recv() {
                Err(TryRecvError::Empty) => return Ok((Rebuild::Waiting, Some(self))),
                Ok(Ok(())) if self.failures.load(Ordering::SeqCst) == 0 => {}
                _ => return Err(EngineError::Write("some of the rows could not be written".into()).into()),
            }
            self.engine.close()?;
            lifecycle
                .directory
                .forget_quarantined(&self.path)
                .map_err(|error| EngineError::Write(error.to_string()))?;
            tracing::warn!(aside = %self.path.display(), "the readable rows of this engine were merged");
            return Ok((Rebuild::Advanced, None));
        }
        let rows = self.page()?;
        let Some((last, _)) = rows.last() else {
            match self.keyspace {
                Keyspace::Objects => (self.keyspace, self.from) = (Keyspace::Hints, Vec::new()),
                _ => {
                    let (sender, synced) = sync_channel(1);
                    store.sync(Box::new(move |result| drop(sender.try_send(result))))?;
                    self.ending = Some(synced);
                }
            }
            return Ok((Rebuild::Advanced, Some(self)));
        };
        let from = [last, &[0][..]].concat();
        if self.keyspace == Keyspace::Objects {
            store.prefetch(rows.iter().map(|(row, _)| row), RowPart::Whole);
        }

        for (row, value) in &rows {
            match self.merge_row(store, row, value) {
                // The engine's queue is full. The page is read again later.
                Err(StoreError::Engine(EngineError::Busy)) => return Ok((Rebuild::Waiting, Some(self))),
                merged => merged?,
            }
        }
        self.from = from;
        Ok((Rebuild::Advanced, Some(self)))
    }

    /// Merges one row. A damaged row is skipped.
    fn merge_row(&self, store: &Store, row: &Bytes, value: &Bytes) -> Result<(), StoreError> {
        let failures = self.failures.clone();
        let claim = || -> Option<crate::store::WriteCallback> {
            Some(Box::new(move |result| {
                failures.fetch_add(usize::from(result.is_err()), Ordering::SeqCst);
            }))
        };
        let merged = match self.keyspace {
            Keyspace::Hints => {
                let Some((target, key, envelope)) = hints::parts_of(row, value) else { return Ok(()) };
                store.hints().keep(target, &key, &envelope, Durability::Interval, claim)
            }
            _ => {
                let Ok(key) = Key::from_row(row.clone()) else { return Ok(()) };
                store.merge(&key, value, Durability::Interval, Epoch::ANY, IoMode::Blocking, |_| claim()).map(drop)
            }
        };
        match merged {
            // A replica that has not replaced the object sends it.
            Err(StoreError::Envelope(_) | StoreError::Late) => Ok(()),
            taken => taken,
        }
    }

    fn begin(lifecycle: &Lifecycle, path: &Path) -> Result<Self, StoreError> {
        let engine = (lifecycle.open_engine)(path)?;
        let (keyspace, from, failures) = (Keyspace::Objects, Vec::new(), Arc::default());
        Ok(Self { path: path.into(), engine, keyspace, from, failures, ending: None })
    }

    /// Reads the next page. Damaged rows of this engine are given up.
    fn page(&self) -> Result<crate::engine::Rows, EngineError> {
        self.engine.damage().iter().for_each(|damage| self.engine.give_up(damage));
        self.engine.scan(self.keyspace, &self.from, None, PAGE_ROWS)
    }
}
