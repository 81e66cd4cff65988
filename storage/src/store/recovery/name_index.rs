//! A background pass that repairs a damaged range of the names index, which lists the keys with a value in byte order
//! for listings. Objects are stored in the order of their tokens, so the pass has to read all of them to find those
//! whose names are in the range.
//!
//! Until all names are written, the engine keeps reporting the damage, and listings that need the range fail.
//!
//! The pass is a `Job`: `take_due` chooses the subject of a pass, `page` is called until its cursor reads no more rows,
//! and `postpone` is called if a page fails.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::Token;

use super::backoff;
use crate::engine::{Batch, Damage, Durability, Keyspace, Rows, Write};
use crate::store::feed::ChangeFeed;
use crate::store::rows::pass::{Cursor, Job};
use crate::store::{StoreCore, StoreError};
use crate::versions::Object;

/// Goes through all objects, once for each damaged range.
pub(in crate::store) struct NameIndexRepair;

impl Job for NameIndexRepair {
    type Subject = Damage;
    const PAGE_ROWS: usize = 1_024;
    const PAUSE_SECONDS_MAX: u64 = backoff::SECONDS_MAX;

    fn take_due(&mut self, store: &StoreCore) -> Option<Damage> {
        // The entries of secondary indexes share this keyspace. For a range with such entries, `is_ready_to_give_up` is false
        // until the indexes are marked for a new build.
        let mut damaged_ranges = store.engine.damage().into_iter();
        damaged_ranges.find(|damage| damage.keyspace == Keyspace::Names && store.indexes.is_ready_to_give_up(damage))
    }

    fn page(&mut self, store: &Arc<StoreCore>, damage: &Damage, cursor: &mut Cursor) -> Result<(), StoreError> {
        if cursor.is_at_start() {
            // The change feed shares the keyspace too, and its entries cannot be rebuilt. It records that they may be
            // lost.
            ChangeFeed::of(store).note_damaged_changes(damage)?;
        }

        let rows = cursor.read(store, Keyspace::Objects, &[], None)?;
        if rows.is_empty() {
            // All names have been written, so the engine can drop the damaged range.
            store.counters.note_damage();
            store.engine.give_up(damage);
            return Ok(());
        }

        let names = names_in(damage, &rows);
        if !names.is_empty() {
            store.write_entries(names, cursor.generation, Durability::Fsync)?;
        }
        Ok(())
    }

    fn postpone(&mut self, _: &StoreCore, _: Damage, error: &StoreError) {
        tracing::warn!(%error, "damaged names cannot be repaired yet");
    }
}

/// The writes that restore those names of these objects which are in the damaged range.
fn names_in(damage: &Damage, rows: &Rows) -> Batch {
    let mut writes = Batch::new();
    for (row, envelope) in rows {
        // A key without a value has no name.
        let is_dead = Object::decode(envelope).is_ok_and(|object| !object.is_in_use());
        if is_dead {
            continue;
        }

        // A row key is the token followed by the name.
        let name = &row[size_of::<Token>()..];
        if damage.covers(Keyspace::Names, name) {
            let key = Bytes::copy_from_slice(name);
            writes.push(Write { keyspace: Keyspace::Names, key, value: Some(Bytes::new()) });
        }
    }
    writes
}
