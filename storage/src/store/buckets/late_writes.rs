//! Keeps *late writes*: values that were written for a bucket's previous mode, and turn up only after the mode has
//! changed.
//!
//! Each change between eventual and linearizable ends the bucket's *generation*, and begins a new one. Every object
//! records the generation in which it was written. A late write arises like this:
//!
//! 1. A node that is cut off acknowledges a write in generation 1.
//! 2. The other nodes find the bucket empty and change its mode, which begins generation 2.
//! 3. The write turns up. It must not change a row of generation 2, but it must not be lost either (S10).
//!
//! So whenever the store refuses or removes an object of an ended generation, it calls `keep_late_write`, which saves
//! the values in [`Keyspace::Meta`], the store's bookkeeping. A background task of the node reads them from there,
//! writes them to the bucket `rondo.late-writes` for the operator, and then lets the store forget them.
//!
//! The mode of a bucket that has data is changed by a *conversion*, which copies its values into the new generation. A
//! write that the conversion has missed is a late write too.

use bytes::Bytes;
use rondo_simulation::{mutant, reached};
use smallvec::SmallVec;

use crate::Key;
use crate::engine::{Durability, Keyspace, Write};
use crate::store::write::KeyAccess;
use crate::store::{Buckets, StoreCore, StoreError, WriteCallback};
use crate::versions::{ActorId, Object};

/// The prefix of the rows of late writes. The object's digest follows, so that several late writes of one key do not
/// replace each other, and then the object's row key.
const LATE: &[u8] = b"late/";
/// The first key after those rows.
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
    /// The key of its row in [`Keyspace::Meta`].
    row: Bytes,
}

impl LateWrite {
    /// `None` if the row is damaged.
    fn decode(row: Bytes, envelope: &Bytes) -> Option<Self> {
        let row_of_key = row.get(LATE.len() + size_of::<u64>()..)?;
        let key = Key::from_row(row.slice_ref(row_of_key)).ok()?;

        let mut object = Object::decode(envelope).ok()?;
        // For a document, this builds the JSON and makes it the object's value.
        object.render();
        Some(Self { key, object, row })
    }
}

impl Buckets<'_> {
    /// Returns the late writes that follow `after`, up to `count`. May wait for the disk.
    pub fn late_writes(&self, after: Option<&LateWrite>, count: usize) -> Result<Vec<LateWrite>, StoreError> {
        // Appending a zero byte to a key gives the smallest key after it.
        let mut from = match after {
            Some(after) => [&after.row[..], &[0]].concat(),
            None => LATE.to_vec(),
        };

        // The caller takes an empty page for the end, so a page with only damaged rows is skipped.
        loop {
            let rows = self.core.engine.scan(Keyspace::Meta, &from, Some(LATE_END), count)?;
            let Some((last, _)) = rows.last() else { return Ok(Vec::new()) };
            from = [last, &[0][..]].concat();

            let page: Vec<_> =
                rows.into_iter().filter_map(|(row, envelope)| LateWrite::decode(row, &envelope)).collect();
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
    /// Takes an object of an ended generation, and keeps those of its values that the change of the bucket's mode may
    /// have missed. Calls `done` once they are durable, or at once if there are none. On `Err`, `done` is not called.
    pub(in crate::store) fn keep_late_write(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        object: &Object,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        let object = self.missed_values(access, key, object);
        let drops_late_writes = mutant("drops late writes");
        if object.siblings.is_empty() || drops_late_writes {
            done(Ok(()));
            return Ok(());
        }
        reached("late writes kept");

        let envelope = object.encode();
        let digest = Object::digest(&envelope).unwrap_or_default();
        let row = [LATE, &digest.to_be_bytes(), key.row()].concat();

        let write = Write { keyspace: Keyspace::Meta, key: row.into(), value: Some(envelope) };
        // This generation is the engine's, not the bucket's: it counts write failures, and an outdated one is refused.
        self.engine.submit(access.session.generation, SmallVec::from([write]), Durability::Fsync, done)?;
        Ok(())
    }

    /// A copy of the object with only the live values that the change of the mode may have missed. That change either
    /// found the bucket empty, or converted its values.
    ///
    /// `access` is the lock on the key, and its `gate` has the bucket's present state.
    fn missed_values(&self, access: &KeyAccess<'_>, key: &Key, object: &Object) -> Object {
        let mut object = object.clone();
        // The slowest clock among the members, so that no value is dropped that some member still considers live.
        let now_us = self.clock.slowest_us();

        // If the bucket has reached a later generation, drop the versions that every replica had seen (the stable
        // context). The change cannot have missed those.
        if let Some(serving) = self.serving.get()
            && object.generation < access.gate.generation()
        {
            // With an empty object to compare with, this drops every version that the stable context covers.
            object.drop_replaced(&serving.stable.of(key).seen, &Object::default());
        }

        // Drop deleted and expired versions, and those of registers. An acknowledged version of a register is on a
        // majority, so the change has not missed it.
        object.siblings.retain(|version| version.is_live(now_us) && version.dot.actor != ActorId::REGISTER);

        // Drop the versions from before the end of the last conversion (`converted_us`, or 0 if there was none), which
        // has copied them. A version may have been dated by a clock that is ahead, hence the margin.
        let converted_us = access.gate.rule.converted_us;
        if converted_us != 0 {
            object.siblings.retain(|version| version.metadata.modified_us > converted_us + CLOCKS_APART_US);
        }
        object
    }
}
