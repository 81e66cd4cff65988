//! Locks a key, and reads the stored state that a write builds on. This is the first half of every write.
//!
//! A write calls `access` for the lock, and then `stored_state`. That state is not always in the engine yet:
//!
//! 1. Write A locks the key, queues its new row for the engine, and unlocks the key.
//! 2. Write B locks the key. The engine still returns the old row, so B must build on A's queued one (S1).
//! 3. The engine stores A's row and *publishes* it: from then on, reads return it.
//!
//! If A fails instead, B must fail too. So the engine has a *generation*, a number that rises whenever a write fails. B
//! notes it before it reads, and the engine refuses B if it has risen since (E6). It is unrelated to a bucket's
//! generation.
//!
//! Keys that share a lock form a *stripe*, which also lists their queued writes. A write is *in flight* from `access`
//! until it is published or has failed.
//!
//! With `IoMode::NonBlocking`, a call returns `StoreError::NeedsDisk` instead of waiting for the lock or the disk. The
//! caller then repeats it on a thread that may block.

use std::cell::Cell;

use bytes::Bytes;
use rondo_ring::Epoch;

use crate::Key;
use crate::engine::{Durability, EngineError};
use crate::store::buckets::generations::Gate;
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::indexes::Indexing;
use crate::store::partitions::summary::Head;
use crate::store::rows::heads::{HeadRead, OldValues};
use crate::store::rows::in_flight::EnteredWrite;
use crate::store::rows::stripes::StripeGuard;
use crate::store::{IoMode, Session, StoreCore, StoreError};
use crate::versions::{EnvelopeError, Object};

/// The exclusive right to change a key. A write holds it from the read until the write is queued (S1).
///
/// A write first counts itself as in flight, and only then reads the partition's replicas, the bucket's settings and
/// the indexes. A task that changes one of those makes its change, and then waits for the writes in flight. So each
/// write either sees the change, or is waited for (S5, S10).
pub(in crate::store) struct KeyAccess<'a> {
    /// The key's lock, with the queued writes.
    pub(in crate::store) stripe: StripeGuard<'a>,
    /// The engine's generation from before the read, and the storage instance under which the write makes its dot.
    pub(in crate::store) session: Session,
    /// Counts the write as in flight.
    pub(in crate::store) entered: EnteredWrite<'a>,
    /// The settings of the key's bucket, such as its mode and whether it is being converted.
    pub(in crate::store) gate: Gate,
    /// The bucket's secondary indexes. `None` if it has none.
    pub(in crate::store) indexing: Option<Indexing>,
    /// The length of the old envelope, for updating the bucket's size. Set by `stored_state`, and 0 if there is none.
    pub(super) stored_bytes: Cell<usize>,
    /// What the disk must still have room for if this write is to be accepted. An almost full disk allows only
    /// `Deletes`, which is the default here. A caller that stores a new value sets `Everything`, so that such a disk
    /// refuses it.
    pub(in crate::store) room: Cell<AllowedWrites>,
}

/// The stored state that a write builds on.
#[allow(clippy::large_enum_variant, reason = "one value lives on the stack of a write for a short time")]
pub(in crate::store) enum StoredState {
    /// The key has no row, or the removal of its row is queued.
    Nothing,
    /// The *head* of a published row: its object without the values. The engine keeps that beside the key of a large
    /// row, so a write that removes all the values need not read them.
    Head(Head),
    /// An envelope and its object. `queued_write` identifies the write that stores it, if that is still in the queue.
    Found { envelope: Bytes, object: Object, queued_write: Option<PendingWrite> },
    /// The row is damaged.
    Unreadable,
}

/// Identifies a write that is still in the queue, so that a caller can wait for it.
#[derive(Clone, Copy)]
pub(in crate::store) struct PendingWrite {
    /// The write's id in its stripe.
    pub(in crate::store) id: u64,
    pub(in crate::store) durability: Durability,
}

impl StoreCore {
    /// Locks the key, and counts the write as in flight. `planned` is the epoch of the topology with which the write's
    /// replicas were chosen. Fails with `StoreError::Moved` if they have changed since.
    pub(in crate::store) fn access(
        &self,
        key: &Key,
        planned: Epoch,
        mode: IoMode,
    ) -> Result<KeyAccess<'_>, StoreError> {
        let stripe = match mode {
            IoMode::NonBlocking => self.writes.stripes.try_lock(key).ok_or(StoreError::NeedsDisk)?,
            IoMode::Blocking => self.writes.stripes.lock(key),
        };

        // A partition's *fence* is the epoch at which its replicas last changed. It stops a write that was planned
        // before then. `enter` counts the write as in flight first, and runs this check second.
        let passes_fence = || self.accepts_write_of(key, planned);
        let entered = self.writes.in_flight.enter(passes_fence).ok_or(StoreError::Moved)?;

        let bucket = key.bucket();
        let gate = self.buckets.gate(bucket);
        let indexing = self.indexes.begin_write(bucket);
        let session = self.dots.session(&*self.engine);

        let room = Cell::new(AllowedWrites::Deletes);
        Ok(KeyAccess { stripe, session, entered, gate, indexing, stored_bytes: Cell::new(0), room })
    }

    /// Reads the stored state: the last queued write of the key, or else its published row.
    pub(in crate::store) fn stored_state(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        mode: IoMode,
    ) -> Result<StoredState, StoreError> {
        self.stored_state_for(access, key, OldValues::Needed, mode)
    }

    /// Like [`stored_state`](Self::stored_state), but returns only the head of a large row if `old_values` shows that
    /// the write removes all its values.
    pub(in crate::store) fn stored_state_for(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        old_values: OldValues<'_>,
        mode: IoMode,
    ) -> Result<StoredState, StoreError> {
        // Check the queue before the engine. In the other order, a write could be published between the two checks, and
        // be found in neither.
        //
        // `latest` ignores writes that were queued under an older generation of the engine, because they have failed or
        // will fail. Its `object` is the encoded envelope, which is empty if the write removes the row.
        //
        // `decode_verified` skips the checksum. Queued and cached envelopes need none, because this process has already
        // encoded or decoded them.
        if let Some(latest) = access.stripe.latest(key, access.session.generation) {
            let is_removal = latest.object.is_empty();
            if is_removal {
                return Ok(StoredState::Nothing);
            }

            let queued_write = PendingWrite { id: latest.id, durability: latest.durability };
            return self.decode_state(access, latest.object, Some(queued_write), Object::decode_verified, mode);
        }

        // Nothing is queued, so the published row counts. Try the cache, and then the engine.
        if let Some(envelope) = self.writes.value_cache.get(key.row()) {
            return self.decode_state(access, envelope, None, Object::decode_verified, mode);
        }

        // This is `None` if the read needs the disk and `mode` is `NonBlocking`.
        match self.head_or_row_for_write(access, key, old_values, mode).ok_or(StoreError::NeedsDisk)? {
            // The head, which the engine keeps as the row's *summary*, was enough. The values were not read.
            HeadRead::InSummary(head) => {
                access.stored_bytes.set(head.bytes);
                Ok(StoredState::Head(head))
            }
            HeadRead::Row(Ok(Some(envelope))) => self.decode_state(access, envelope, None, Object::decode, mode),
            HeadRead::Row(Ok(None)) => Ok(StoredState::Nothing),
            HeadRead::Row(Err(EngineError::Damaged(_))) => self.unreadable(mode),
            HeadRead::Row(Err(error)) => Err(error.into()),
        }
    }

    /// Decodes the envelope that a write builds on, and notes it in `access` for the quotas and the indexes.
    fn decode_state(
        &self,
        access: &KeyAccess<'_>,
        envelope: Bytes,
        queued_write: Option<PendingWrite>,
        decode: impl FnOnce(&Bytes) -> Result<Object, EnvelopeError>,
        mode: IoMode,
    ) -> Result<StoredState, StoreError> {
        access.stored_bytes.set(envelope.len());
        let Ok(object) = decode(&envelope) else { return self.unreadable(mode) };

        if let Some(indexing) = &access.indexing {
            indexing.builds_on(&envelope);
        }
        Ok(StoredState::Found { envelope, object, queued_write })
    }

    /// Returns the state for a damaged row, and counts it in the metrics. A non-blocking call fails instead, because
    /// the write will have to record the loss on disk.
    fn unreadable(&self, mode: IoMode) -> Result<StoredState, StoreError> {
        if mode == IoMode::NonBlocking {
            return Err(StoreError::NeedsDisk);
        }

        self.counters.note_damage();
        Ok(StoredState::Unreadable)
    }
}
