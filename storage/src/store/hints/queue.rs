//! Queues the writes and removals of hints for the engine, and keeps the in-memory count of hints in step with them.
//!
//! That count is the *ledger* (`self.hints`). It must never miss a hint that may be on disk, because a tombstone could
//! then be reaped while a hint still holds the deleted value (H5). So a new hint is counted early, when it is
//! *admitted*, before it gets here, and a removed hint is subtracted late, once its removal is durable.
//!
//! The ledger also counts the operations in progress, so that a recount of the disk can tell whether it was disturbed.
//! An operation begins with the admission or with `begin_removal`, and ends with exactly one of these calls:
//!
//! - A new hint was written: `end_write`, which changes no totals.
//! - A new hint was not written: `take_back`, which undoes its admission.
//! - A removal was written: `finish_removal`, which subtracts the hint.
//! - A removal was not written: `end_write`.
//!
//! A hint travels in the batch of a local write of its key, or in a batch of hints only. Either way,
//! [`StoreCore::push_hints`] adds it to the batch. [`StoreCore::finish_hints`] follows when the batch is done, or
//! [`StoreCore::withdraw_hints`] if the engine refuses the batch.
//!
//! A *stripe* is a lock that several keys share. It also lists their queued writes, so that the next write of a key can
//! build on them.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::Token;
use smallvec::SmallVec;

use super::ledger::HintEntry;
use crate::Key;
use crate::engine::{Batch, Durability, EngineError, Keyspace, Write};
use crate::store::rows::stripes::{StripeGuard, notify};
use crate::store::write::KeyAccess;
use crate::store::{Session, StoreCore, StoreError, WriteCallback};

/// A hint's row that is about to be queued, and how it changes the ledger.
pub(in crate::store) struct HintRow {
    pub(super) row: Bytes,
    /// The new value. Empty if the row is removed.
    pub(super) value: Bytes,
    /// The ledger's entry for the new hint. `None` if the row is removed.
    pub(super) adds: Option<HintEntry>,
    /// The ledger's entry for the hint that is replaced or removed.
    pub(super) removes: Option<HintEntry>,
}

/// A [`HintRow`] that has been queued.
#[derive(Clone, Copy)]
pub(in crate::store) struct QueuedHint {
    /// The write's id in its stripe.
    id: u64,
    pub(super) adds: Option<HintEntry>,
    pub(super) removes: Option<HintEntry>,
    is_removal: bool,
}

impl StoreCore {
    /// Queues a batch of hints only, and releases the key's lock. On `Err` nothing is queued and `done` is not called.
    pub(super) fn queue_hints(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        rows: SmallVec<HintRow, 1>,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        // `stripe` is the key's lock. `session` has the engine's generation, which rises with each failed write, and
        // `room` says whether the batch may use the disk's reserve.
        let KeyAccess { stripe, session, entered, room, .. } = access;
        let mut batch = Batch::new();
        let queued = self.push_hints(&stripe, session, rows, durability, &mut batch);
        let hints_to_withdraw = queued.clone();

        let core = self.clone();
        let token = key.token();
        // `entered` counts this write as in flight, so that a change of the topology or of the bucket can wait for it.
        // Dropping it would end that too early, so it is turned into a ticket, which `leave` hands back.
        let period = entered.into_period();
        let finish = Box::new(move |result: Result<(), EngineError>| {
            core.finish_hints(token, &queued, &result);
            core.writes.in_flight.leave(period);
            done(result);
        });

        // `begin` and `end` count the write, so that the store can tell whether all writes have been synced.
        self.writes.sync_progress.begin(durability);
        let submitted = self.submit(room.get(), session.generation, batch, durability, finish);
        self.writes.sync_progress.end(durability);

        if let Err(error) = submitted {
            self.withdraw_hints(&stripe, &hints_to_withdraw);
            self.writes.in_flight.leave(period);
            return Err(StoreError::of_refused_batch(error));
        }
        Ok(())
    }

    /// Adds the rows to the stripe's queue and to the batch.
    pub(in crate::store) fn push_hints(
        &self,
        stripe: &StripeGuard<'_>,
        session: Session,
        rows: SmallVec<HintRow, 1>,
        durability: Durability,
        batch: &mut Batch,
    ) -> SmallVec<QueuedHint, 1> {
        let mut queued = SmallVec::with_capacity(rows.len());
        for HintRow { row, value, adds, removes } in rows {
            // The ledger learnt of a new hint when it was admitted. It learns of a removal only here.
            let is_removal = value.is_empty();
            if is_removal {
                self.hints.begin_removal();
            }

            let id = stripe.push(row.clone(), session.generation, durability, value.clone());
            let value = if is_removal { None } else { Some(value) };
            batch.push(Write { keyspace: Keyspace::Hints, key: row, value });
            queued.push(QueuedHint { id, adds, removes, is_removal });
        }
        queued
    }

    /// Takes rows out of the ledger that were admitted, but will not be queued.
    pub(super) fn withdraw_admitted(&self, rows: &[HintRow]) {
        for row in rows {
            self.hints.take_back(row.adds, row.removes);
        }
    }

    /// Withdraws hints that the engine did not accept.
    pub(in crate::store) fn withdraw_hints(&self, stripe: &StripeGuard<'_>, hints: &[QueuedHint]) {
        for hint in hints {
            stripe.withdraw(hint.id);
            self.note_unwritten(hint);
        }
    }

    /// Completes hints whose batch has succeeded or failed. Runs on the writer's thread.
    pub(in crate::store) fn finish_hints(&self, token: Token, hints: &[QueuedHint], result: &Result<(), EngineError>) {
        for hint in hints {
            match result {
                // A removed hint leaves the ledger only now. Until its removal is durable, it may come back (H5).
                Ok(()) if hint.is_removal => self.hints.finish_removal(hint),
                Ok(()) => self.hints.end_write(),
                Err(_) => self.note_unwritten(hint),
            }

            // Take the write out of its stripe, and pass the result to the callbacks that were waiting for it.
            let waiters = self.writes.stripes.finish(token, hint.id, |_, _, _| ());
            notify(waiters, result);
        }

        if matches!(result, Err(EngineError::DiskFull)) {
            // `guard` watches the free disk space. This makes it refuse all writes until its next check.
            self.writes.guard.full();
        }
    }

    /// Tells the ledger that a row was not written. A removal has not changed the totals yet, but a new hint has.
    fn note_unwritten(&self, hint: &QueuedHint) {
        if hint.is_removal {
            self.hints.end_write();
        } else {
            self.hints.take_back(hint.adds, hint.removes);
        }
    }
}
