//! A background pass that removes the rows that a bucket had before its mode changed. Each such change *ends* the
//! bucket's generation, and is followed by one sweep.
//!
//! Any write first removes its key's row if that is of an ended generation ([`StoreCore::admit`]). The sweep does just
//! this step for every key in the names index, which lists the keys with a value. Rows without a value have no name,
//! and are left to the [`reap`](super::reap) pass.
//!
//! The pass is a `Job`: `take_due` chooses the subject of a pass, `page` is called until its cursor reads no more rows,
//! and `postpone` is called if a page fails.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, PartitionId};
use smallvec::SmallVec;

use crate::Key;
use crate::engine::{Durability, Keyspace, Write};
use crate::store::buckets::generations::Writer;
use crate::store::rows::pass::{Cursor, Job};
use crate::store::rows::prefetch::prefetch;
use crate::store::{IoMode, RowPart, StoreCore, StoreError};

/// The prefix of the rows in [`Keyspace::Meta`] that record finished sweeps. The bucket's name follows. The value is
/// the generation that the bucket had when it was swept.
const SWEPT: &[u8] = b"swept/";

/// Goes through the names of one bucket at a time. `due` has the buckets that wait for a sweep, and is shared by all
/// clones.
#[derive(Clone, Default)]
pub(in crate::store) struct Sweep {
    due: Arc<Mutex<BTreeSet<String>>>,
}

/// The subject of one pass.
pub(in crate::store) struct SweptBucket {
    bucket: String,
    /// The bucket's present generation, encoded as the value of its [`SWEPT`] row.
    generation: Bytes,
}

impl Sweep {
    /// Asks for a sweep of the bucket. It is skipped if the bucket was already swept in its present generation.
    pub(in crate::store) fn request(&self, bucket: &str) {
        self.due.lock().insert(bucket.into());
    }
}

impl Job for Sweep {
    type Subject = SweptBucket;
    const PAUSE_SECONDS_MAX: u64 = 1;
    // The pass first waits for the queued writes, because they may be of the ended generation.
    const AWAITS_EARLIER_WRITES: bool = true;

    fn take_due(&mut self, store: &StoreCore) -> Option<SweptBucket> {
        loop {
            let bucket = self.due.lock().pop_first()?;
            let present = store.buckets.gate(&bucket).generation();
            let generation = Bytes::copy_from_slice(&present.0.to_le_bytes());

            let last_swept = store.engine.get(Keyspace::Meta, &swept_row(&bucket)).ok().flatten();
            if last_swept.as_ref() != Some(&generation) {
                return Some(SweptBucket { bucket, generation });
            }
        }
    }

    fn page(&mut self, store: &Arc<StoreCore>, subject: &SweptBucket, cursor: &mut Cursor) -> Result<(), StoreError> {
        let serving = store.serving()?;
        let SweptBucket { bucket, generation } = subject;

        // A name consists of the bucket, a zero byte and the key.
        let from = [bucket.as_bytes(), &[0]].concat();
        let to = [bucket.as_bytes(), &[1]].concat();
        let names = cursor.read(store, Keyspace::Names, &from, Some(&to))?;
        let key_of = |name: &[u8]| Key::new(bucket, std::str::from_utf8(&name[from.len()..]).ok()?).ok();
        let keys: Vec<Key> = names.iter().filter_map(|(name, _)| key_of(name)).collect();

        prefetch(&*store.engine, keys.iter().map(Key::row), RowPart::Whole);
        for key in &keys {
            // This removes the row if its generation has ended.
            store.admit(key, Writer::Background, None, Epoch::ANY, IoMode::Blocking)?;
        }

        // An empty page ends the sweep. The reaping pass then looks for rows without a value in all partitions.
        if names.is_empty() {
            for partition in 0..serving.trees.partitions().get() {
                serving.stable.set_due(PartitionId(partition));
            }

            let swept = Write { keyspace: Keyspace::Meta, key: swept_row(bucket), value: Some(generation.clone()) };
            // `cursor.generation` is the engine's, not the bucket's. It rises with each failed write, so the sweep is
            // not recorded if a removal has failed.
            store.write_entries(SmallVec::from([swept]), cursor.generation, Durability::Fsync)?;
        }
        Ok(())
    }

    fn postpone(&mut self, _: &StoreCore, SweptBucket { bucket, .. }: SweptBucket, error: &StoreError) {
        tracing::debug!(%error, bucket, "the rows of ended generations are removed later");
        self.request(&bucket);
    }
}

fn swept_row(bucket: &str) -> Bytes {
    [SWEPT, bucket.as_bytes()].concat().into()
}
