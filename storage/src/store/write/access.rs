//! Locks a key, and reads the stored state that a write builds on. This is the first half of every write.
//!
//! The stored state is not always in the engine. A write releases the key's lock as soon as it is queued, so the next
//! write of the key has to build on the queued one (S1). A row is *published* once the engine returns it to readers.
//!
//! Keys that share a lock form a *stripe*, which also lists their queued writes. A write is *in flight* until it is
//! published or has failed, and work that changes the rules for writes waits for those in flight. The engine's
//! *generation*, unlike a bucket's, rises whenever a write fails.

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
pub(in crate::store) struct KeyAccess<'a> {
    pub(in crate::store) stripe: StripeGuard<'a>,
    /// The engine's generation and the storage instance, from before the stored state is read. If a write fails after
    /// that moment, the engine fails this write too, because it may build on the failed one (E6).
    pub(in crate::store) session: Session,
    /// Counts the write as in flight, from before it was checked against the partition's *fence*, which refuses writes
    /// that were planned for an outdated topology (S5).
    pub(in crate::store) entered: EnteredWrite<'a>,
    /// The settings of the key's bucket, such as its generation and whether it is being converted. They are read once
    /// the write is in flight, so a change of them can wait for every write that still uses the old ones (S10).
    pub(in crate::store) gate: Gate,
    /// Set if the bucket has indexes. They are looked up once the write is in flight, so the build of a new index
    /// waits for any write that does not know of it.
    pub(in crate::store) indexing: Option<Indexing>,
    /// The length of the envelope that the write builds on, once that has been read. 0 if there is none.
    pub(super) stored_bytes: Cell<usize>,
    /// Whether the write may use the disk's *reserve*, the free space that new values must leave. By default it may,
    /// like a delete.
    pub(in crate::store) room: Cell<AllowedWrites>,
}

/// The stored state that a write builds on.
#[allow(clippy::large_enum_variant, reason = "one value lives on the stack of a write for a short time")]
pub(in crate::store) enum StoredState {
    /// The key has no row, or the removal of its row is queued.
    Nothing,
    /// A published row whose values were not read. Only for a write that removes all of them ([`OldValues`]).
    ///
    /// The *head* is the object without its values, which the engine keeps beside the key of a large row.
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
    /// Locks the key for a write that was planned with the topology of this epoch.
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

        // The partition's fence refuses the write if its replicas have changed since the epoch `planned`.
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

    /// Like [`stored_state`](Self::stored_state), but does not read large values that the write removes.
    pub(in crate::store) fn stored_state_for(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        old_values: OldValues<'_>,
        mode: IoMode,
    ) -> Result<StoredState, StoreError> {
        // Check the queue before the engine. In the other order, a write could be published between the two checks, and
        // be found in neither. Queued and cached envelopes need no checksum, because this process has already encoded
        // or decoded them.
        if let Some(latest) = access.stripe.latest(key, access.session.generation) {
            let is_removal = latest.object.is_empty();
            if is_removal {
                return Ok(StoredState::Nothing);
            }

            let queued_write = PendingWrite { id: latest.id, durability: latest.durability };
            return self.decode_state(access, latest.object, Some(queued_write), Object::decode_verified, mode);
        }

        if let Some(envelope) = self.writes.value_cache.get(key.row()) {
            return self.decode_state(access, envelope, None, Object::decode_verified, mode);
        }

        match self.head_or_row_for_write(access, key, old_values, mode).ok_or(StoreError::NeedsDisk)? {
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

    /// Counts a damaged row. The write will have to record the loss on disk, which a non-blocking call must not do.
    fn unreadable(&self, mode: IoMode) -> Result<StoredState, StoreError> {
        if mode == IoMode::NonBlocking {
            return Err(StoreError::NeedsDisk);
        }

        self.counters.note_damage();
        Ok(StoredState::Unreadable)
    }
}
