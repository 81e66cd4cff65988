//! Removes the rows of a bucket's ended generations, once after each change of its mode. The index of names leads to the
//! rows with a value. [`reap`](super::reap) meets the others.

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

/// The beginning of the rows in [`Keyspace::Meta`] with the generation for which a bucket was swept. Its name follows.
const SWEPT: &[u8] = b"swept/";

/// Goes through the names of one bucket. Clones share the buckets that may have rows of ended generations.
#[derive(Clone, Default)]
pub(in crate::store) struct Sweep {
    due: Arc<Mutex<BTreeSet<String>>>,
}

impl Sweep {
    pub(in crate::store) fn request(&self, bucket: &str) {
        self.due.lock().insert(bucket.into());
    }
}

impl Job for Sweep {
    /// A bucket, and the value of its row in [`SWEPT`] after the pass.
    type Subject = (String, Bytes);
    const PAUSE_SECONDS_MAX: u64 = 1;
    // A write that is still queued may be of the ended generation.
    const AWAITS_EARLIER_WRITES: bool = true;

    fn take_due(&mut self, store: &StoreCore) -> Option<Self::Subject> {
        loop {
            let bucket = self.due.lock().pop_first()?;
            let mark = Bytes::copy_from_slice(&store.buckets.gate(&bucket).generation().0.to_le_bytes());
            if store.engine.get(Keyspace::Meta, &swept_row(&bucket)).ok().flatten().as_ref() != Some(&mark) {
                return Some((bucket, mark));
            }
        }
    }

    fn page(&mut self, store: &Arc<StoreCore>, subject: &Self::Subject, cursor: &mut Cursor) -> Result<(), StoreError> {
        let (serving, (bucket, mark)) = (store.serving()?, subject);
        let [from, to] = [0, 1].map(|end| [bucket.as_bytes(), &[end]].concat());
        let names = cursor.read(store, Keyspace::Names, &from, Some(&to))?;
        let key_of = |name: &[u8]| Key::new(bucket, std::str::from_utf8(&name[from.len()..]).ok()?).ok();
        let keys: Vec<Key> = names.iter().filter_map(|(name, _)| key_of(name)).collect();

        prefetch(&*store.engine, keys.iter().map(Key::row), RowPart::Whole);
        for key in &keys {
            store.admit(key, Writer::Background, None, Epoch::ANY, IoMode::Blocking)?;
        }

        if names.is_empty() {
            (0..serving.trees.partitions().get()).for_each(|partition| serving.stable.set_due(PartitionId(partition)));
            let mark = Write { keyspace: Keyspace::Meta, key: swept_row(bucket), value: Some(mark.clone()) };
            store.write_entries(SmallVec::from([mark]), cursor.generation, Durability::Fsync)?;
        }
        Ok(())
    }

    fn postpone(&mut self, _: &StoreCore, (bucket, _): Self::Subject, error: &StoreError) {
        tracing::debug!(%error, bucket, "the rows of ended generations are removed later");
        self.request(&bucket);
    }
}

fn swept_row(bucket: &str) -> Bytes {
    [SWEPT, bucket.as_bytes()].concat().into()
}
