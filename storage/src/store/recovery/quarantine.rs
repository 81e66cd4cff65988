//! Reads back engines that were moved aside. Their readable rows are merged into the store, page by page, while it
//! serves.
//!
//! A damaged engine may have the only copy of a write, if the copies of the other owners are damaged too. A node
//! therefore reports in its sync status ([`PartitionSyncStatus`]) whether it still has such an engine to read. Until it
//! has read that engine, no other node treats it as a complete source.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use serde::{Deserialize, Serialize};

use super::backoff::Backoff;
use crate::Key;
use crate::engine::{Durability, Engine, EngineError, Keyspace};
use crate::store::directory::lifecycle::Lifecycle;
use crate::store::scan::IoMode;
use crate::store::{Hints, Inner, Rebuild, Recovery, Store, StoreError, hints};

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
    backoff: Backoff,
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
        let Some(serving) = self.inner.serving.get() else { return PartitionSyncStatus::Recovering };
        let (first, _) = serving.trees.partitions().tokens(partition);
        let has_unread = || {
            self.inner.lifecycle.as_ref().is_some_and(|lifecycle| !lifecycle.directory.unread_quarantined().is_empty())
        };
        match self.inner.eligibility.covers(first) {
            true => PartitionSyncStatus::Complete,
            false if has_unread() => PartitionSyncStatus::Recovering,
            false => PartitionSyncStatus::Recovered,
        }
    }
}

impl Inner {
    /// Merges the next page of an engine that was moved aside. Returns [`Rebuild::Finished`] if there is none, or
    /// during the pause after a failure.
    pub(in crate::store) fn read_back_step(self: &Arc<Self>) -> Rebuild {
        let (Some(lifecycle), Some(mut reading)) = (&self.lifecycle, self.quarantine_reader.try_lock()) else {
            return Rebuild::Finished;
        };
        let now = self.seconds.now();
        if !reading.backoff.is_over(now) {
            return Rebuild::Finished;
        }
        let Some(path) = lifecycle.directory.unread_quarantined().into_iter().next() else { return Rebuild::Finished };
        let pass = reading.pass.take().filter(|pass| pass.path == path);
        let pass = pass.map_or_else(|| QuarantinePass::begin(lifecycle, &path), Ok);
        match pass.and_then(|pass| self.continue_pass(pass, lifecycle)) {
            Ok((step, pass)) => {
                *reading = QuarantineReader { pass, backoff: Backoff::default() };
                step
            }
            Err(error) => {
                tracing::warn!(aside = %path.display(), %error, "an engine that was moved aside cannot be read completely");
                *reading = QuarantineReader { pass: None, backoff: reading.backoff.longer(now) };
                if self.eligibility.is_whole() {
                    // The other owners had all writes. If this fails, it is tried again after the next pause.
                    let _ = lifecycle.directory.forget_quarantined(&path);
                }
                Rebuild::Advanced
            }
        }
    }

    fn continue_pass(
        self: &Arc<Self>,
        mut pass: QuarantinePass,
        lifecycle: &Lifecycle,
    ) -> Result<(Rebuild, Option<QuarantinePass>), StoreError> {
        if let Some(ending) = &pass.ending {
            match ending.try_recv() {
                Err(TryRecvError::Empty) => return Ok((Rebuild::Waiting, Some(pass))),
                Ok(Ok(())) if pass.failures.load(Ordering::SeqCst) == 0 => {}
                _ => return Err(EngineError::Write("some of the rows could not be written".into()).into()),
            }
            pass.engine.close()?;
            lifecycle
                .directory
                .forget_quarantined(&pass.path)
                .map_err(|error| EngineError::Write(error.to_string()))?;
            tracing::warn!(aside = %pass.path.display(), "the readable rows of this engine were merged");
            return Ok((Rebuild::Advanced, None));
        }
        let rows = pass.page()?;
        let Some((last, _)) = rows.last() else {
            match pass.keyspace {
                Keyspace::Objects => (pass.keyspace, pass.from) = (Keyspace::Hints, Vec::new()),
                _ => pass.ending = Some(self.begin_sync()?),
            }
            return Ok((Rebuild::Advanced, Some(pass)));
        };
        let from = [last, &[0][..]].concat();
        for (row, value) in &rows {
            match self.merge_row(&pass, row, value) {
                // The engine's queue is full. The page is read again later.
                Err(StoreError::Engine(EngineError::Busy)) => return Ok((Rebuild::Waiting, Some(pass))),
                merged => merged?,
            }
        }
        pass.from = from;
        Ok((Rebuild::Advanced, Some(pass)))
    }

    /// Merges one row. A damaged row is skipped.
    fn merge_row(self: &Arc<Self>, pass: &QuarantinePass, row: &Bytes, value: &Bytes) -> Result<(), StoreError> {
        let failures = pass.failures.clone();
        let claim = || -> Option<crate::store::WriteCallback> {
            Some(Box::new(move |result| {
                failures.fetch_add(usize::from(result.is_err()), Ordering::SeqCst);
            }))
        };
        let merged = match pass.keyspace {
            Keyspace::Hints => {
                let Some((target, key, envelope)) = hints::parts_of(row, value) else { return Ok(()) };
                Hints { account: &self.hints, inner: self }.keep(target, &key, &envelope, Durability::Interval, claim)
            }
            _ => {
                let Ok(key) = Key::from_row(row.clone()) else { return Ok(()) };
                let store = Store { inner: self.clone() };
                store.merge(&key, value, Durability::Interval, Epoch::ANY, IoMode::Blocking, |_| claim()).map(drop)
            }
        };
        match merged {
            // An owner that has not replaced the object sends it.
            Err(StoreError::Envelope(_) | StoreError::Late) => Ok(()),
            taken => taken,
        }
    }

    fn begin_sync(self: &Arc<Self>) -> Result<Receiver<Result<(), EngineError>>, EngineError> {
        let (sender, synced) = sync_channel(1);
        let store = Store { inner: self.clone() };
        store.sync(Box::new(move |result| drop(sender.try_send(result))))?;
        Ok(synced)
    }
}

impl QuarantinePass {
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
