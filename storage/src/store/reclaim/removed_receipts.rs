//! Remembers how recent the [receipts](crate::versions::receipts) of removed rows were. A row recognises a retry by its
//! receipts, so without the row this could happen:
//!
//! 1. Ann PUTs a value at 12:00, and her response is lost.
//! 2. Bob deletes the key, and later the row is reaped together with Ann's receipt.
//! 3. Ann retries. The key looks as if it had never been written, so the deleted value comes back.
//!
//! So before a row is removed, the store notes the time of its latest receipt with an `Idempotency-Key`, here 12:00. A
//! retry says when its first attempt began, and the write path compares that with the noted time (`until_us`). Ann's
//! began no later than 12:00, so her retry is refused with an unknown outcome. A request that began at 12:01 cannot
//! have had a receipt in that row, and is carried out (V12).
//!
//! The times are approximate. In memory, the keys are hashed into groups, with one time for each group. The disk has
//! only the latest time of all groups, and after a restart that counts for all keys. A time that is too late is safe:
//! it only refuses more retries.
//!
//! A row keeps a receipt for a *window* of time, in which its client may retry. There are two kinds of [`Removal`]:
//!
//! - `Reaped`, the usual kind, waits until the windows are over.
//! - `Ended` is rare. A change of the bucket's mode *ends* its generation, and removes its rows at once. The requests
//!   whose window is still open are then also remembered one by one, in memory (`ended_requests`). Their retries are
//!   refused even if they do not say when the first attempt was.
//!
//! Each kind has its own times, because the write path treats them differently. If it knows that no receipt after 10:30
//! is old enough to be reaped, it lowers a `Reaped` time of 10:45 to 10:30. An `Ended` time counts as it is.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::Key;
use crate::engine::{Durability, Engine, Keyspace, Write};
use crate::store::write::KeyAccess;
use crate::store::{StoreCore, StoreError};
use crate::versions::{Metadata, Object, Receipt};

/// The row in [`Keyspace::Meta`] with the latest times of both kinds of [`Removal`], from cluster version 9 on.
const ROW: &[u8] = b"store/removed-receipts";
/// The number of hash groups, which have nothing to do with grouped buckets. A key shares its time with the others in
/// its group.
const GROUPS: u64 = 1 << 16;
/// The maximum number of ended requests that are remembered.
const ENDED_REQUESTS_MAX: usize = 1 << 20;

/// Why a row is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Removal {
    /// It holds only deleted or expired values, and the [windows](Receipt::window_us) of its receipts are over.
    Reaped,
    /// Its bucket has begun a new generation. The row goes however recent its receipts are.
    Ended,
}

/// For one kind of removal, the times before which receipts may be gone, in µs since 1970. A key's time is the later of
/// `of_all_us` and that of its hash group.
#[derive(Debug, Default)]
struct RemovalTimes {
    /// A time that counts for every key, because it is unknown which keys' rows were removed, as after a restart.
    of_all_us: u64,
    by_group: HashMap<u64, u64>,
    /// The latest of all these times. Only this one is saved to disk.
    latest_us: u64,
}

impl RemovalTimes {
    fn of(&self, key: &Key) -> u64 {
        let group_us = self.by_group.get(&group_of(key)).copied().unwrap_or(0);
        group_us.max(self.of_all_us)
    }

    fn raise(&mut self, key: &Key, until_us: u64) {
        let group_us = self.by_group.entry(group_of(key)).or_default();
        *group_us = until_us.max(*group_us);
        self.latest_us = until_us.max(self.latest_us);
    }

    fn raise_all(&mut self, until_us: u64) {
        self.of_all_us = until_us.max(self.of_all_us);
        self.latest_us = until_us.max(self.latest_us);
    }
}

fn group_of(key: &Key) -> u64 {
    key.token().0 % GROUPS
}

#[derive(Debug, Default)]
struct Removals {
    reaped: RemovalTimes,
    ended: RemovalTimes,
    /// The requests whose rows a change of mode has removed, although their clients may still retry them.
    ended_requests: HashSet<EndedRequest>,
}

/// Identifies a request to a key, by the key's token and the hash of the `Idempotency-Key`.
///
/// The `id` in a receipt has a hash of the `Idempotency-Key` in its high bits, and one of the request's content in its
/// low `CONTENT_BITS`. The latter is left out, because the same PUT has another content type once its bucket holds
/// documents, and its retry must still match.
#[derive(Debug, PartialEq, Eq, Hash)]
struct EndedRequest {
    token: u64,
    idempotency_key: u64,
}

impl EndedRequest {
    fn new(key: &Key, id: u64) -> Self {
        Self { token: key.token().0, idempotency_key: id >> Metadata::CONTENT_BITS }
    }
}

/// What the store remembers of the receipts of removed rows. The [module](self) explains why.
#[derive(Debug, Default)]
pub(in crate::store) struct RemovedReceipts {
    state: Mutex<Removals>,
    /// Whether there are ended requests. Without any, a write takes no lock.
    has_ended_requests: AtomicBool,
    /// Whether the times are written to disk. Before cluster version 9 they are not, because an earlier release could
    /// open the directory and reap rows without updating them.
    is_durable: AtomicBool,
}

impl RemovedReceipts {
    /// Loads the times. Returns whether the disk has them.
    pub(in crate::store) fn load(&self, engine: &dyn Engine, now_us: u64) -> bool {
        let Ok(Some(row)) = engine.get(Keyspace::Meta, ROW) else { return false };
        let Ok((reaped_us, ended_us)) = postcard::from_bytes::<(u64, u64)>(&row) else { return false };

        // The times are limited to the present, because a time from a wrong clock must not count for ever.
        let state = &mut *self.state.lock();
        state.reaped.raise_all(reaped_us.min(now_us));
        state.ended.raise_all(ended_us.min(now_us));
        true
    }

    /// Lets the times go to disk from now on.
    pub(in crate::store) fn make_durable(&self) {
        self.is_durable.store(true, Ordering::Relaxed);
    }

    /// Notes that any row may have been reaped by now without this store's knowledge, for example by the former
    /// replicas of a partition that has moved here.
    pub(in crate::store) fn note_unknown(&self, now_us: u64) {
        self.state.lock().reaped.raise_all(now_us);
    }

    /// The time, in µs since 1970, before which the key's receipts may have been lost through this kind of removal. 0
    /// if none was.
    pub(in crate::store) fn until_us(&self, key: &Key, removal: Removal) -> u64 {
        let state = self.state.lock();
        match removal {
            Removal::Reaped => state.reaped.of(key),
            Removal::Ended => state.ended.of(key),
        }
    }

    /// Whether the request with this `id` was carried out before its bucket changed mode, and may still be retried.
    /// This also clears the remembered requests once they are all too old.
    pub(in crate::store) fn has_ended_request(&self, key: &Key, id: u64, now_us: impl FnOnce() -> u64) -> bool {
        if !self.has_ended_requests.load(Ordering::Acquire) {
            return false;
        }

        // Once the retry window of the latest request has passed, all requests are forgotten together.
        let state = &mut *self.state.lock();
        let last_window_end_us = state.ended.latest_us.saturating_add(Receipt::CLIENT_WINDOW_US);
        if last_window_end_us < now_us() {
            state.ended_requests = HashSet::new();
            self.has_ended_requests.store(false, Ordering::Release);
        }

        state.ended_requests.contains(&EndedRequest::new(key, id))
    }

    /// Calls `queue` with the write that saves the latest times, or with `None` if they are not to be saved yet. The
    /// lock is held meanwhile, so that earlier times cannot overwrite later ones on disk.
    pub(in crate::store) fn save<T>(&self, queue: impl FnOnce(Option<Write>) -> T) -> T {
        let state = self.state.lock();
        let times = postcard::to_vec(&(state.reaped.latest_us, state.ended.latest_us));
        let value = Some(times.expect("numbers have an encoding").into());
        let row = Write { keyspace: Keyspace::Meta, key: Bytes::from_static(ROW), value };

        if self.is_durable.load(Ordering::Relaxed) { queue(Some(row)) } else { queue(None) }
    }

    /// Notes the receipts of an object in memory. Returns false if it has never had a receipt *from a client*: that of
    /// a request with an `Idempotency-Key`.
    fn note(&self, key: &Key, object: &Object, removal: Removal, now_us: u64) -> bool {
        let receipts = object.receipts();
        let Some(latest_us) = receipts.latest_of_clients_us() else { return false };

        let state = &mut *self.state.lock();
        match removal {
            // The noted time is an exclusive bound, so it is 1 µs after the receipt.
            Removal::Reaped => state.reaped.raise(key, latest_us.saturating_add(1)),
            Removal::Ended => {
                // This receipt may be very recent, and from a clock that is ahead, so its time is limited to the
                // present.
                state.ended.raise(key, latest_us.min(now_us) + 1);

                // Clients may still retry these requests, so each is remembered. Those that do not fit are covered only
                // by the time above.
                let retriable = receipts.iter().filter(|receipt| may_be_retried(receipt, now_us));
                let room = ENDED_REQUESTS_MAX - state.ended_requests.len();
                state.ended_requests.extend(retriable.take(room).map(|receipt| EndedRequest::new(key, receipt.id)));
                self.has_ended_requests.store(!state.ended_requests.is_empty(), Ordering::Release);
            }
        }
        true
    }
}

/// Whether the receipt is of a client's request whose retry window is still open.
fn may_be_retried(receipt: &Receipt, now_us: u64) -> bool {
    Metadata::is_chosen_by_client(receipt.id) && receipt.at_us.saturating_add(Receipt::CLIENT_WINDOW_US) >= now_us
}

impl StoreCore {
    /// Notes the receipts of a row that is about to be removed, and queues the write that saves the times.
    ///
    /// Call it before the row's removal is queued. If this write fails, the engine also fails the writes that were
    /// queued after it, so the row cannot go without the times being saved (E6).
    pub(in crate::store) fn note_removal(
        self: &Arc<Self>,
        access: &KeyAccess<'_>,
        key: &Key,
        object: &Object,
        removal: Removal,
    ) -> Result<(), StoreError> {
        let has_client_receipts = self.writes.removed_receipts.note(key, object, removal, self.clock.now_us());
        if !has_client_receipts {
            return Ok(());
        }

        self.writes.removed_receipts.save(|row| match row {
            Some(row) => self.write_entries(SmallVec::from([row]), access.session.generation, Durability::Interval),
            None => Ok(()),
        })
    }
}
