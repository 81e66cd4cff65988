//! Remembers the index entries that recent writes have replaced, so that a running query misses no key (X7).
//!
//! A query reads an index page by page, and a key can move past it in the opposite direction:
//!
//! 1. A query has read the scores from 100 down to 50.
//! 2. A write raises Ann's score from 20 to 80.
//! 3. The query reads the scores from 50 down, and Ann is no longer among them.
//!
//! So a write that changes a key's entries logs the old ones here, as a [`Departure`]. Each page of a query then also
//! names the keys that have left its part of the index since the query began (`list/departed.rs`).
//!
//! A write calls `queue` before it enters the storage engine's queue, and `finish` when it has left it. A query calls
//! `visit` for each page. The logs do not depend on any query, so another replica can take over in the middle of one.
//!
//! The logs are in memory and limited in size, so a query has to check how far back they go. They lack the departures:
//!
//! - from before the store was opened (`started_at`);
//! - from before the index was built, or that were dropped to make room (`complete_since`);
//! - of a row from before it was copied here from another replica (`copied_at`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_ring::PartitionId;

use crate::index::Versions;
use crate::store::ClusterClock;

/// The memory that the departures of all indexes may take together.
const BYTES_MAX: usize = 16 << 20;
/// The number of departures that a query reads while it holds the lock. Writes wait for the same lock.
const READ_AT_ONCE: usize = 1_024;

/// The bytes that all entries of an index begin with. They identify the index.
pub(in crate::store) type IndexPrefix = Arc<[u8]>;

/// The entries that a key had in one index before a write changed them.
pub(in crate::store) struct Departure {
    pub(in crate::store) index: IndexPrefix,
    pub(in crate::store) key: Box<str>,
    /// The old entries of each of the key's versions, as encoded field values.
    pub(in crate::store) versions: Versions,
}

impl Departure {
    /// The approximate memory that the departure takes in a log.
    fn bytes(&self) -> usize {
        size_of::<Self>() + size_of::<(Duration, Arc<Self>)>() + self.key.len() + self.versions.heap_bytes()
    }
}

/// Identifies the departures of a write that is still queued.
#[derive(Clone, Copy)]
pub(in crate::store) struct QueuedDepartures(u64);

/// The departures of all indexes. All times in it are readings of the steady clock, which never jumps.
pub(in crate::store) struct Departures {
    /// When the store was opened. Earlier departures are unknown.
    started_at: Duration,
    state: Mutex<DepartureLogs>,
}

#[derive(Default)]
struct DepartureLogs {
    /// The departures of the writes in the engine's queue, by the id of the write. That queue limits their number.
    queued: BTreeMap<u64, Vec<Arc<Departure>>>,
    last_id: u64,
    logs: BTreeMap<IndexPrefix, Log>,
    /// The size of all logs together.
    bytes: usize,
    /// When a row of each partition was last copied from another replica.
    copied_at: BTreeMap<PartitionId, Duration>,
}

/// The departures of one index.
#[derive(Default)]
struct Log {
    /// The oldest comes first. Each has the time of its `finish`, when readers could already see its write.
    departures: VecDeque<(Duration, Arc<Departure>)>,
    /// How many departures were dropped from the front. The departure at offset `i` has the *number* `dropped + i`.
    dropped: usize,
    bytes: usize,
    /// The log has every departure after this time.
    complete_since: Duration,
}

impl Departures {
    pub(in crate::store) fn new(started_at: Duration) -> Self {
        Self { started_at, state: Mutex::default() }
    }

    /// Registers the departures of a write. Call it before the write is queued, or a page could miss both the old entry
    /// and its departure. Pass the result to [`finish`](Self::finish).
    pub(in crate::store) fn queue(&self, departures: Vec<Arc<Departure>>) -> Option<QueuedDepartures> {
        if departures.is_empty() {
            return None;
        }

        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.queued.insert(id, departures);
        Some(QueuedDepartures(id))
    }

    /// Moves the departures of a write to their logs, once readers can see the write or it has failed. They get their
    /// time only now, because a query that began while the write was queued needs them too.
    pub(in crate::store) fn finish(&self, write: Option<QueuedDepartures>, clock: &ClusterClock) {
        let Some(QueuedDepartures(id)) = write else { return };
        let mut state = self.state.lock();

        // The clock is read under the lock, so that each log is in the order of time.
        let now = clock.steady();
        for departure in state.queued.remove(&id).unwrap_or_default() {
            state.push(departure, now);
        }

        while state.bytes > BYTES_MAX {
            state.drop_oldest();
        }
    }

    /// Notes that a row was copied from another replica. The key's earlier departures are only in that replica's log.
    pub(in crate::store) fn note_copy(&self, partition: PartitionId, now: Duration) {
        self.state.lock().copied_at.insert(partition, now);
    }

    /// When a row of one of these partitions was last copied from another replica. Zero if none was.
    pub(in crate::store) fn last_copy(&self, partitions: impl Iterator<Item = PartitionId>) -> Duration {
        let state = self.state.lock();
        partitions.filter_map(|partition| state.copied_at.get(&partition).copied()).max().unwrap_or_default()
    }

    /// Begins the log of an index whose build has just finished.
    pub(super) fn begin_log(&self, index: &[u8], now: Duration) {
        self.remove_log(index);
        self.state.lock().logs.insert(index.into(), Log { complete_since: now, ..Log::default() });
    }

    /// Drops the log of an index that is not ready.
    pub(super) fn remove_log(&self, index: &[u8]) {
        let mut state = self.state.lock();
        if let Some(log) = state.logs.remove(index) {
            state.bytes -= log.bytes;
        }
    }

    /// Visits the departures of an index from the time `since` on, including those of queued writes. Returns the time
    /// after which the log was complete. If that is later than `since`, the caller may have missed departures. Copied
    /// rows are not considered here: the caller checks `last_copy` too.
    pub(in crate::store) fn visit(&self, index: &[u8], since: Duration, mut visit: impl FnMut(&Departure)) -> Duration {
        // The queue and the log are read under one lock. Otherwise a write could finish in between, and be in neither.
        let state = self.state.lock();
        let all_queued = state.queued.values().flatten();
        let queued = Vec::from_iter(all_queued.filter(|departure| *departure.index == *index).cloned());
        let numbers = match state.logs.get(index) {
            Some(log) => log.numbers_since(since),
            None => 0..0,
        };
        drop(state);

        for departure in queued {
            visit(&departure);
        }

        for first in numbers.clone().step_by(READ_AT_ONCE) {
            let end = numbers.end.min(first + READ_AT_ONCE);
            for departure in self.read(index, first..end) {
                visit(&departure);
            }
        }

        // This comes last, because the log may have dropped departures meanwhile.
        let complete_since = self.state.lock().logs.get(index).map(|log| log.complete_since);
        self.started_at.max(complete_since.unwrap_or_default())
    }

    /// The departures with these numbers that the log still has.
    fn read(&self, index: &[u8], numbers: std::ops::Range<usize>) -> Vec<Arc<Departure>> {
        let state = self.state.lock();
        let Some(log) = state.logs.get(index) else { return Vec::new() };

        let offsets = numbers.filter_map(|number| number.checked_sub(log.dropped));
        let remaining = offsets.filter_map(|offset| log.departures.get(offset));
        remaining.map(|(_, departure)| departure.clone()).collect()
    }
}

impl DepartureLogs {
    fn push(&mut self, departure: Arc<Departure>, now: Duration) {
        let bytes = departure.bytes();
        self.bytes += bytes;

        let log = self.logs.entry(departure.index.clone()).or_default();
        log.bytes += bytes;
        log.departures.push_back((now, departure));
    }

    /// Drops the oldest departure of the largest log. A query fails if departures that it needs are gone, and a busy
    /// index must not cause that for a quiet one.
    fn drop_oldest(&mut self) {
        let log = self.logs.values_mut().max_by_key(|log| log.bytes).expect("invariant: the bytes are in a log");
        let (logged_at, departure) = log.departures.pop_front().expect("invariant: a log with bytes has a departure");

        let bytes = departure.bytes();
        self.bytes -= bytes;
        log.bytes -= bytes;
        log.dropped += 1;
        log.complete_since = logged_at;

        if log.departures.len() < log.departures.capacity() / 4 {
            log.departures.shrink_to_fit();
        }
    }
}

impl Log {
    /// The numbers of the departures from the time `since` on. They count from the first departure that the log ever
    /// had, so they stay valid while a query has released the lock.
    fn numbers_since(&self, since: Duration) -> std::ops::Range<usize> {
        let earlier = self.departures.partition_point(|(at, _)| *at < since);
        self.dropped + earlier..self.dropped + self.departures.len()
    }
}
