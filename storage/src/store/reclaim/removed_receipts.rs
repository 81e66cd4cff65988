//! What the store still knows of the [receipts](crate::versions::receipts) of clients that have gone with their rows.
//!
//! A key without a row may never have been written. Or it was written, deleted and removed, and a retry of that write would
//! bring the value back. So the store notes how recent the removed receipts were, and only older requests are refused (V12).
//!
//! The times are kept for groups of keys, in memory. The disk has only the latest ones, which count for all keys after a restart.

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
/// The number of groups. A key shares its time with the others in its group.
const GROUPS: u64 = 1 << 16;
/// The most requests of ended generations that are recognised without an `Idempotency-Age`.
const ENDED_REQUESTS_MAX: usize = 1 << 20;

/// Why a row goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Removal {
    /// It is dead, and the [windows](Receipt::window_us) of its receipts are over.
    Reaped,
    /// Its generation has ended, however recent its receipts are.
    Ended,
}

/// The times before which receipts are gone, in µs since 1970.
#[derive(Debug, Default)]
struct Times {
    of_all_us: u64,
    by_group: HashMap<u64, u64>,
    latest_us: u64,
}

impl Times {
    fn of(&self, key: &Key) -> u64 {
        self.by_group.get(&group_of(key)).map_or(self.of_all_us, |own_us| self.of_all_us.max(*own_us))
    }

    fn raise(&mut self, key: &Key, until_us: u64) {
        let own_us = self.by_group.entry(group_of(key)).or_default();
        (*own_us, self.latest_us) = (until_us.max(*own_us), until_us.max(self.latest_us));
    }

    fn raise_all(&mut self, until_us: u64) {
        (self.of_all_us, self.latest_us) = (until_us.max(self.of_all_us), until_us.max(self.latest_us));
    }
}

fn group_of(key: &Key) -> u64 {
    key.token().0 % GROUPS
}

#[derive(Debug, Default)]
struct State {
    reaped: Times,
    ended: Times,
    /// The requests of ended generations, while their windows last.
    ended_requests: HashSet<EndedRequest>,
}

/// A request to a key, without its content: the same PUT has another content type in a bucket of documents.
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

/// See the [module](self).
#[derive(Debug, Default)]
pub(in crate::store) struct RemovedReceipts {
    state: Mutex<State>,
    /// Whether there are ended requests. Without any, a write takes no lock.
    has_ended_requests: AtomicBool,
    /// Whether the times go to disk. Until then, an earlier release may open the directory, and reap without noting it.
    is_durable: AtomicBool,
}

impl RemovedReceipts {
    /// Loads the times. Returns whether the disk has them.
    pub(in crate::store) fn load(&self, engine: &dyn Engine, now_us: u64) -> bool {
        let row = engine.get(Keyspace::Meta, ROW).ok().flatten();
        let Some((reaped_us, ended_us)) = row.and_then(|row| postcard::from_bytes::<(u64, u64)>(&row).ok()) else {
            return false;
        };
        let state = &mut *self.state.lock();
        // A time from a wrong clock must not count for ever.
        state.reaped.raise_all(reaped_us.min(now_us));
        state.ended.raise_all(ended_us.min(now_us));
        true
    }

    /// Lets the times go to disk from now on.
    pub(in crate::store) fn make_durable(&self) {
        self.is_durable.store(true, Ordering::Relaxed);
    }

    /// Notes that the row of any key may have been reaped by now without this store's knowledge, such as by its former replicas.
    pub(in crate::store) fn note_unknown(&self, now_us: u64) {
        self.state.lock().reaped.raise_all(now_us);
    }

    /// The time before which receipts of the key may have gone for this reason, in µs since 1970. 0 if none has.
    pub(in crate::store) fn until_us(&self, key: &Key, removal: Removal) -> u64 {
        let state = self.state.lock();
        match removal {
            Removal::Reaped => state.reaped.of(key),
            Removal::Ended => state.ended.of(key),
        }
    }

    /// Whether the request was carried out in an ended generation, and is still within its window.
    pub(in crate::store) fn has_ended_request(&self, key: &Key, id: u64, now_us: impl FnOnce() -> u64) -> bool {
        if !self.has_ended_requests.load(Ordering::Acquire) {
            return false;
        }
        let state = &mut *self.state.lock();
        if state.ended.latest_us.saturating_add(Receipt::CLIENT_WINDOW_US) < now_us() {
            state.ended_requests = HashSet::new();
            self.has_ended_requests.store(false, Ordering::Release);
        }
        state.ended_requests.contains(&EndedRequest::new(key, id))
    }

    /// Lets `queue` write the times. The lock is held meanwhile, so that the disk gets them in their order.
    pub(in crate::store) fn save<T>(&self, queue: impl FnOnce(Option<Write>) -> T) -> T {
        let state = self.state.lock();
        let times = postcard::to_vec(&(state.reaped.latest_us, state.ended.latest_us));
        let value = Some(times.expect("numbers have an encoding").into());
        let row = Write { keyspace: Keyspace::Meta, key: Bytes::from_static(ROW), value };
        queue(self.is_durable.load(Ordering::Relaxed).then_some(row))
    }

    /// Returns whether the row has had receipts of clients.
    fn note(&self, key: &Key, object: &Object, removal: Removal, now_us: u64) -> bool {
        let receipts = object.receipts();
        let Some(latest_us) = receipts.latest_of_clients_us() else { return false };
        let state = &mut *self.state.lock();
        if removal == Removal::Reaped {
            state.reaped.raise(key, latest_us.saturating_add(1));
            return true;
        }
        state.ended.raise(key, latest_us.min(now_us) + 1);
        let is_open = |it: &&Receipt| it.at_us.saturating_add(Receipt::CLIENT_WINDOW_US) >= now_us;
        let open = receipts.iter().filter(|it| Metadata::is_chosen_by_client(it.id)).filter(is_open);
        let room = ENDED_REQUESTS_MAX - state.ended_requests.len();
        state.ended_requests.extend(open.take(room).map(|receipt| EndedRequest::new(key, receipt.id)));
        self.has_ended_requests.store(!state.ended_requests.is_empty(), Ordering::Release);
        true
    }
}

impl StoreCore {
    /// Notes the receipts of a row before its removal is queued. If this write fails, the removal fails too (E6).
    pub(in crate::store) fn note_removal(
        self: &Arc<Self>,
        access: &KeyAccess<'_>,
        key: &Key,
        object: &Object,
        removal: Removal,
    ) -> Result<(), StoreError> {
        if !self.writes.removed_receipts.note(key, object, removal, self.clock.now_us()) {
            return Ok(());
        }
        let queue = |row| self.write_entries(SmallVec::from([row]), access.session.generation, Durability::Interval);
        self.writes.removed_receipts.save(|row| row.map_or(Ok(()), queue))
    }
}
