//! Merges rows of another node into the local store, for a refill, for anti-entropy, and for partitions that move.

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

/// The origins of rows, by their keys in the engine.
pub(crate) type Origins = HashMap<Bytes, Origin>;

/// Who sends the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// Another replica. What this node has seen replaced is dropped.
    Any,
    /// The replica from which this node copies the rows, because it lacks some.
    Source,
    /// A replica whose partition moves to this node.
    Predecessor(Arc<Origins>),
    /// A member that the cluster has forgotten (G26). No leader can ask it, so its registers are taken as they are.
    Forgotten,
}

/// The result of merging rows.
#[derive(Debug, Default)]
pub(crate) struct MergedRows {
    /// How many brought something new.
    pub(crate) changed: u64,
    /// Keys of linearizable buckets that differ, with the counters that have arrived. Their leader decides what all replicas are
    /// to have.
    pub(crate) undecided: Vec<(Key, u64)>,
}

/// Merges the rows. `None` if a merge failed; others may have succeeded.
pub(crate) async fn merge_rows(
    store: &Arc<Store>,
    rows: Vec<(Bytes, Bytes)>,
    sender: Sender,
    durability: Durability,
) -> Option<MergedRows> {
    let mut all = MergedRows::default();
    for some in rows.chunks(MERGES_MAX) {
        let merged = merge_together(store.clone(), some.to_vec(), sender.clone(), durability).await?;
        all.changed += merged.changed;
        all.undecided.extend(merged.undecided);
    }
    Some(all)
}

async fn merge_together(
    store: Arc<Store>,
    rows: Vec<(Bytes, Bytes)>,
    sender: Sender,
    durability: Durability,
) -> Option<MergedRows> {
    let (all, merged) = oneshot::channel();
    let counts = Arc::new(Countdown {
        left: AtomicUsize::new(rows.len() + 1),
        changed: AtomicU64::new(0),
        undecided: Mutex::default(),
        all: Mutex::new(Some(all)),
    });
    // A merge reads the current object. Neither the control thread nor a worker may read tables.
    let queued = spawn_blocking(move || {
        store.prefetch(rows.iter().map(|(row, _)| row), RowPart::Whole);

        for (row, object) in rows {
            counts.merge(&store, row, &object, &sender, durability);
        }
        counts.count(true);
    });
    queued.await.ok()?;
    merged.await.ok().flatten()
}

/// The counter of a register's version, and 0 for any other object.
fn register_counter(envelope: &Bytes) -> u64 {
    Object::decode(envelope).map_or(0, |object| object.context.highest(ActorId::REGISTER))
}

/// Reports once: that all merges succeeded, or that one failed.
struct Countdown {
    left: AtomicUsize,
    changed: AtomicU64,
    undecided: Mutex<Vec<(Key, u64)>>,
    all: Mutex<Option<oneshot::Sender<Option<MergedRows>>>>,
}

impl Countdown {
    fn merge(self: &Arc<Self>, store: &Store, row: Bytes, object: &Bytes, sender: &Sender, durability: Durability) {
        let one = self.clone();
        let done = Box::new(move |result: Result<(), EngineError>| one.count(result.is_ok()));
        let merge = |key: &Key| match sender {
            Sender::Forgotten if register_counter(object) > 0 => {
                store.merge_moved(key, object, Some(Origin::NEW), durability, done)
            }
            Sender::Any | Sender::Forgotten => store.merge_repair(key, object, durability, done),
            Sender::Source => store.merge_copy(key, object, durability, done),
            Sender::Predecessor(origins) => {
                store.merge_moved(key, object, origins.get(key.row()).copied(), durability, done)
            }
        };
        let Ok(key) = Key::from_row(row) else { return self.count(false) };
        match merge(&key) {
            Ok(MergeOutcome::Queued) => {
                self.changed.fetch_add(1, Ordering::AcqRel);
            }
            Ok(MergeOutcome::Pending | MergeOutcome::Unchanged) => {}
            // If the object was not replaced, the copy that is under way brings it.
            Err(StoreError::Late) => self.count(true),
            Err(StoreError::Undecided) => {
                self.undecided.lock().push((key, register_counter(object)));
                self.count(true);
            }
            Err(_) => self.count(false),
        }
    }

    fn count(&self, succeeded: bool) {
        let last = self.left.fetch_sub(1, Ordering::AcqRel) == 1;
        if !succeeded || last {
            let (changed, undecided) =
                (self.changed.load(Ordering::Acquire), std::mem::take(&mut *self.undecided.lock()));
            let merged = succeeded.then_some(MergedRows { changed, undecided });
            let _ = self.all.lock().take().map(|all| all.send(merged));
        }
    }
}
