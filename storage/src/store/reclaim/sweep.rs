//! Removes the rows of a bucket's ended generations, once after each change of its mode. The index of names leads to the
//! rows with a value. [`reap`](super::reap) meets the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, PartitionId};
use smallvec::smallvec;

use crate::Key;
use crate::engine::{Durability, Keyspace, Write};
use crate::store::buckets::generations::Writer;
use crate::store::{EarlierWrites, Inner, IoMode, Rebuild, StoreError};

/// The beginning of the rows in [`Keyspace::Meta`] with the generation for which a bucket was swept. Its name follows.
const SWEPT: &[u8] = b"swept/";
/// The number of rows per step.
const PAGE_ROWS: usize = 256;

/// The buckets that may have rows of ended generations.
#[derive(Debug, Default)]
pub(in crate::store) struct Sweep {
    due: Mutex<BTreeSet<String>>,
    pass: Mutex<Option<Pass>>,
}

/// The progress through one bucket.
#[derive(Debug)]
struct Pass {
    bucket: String,
    /// The value of the bucket's row in [`SWEPT`] after this pass.
    mark: Bytes,
    /// The name with which the next page begins.
    from: Vec<u8>,
    /// The writes that the next page waits for.
    earlier: EarlierWrites,
    /// It changes if a write fails (E6).
    engine_generation: u64,
}

impl Sweep {
    pub(in crate::store) fn request(&self, bucket: &str) {
        self.due.lock().insert(bucket.into());
    }
}

impl Inner {
    /// Looks through the next page of names.
    pub(in crate::store) fn sweep_step(self: &Arc<Self>) -> Rebuild {
        let Some(mut current) = self.sweep.pass.try_lock() else { return Rebuild::Waiting };
        let Some(mut pass) = current.take().or_else(|| self.next_pass()) else { return Rebuild::Finished };
        if !self.in_flight.are_done(pass.earlier) {
            *current = Some(pass);
            return Rebuild::Waiting;
        }
        match self.sweep_page(&mut pass) {
            Ok(has_more) => *current = has_more.then_some(pass),
            Err(error) => {
                tracing::debug!(%error, bucket = pass.bucket, "the rows of ended generations are removed later");
                self.sweep.request(&pass.bucket);
                return Rebuild::Finished;
            }
        }
        Rebuild::Advanced
    }

    fn next_pass(&self) -> Option<Pass> {
        loop {
            let bucket = self.sweep.due.lock().pop_first()?;
            let mark = Bytes::copy_from_slice(&self.gate(&bucket).generation().0.to_le_bytes());
            if self.engine.get(Keyspace::Meta, &swept_row(&bucket)).ok().flatten().as_ref() != Some(&mark) {
                let (from, earlier) = ([bucket.as_bytes(), &[0]].concat(), self.in_flight.earlier());
                return Some(Pass { bucket, mark, from, earlier, engine_generation: self.engine.generation() });
            }
        }
    }

    /// Returns whether there was a page.
    fn sweep_page(self: &Arc<Self>, pass: &mut Pass) -> Result<bool, StoreError> {
        let serving = self.serving.get().ok_or(StoreError::NotBegun)?;
        let to = [pass.bucket.as_bytes(), &[1]].concat();
        let names = self.engine.scan(Keyspace::Names, &pass.from, Some(&to), PAGE_ROWS)?;
        let Some((last, _)) = names.last() else {
            (0..serving.trees.partitions().get()).for_each(|partition| serving.stable.set_due(PartitionId(partition)));
            if self.engine.generation() != pass.engine_generation {
                return Err(StoreError::GivenUp);
            }
            let mark = Write { keyspace: Keyspace::Meta, key: swept_row(&pass.bucket), value: Some(pass.mark.clone()) };
            self.engine.submit(pass.engine_generation, smallvec![mark], Durability::Fsync, Box::new(|_| ()))?;
            return Ok(false);
        };
        let key_of = |name: &[u8]| Key::new(&pass.bucket, std::str::from_utf8(&name[to.len()..]).ok()?).ok();
        for key in names.iter().filter_map(|(name, _)| key_of(name)) {
            self.admit(&key, Writer::Background, None, Epoch::ANY, IoMode::Blocking)?;
        }
        (pass.from, pass.earlier) = ([last, &[0][..]].concat(), self.in_flight.earlier());
        Ok(true)
    }
}

fn swept_row(bucket: &str) -> Bytes {
    [SWEPT, bucket.as_bytes()].concat().into()
}
