//! Late writes: values of a generation that has ended. A node that was cut off may have acknowledged them, so they are
//! kept in [`Keyspace::Meta`] until this node has stored them where an operator finds them (S10).

use bytes::Bytes;
use rondo_simulation::{mutant, reached};
use smallvec::SmallVec;

use crate::Key;
use crate::engine::{Durability, Keyspace, Write};
use crate::store::write::KeyAccess;
use crate::store::{Buckets, StoreCore, StoreError, WriteCallback};
use crate::versions::{ActorId, Object};

/// The beginning of the rows. The digest of the object follows, then the row of its key.
const LATE: &[u8] = b"late/";
const LATE_END: &[u8] = b"late0";
/// How far the clock that dated a version may be ahead of the one that dated a conversion, in µs.
const CLOCKS_APART_US: u64 = 5_000_000;

/// The values that a key had in an ended generation.
#[derive(Clone, Debug)]
pub struct LateWrite {
    /// The key.
    pub key: Key,
    /// The values.
    pub object: Object,
    row: Bytes,
}

impl Buckets<'_> {
    /// Returns the late writes that follow `after`, up to `count`. May wait for the disk.
    pub fn late_writes(&self, after: Option<&LateWrite>, count: usize) -> Result<Vec<LateWrite>, StoreError> {
        let mut from = after.map_or_else(|| LATE.to_vec(), |after| [&after.row[..], &[0]].concat());
        let read = |(row, envelope): (Bytes, Bytes)| {
            let key = Key::from_row(row.slice_ref(row.get(LATE.len() + size_of::<u64>()..)?)).ok()?;
            let mut object = Object::decode(&envelope).ok()?;
            object.render();
            Some(LateWrite { key, object, row })
        };
        // An empty page is the end for the caller, so one with only damaged rows is passed.
        loop {
            let rows = self.core.engine.scan(Keyspace::Meta, &from, Some(LATE_END), count)?;
            let Some((last, _)) = rows.last() else { return Ok(Vec::new()) };
            from = [last, &[0][..]].concat();
            let page: Vec<_> = rows.into_iter().filter_map(read).collect();
            if !page.is_empty() {
                return Ok(page);
            }
        }
    }

    /// Removes a late write that is safe elsewhere.
    pub fn forget_late_write(&self, write: &LateWrite) -> Result<(), StoreError> {
        self.core.remove_entry(&write.row, self.core.engine.generation())
    }
}

impl StoreCore {
    /// Keeps the values of an ended object that the check for emptiness may have missed. It has missed no acknowledged
    /// version of a register, and nothing that every replica had seen. A conversion has missed nothing. On `Err`, `done` is not called.
    pub(in crate::store) fn keep_late_write(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        object: &Object,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        let (mut object, now_us) = (object.clone(), self.clock.slowest_us());
        if let Some(serving) = self.serving.get().filter(|_| object.generation < access.gate.generation()) {
            object.drop_replaced(&serving.stable.of(key).seen, &Object::default());
        }
        object.siblings.retain(|version| version.is_live(now_us) && version.dot.actor != ActorId::REGISTER);

        let converted_us = access.gate.rule.converted_us;
        if converted_us != 0 {
            object.siblings.retain(|version| version.metadata.modified_us > converted_us + CLOCKS_APART_US);
        }

        if object.siblings.is_empty() || mutant("drops late writes") {
            done(Ok(()));
            return Ok(());
        }
        reached("late writes kept");
        let envelope = object.encode();
        let row = [LATE, &Object::digest(&envelope).unwrap_or_default().to_be_bytes(), key.row()].concat();
        let write = Write { keyspace: Keyspace::Meta, key: row.into(), value: Some(envelope) };
        Ok(self.engine.submit(access.session.generation, SmallVec::from([write]), Durability::Fsync, done)?)
    }
}
