//! Repairs a damaged part of the names index from the objects.
//!
//! Until all names are written, the engine keeps the damage in its list, and listings that need the damaged part fail.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::Token;

use super::backoff;
use crate::engine::{Batch, Damage, Durability, Keyspace, Rows, Write};
use crate::store::feed::ChangeFeed;
use crate::store::rows::pass::{Cursor, Job};
use crate::store::{StoreCore, StoreError};
use crate::versions::Object;

/// Goes through all objects.
pub(in crate::store) struct NameIndexRepair;

impl Job for NameIndexRepair {
    type Subject = Damage;
    const PAGE_ROWS: usize = 1_024;
    const PAUSE_SECONDS_MAX: u64 = backoff::SECONDS_MAX;

    fn take_due(&mut self, store: &StoreCore) -> Option<Damage> {
        store.engine.damage().into_iter().find(|it| it.keyspace == Keyspace::Names && store.indexes.can_lose(it))
    }

    fn page(&mut self, store: &Arc<StoreCore>, damage: &Damage, cursor: &mut Cursor) -> Result<(), StoreError> {
        if cursor.is_at_start() {
            ChangeFeed::of(store).note_damaged_changes(damage)?;
        }
        let rows = cursor.read(store, Keyspace::Objects, &[], None)?;
        let names = names_in(damage, &rows);
        if rows.is_empty() {
            store.counters.note_damage();
            store.engine.give_up(damage);
        } else if !names.is_empty() {
            store.write_entries(names, cursor.generation, Durability::Fsync)?;
        }
        Ok(())
    }

    fn postpone(&mut self, _: &StoreCore, _: Damage, error: &StoreError) {
        tracing::warn!(%error, "damaged names cannot be repaired yet");
    }
}

/// The names of these objects that are in the damaged range. A key without a value has none.
fn names_in(damage: &Damage, rows: &Rows) -> Batch {
    let is_dead = |envelope| Object::decode(envelope).is_ok_and(|object| !object.is_in_use());
    let names = rows.iter().filter(|(_, envelope)| !is_dead(envelope)).map(|(row, _)| &row[size_of::<Token>()..]);
    let damaged = names.filter(|name| damage.covers(Keyspace::Names, name));
    let write =
        |name| Write { keyspace: Keyspace::Names, key: Bytes::copy_from_slice(name), value: Some(Bytes::new()) };
    damaged.map(write).collect()
}
