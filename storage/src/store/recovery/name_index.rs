//! Repairs a damaged part of the names index from the objects.
//!
//! Until all names are written, the engine keeps the damage in its list, and listings that need the damaged part fail.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};

use bytes::Bytes;
use rondo_ring::Token;

use super::backoff::Backoff;
use crate::engine::{Batch, Damage, Durability, EngineError, Keyspace, Rows, Write};
use crate::store::{Inner, Rebuild};
use crate::versions::Object;

/// The number of objects per step.
const PAGE_ROWS: usize = 1_024;

/// The progress of the repair.
#[derive(Debug, Default)]
pub(in crate::store) struct NameIndexRepair {
    pass: Option<RepairPass>,
    /// The pause after a failed pass.
    backoff: Backoff,
}

/// One pass over all objects.
#[derive(Debug)]
struct RepairPass {
    damage: Damage,
    /// The names of all objects before this row are written.
    from: Vec<u8>,
    /// The result of the last write of names.
    queued: Option<Receiver<Result<(), EngineError>>>,
}

impl Inner {
    /// Writes the names of the next page of objects. Returns [`Rebuild::Finished`] if no name is damaged, or during the
    /// pause after a failure.
    pub(in crate::store) fn name_index_step(self: &Arc<Self>) -> Rebuild {
        let Some(mut naming) = self.name_index_repair.try_lock() else { return Rebuild::Waiting };
        let now = self.seconds.now();
        if naming.pass.is_none() && naming.backoff.is_over(now) {
            let names = self.engine.damage().into_iter().find(|damage| damage.keyspace == Keyspace::Names);
            naming.pass = names.map(|damage| RepairPass { damage, from: Vec::new(), queued: None });
        }
        let Some(pass) = &mut naming.pass else { return Rebuild::Finished };
        match self.advance(pass) {
            Ok(Rebuild::Finished) => *naming = NameIndexRepair::default(),
            Ok(unfinished) => return unfinished,
            Err(error) => {
                tracing::warn!(%error, "damaged names cannot be repaired yet");
                *naming = NameIndexRepair { pass: None, backoff: naming.backoff.longer(now) };
            }
        }
        Rebuild::Advanced
    }

    fn advance(&self, pass: &mut RepairPass) -> Result<Rebuild, EngineError> {
        match pass.queued.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return Ok(Rebuild::Waiting),
            Some(Err(TryRecvError::Disconnected)) => return Err(EngineError::Closed),
            Some(Ok(written)) => written?,
            None => {}
        }
        pass.queued = None;
        let rows = self.engine.scan(Keyspace::Objects, &pass.from, None, PAGE_ROWS)?;
        let Some((last, _)) = rows.last() else {
            self.counters.note_damage();
            self.engine.give_up(&pass.damage);
            return Ok(Rebuild::Finished);
        };
        pass.from = [last, &[0][..]].concat();
        let names = names_in(&pass.damage, &rows);
        if !names.is_empty() {
            let (sender, written) = sync_channel(1);
            let done = Box::new(move |result| drop(sender.try_send(result)));
            self.engine.submit(self.engine.generation(), names, Durability::Fsync, done)?;
            pass.queued = Some(written);
        }
        Ok(Rebuild::Advanced)
    }
}

/// The names of these objects that are in the damaged range. A key without a value has none.
fn names_in(damage: &Damage, rows: &Rows) -> Batch {
    let is_dead = |envelope| Object::decode(envelope).is_ok_and(|object| !object.has_value());
    let names = rows.iter().filter(|(_, envelope)| !is_dead(envelope)).map(|(row, _)| &row[size_of::<Token>()..]);
    let damaged = names.filter(|name| damage.covers(Keyspace::Names, name));
    let write =
        |name| Write { keyspace: Keyspace::Names, key: Bytes::copy_from_slice(name), value: Some(Bytes::new()) };
    damaged.map(write).collect()
}
