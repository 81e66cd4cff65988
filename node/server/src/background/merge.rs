//! Merges rows from another node into the local store, for anti-entropy, refills and partition transfers.
//!
//! A row arrives as a pair of its key in the storage engine and its encoded object. [`merge_rows`] queues the rows for
//! the engine's writer in batches, and waits until each batch is written.
//!
//! The [`SenderRole`] selects one of two merge rules. They differ for a version that this node lacks, although the
//! stable context says that every replica has seen it:
//!
//! - In a *repair*, this node must once have had the version. So it was replaced or deleted here, and is dropped.
//! - In a *copy*, this node is new to the partition or has lost rows. The absence proves nothing, and the version is
//!   stored.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_host::spawn_blocking;
use rondo_storage::Key;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::feed::Origin;
use rondo_storage::store::{MergeOutcome, RowPart, Store, StoreError};
use rondo_storage::versions::{ActorId, Object};
use tokio::sync::oneshot;

/// Maximum number of these merges in the writer's queue, which client requests use too.
const MERGES_MAX: usize = 64;

/// When each row last changed on the sender, by its key in the engine. With that time, a copied row keeps its position
/// in the change feed, and does not appear there as a new change.
pub(crate) type Origins = HashMap<Bytes, Origin>;

/// The role of the node that sends the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SenderRole {
    /// Any node whose rows are merged by the rule for repairs.
    Any,
    /// A replica from which this node copies rows that it may lack, as in a refill.
    Source,
    /// A replica whose partition moves to this node. This is a copy too.
    Predecessor(Arc<Origins>),
    /// A node that is giving up its rows, because the cluster has no record that it ever was a member. That happens if
    /// voters that were restored from old disks discard the decision that admitted it (G26).
    ///
    /// Its registers are copied, because no leader will ever ask this node for them. Its other rows are repairs.
    Forgotten,
}

/// The result of merging rows.
#[derive(Debug, Default)]
pub(crate) struct MergedRows {
    /// The number of rows that brought something new.
    pub(crate) changed: u64,
    /// The registers that a repair has found to differ, each with the counter of the version that has arrived. They
    /// were not merged: it is unknown whether a majority has accepted that version, and only the key's leader may
    /// decide.
    pub(crate) undecided: Vec<(Key, u64)>,
}

/// Merges the rows. Returns `None` if a merge failed; others may have succeeded.
pub(crate) async fn merge_rows(
    store: &Arc<Store>,
    rows: Vec<(Bytes, Bytes)>,
    sender: SenderRole,
    durability: Durability,
) -> Option<MergedRows> {
    let mut total = MergedRows::default();

    for batch in rows.chunks(MERGES_MAX) {
        let merged = merge_batch(store.clone(), batch.to_vec(), sender.clone(), durability).await?;
        total.changed += merged.changed;
        total.undecided.extend(merged.undecided);
    }

    Some(total)
}

/// Queues all rows for the writer at once, and waits until they are written or one of them fails.
async fn merge_batch(
    store: Arc<Store>,
    rows: Vec<(Bytes, Bytes)>,
    sender: SenderRole,
    durability: Durability,
) -> Option<MergedRows> {
    let (result_sender, result) = oneshot::channel();
    let batch = Arc::new(MergeBatch {
        // Queuing counts as one more part. Otherwise the last write could finish, and report the result, before its
        // row has been added to `changed`.
        parts_left: AtomicUsize::new(rows.len() + 1),
        changed: AtomicU64::new(0),
        undecided: Mutex::default(),
        result_sender: Mutex::new(Some(result_sender)),
    });

    // A merge reads the stored object, and neither the control thread nor a worker may wait for the disk.
    let queuing = spawn_blocking(move || {
        store.prefetch(rows.iter().map(|(row, _)| row), RowPart::Whole);

        for (row, object) in rows {
            batch.merge_row(&store, row, &object, &sender, durability);
        }
        batch.finish_part(PartOutcome::Succeeded);
    });

    queuing.await.ok()?;
    result.await.ok().flatten()
}

/// The counter that numbers a register's versions, and 0 for any other object.
fn register_counter(envelope: &Bytes) -> u64 {
    Object::decode(envelope).map_or(0, |object| object.context.highest(ActorId::REGISTER))
}

/// Collects the results of a batch. It reports once: when all merges have succeeded, or as soon as one fails.
struct MergeBatch {
    /// One part for each unfinished row, and one until all rows are queued.
    parts_left: AtomicUsize,
    changed: AtomicU64,
    undecided: Mutex<Vec<(Key, u64)>>,
    /// `None` once the result has been reported.
    result_sender: Mutex<Option<oneshot::Sender<Option<MergedRows>>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PartOutcome {
    Succeeded,
    Failed,
}

impl MergeBatch {
    /// Starts the merge of one row. Its part is finished exactly once, by `done` or by this method.
    fn merge_row(
        self: &Arc<Self>,
        store: &Store,
        row: Bytes,
        object: &Bytes,
        sender: &SenderRole,
        durability: Durability,
    ) {
        let Ok(key) = Key::from_row(row) else {
            self.finish_part(PartOutcome::Failed);
            return;
        };

        // The store calls this if the merge returns `Ok`, even for an unchanged row, and never after an `Err`.
        let batch = self.clone();
        let done = Box::new(move |result: Result<(), EngineError>| match result {
            Ok(()) => batch.finish_part(PartOutcome::Succeeded),
            Err(_) => batch.finish_part(PartOutcome::Failed),
        });

        // `merge_moved` is `merge_copy` with a position in the change feed. `Origin::NEW` counts as a new change.
        let outcome = match sender {
            SenderRole::Forgotten if register_counter(object) > 0 => {
                store.merge_moved(&key, object, Some(Origin::NEW), durability, done)
            }
            SenderRole::Any | SenderRole::Forgotten => store.merge_repair(&key, object, durability, done),
            SenderRole::Source => store.merge_copy(&key, object, durability, done),
            SenderRole::Predecessor(origins) => {
                let origin = origins.get(key.row()).copied();
                store.merge_moved(&key, object, origin, durability, done)
            }
        };

        match outcome {
            Ok(MergeOutcome::Queued) => {
                self.changed.fetch_add(1, Ordering::AcqRel);
            }
            // The row brings nothing that is not stored or queued already.
            Ok(MergeOutcome::Pending | MergeOutcome::Unchanged) => {}
            // A repair has brought an old object while this node is still copying the partition, and cannot tell
            // whether the object has been replaced. Skipping it is safe: if it is still current, the copy brings it.
            Err(StoreError::Late) => self.finish_part(PartOutcome::Succeeded),
            Err(StoreError::Undecided) => {
                self.undecided.lock().push((key, register_counter(object)));
                self.finish_part(PartOutcome::Succeeded);
            }
            Err(_) => self.finish_part(PartOutcome::Failed),
        }
    }

    fn finish_part(&self, outcome: PartOutcome) {
        let was_last = self.parts_left.fetch_sub(1, Ordering::AcqRel) == 1;
        if outcome == PartOutcome::Succeeded && !was_last {
            return;
        }

        let changed = self.changed.load(Ordering::Acquire);
        let undecided = std::mem::take(&mut *self.undecided.lock());
        let result = match outcome {
            PartOutcome::Succeeded => Some(MergedRows { changed, undecided }),
            PartOutcome::Failed => None,
        };

        if let Some(result_sender) = self.result_sender.lock().take() {
            let _ = result_sender.send(result);
        }
    }
}
