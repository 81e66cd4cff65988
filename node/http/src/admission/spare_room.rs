//! A small pool of memory that lets batches run more lines at the same time than they usually may.
//!
//! Each line of a batch is one operation. A batch that wants more than its usual number of lines in progress
//! (`routes/bulk/batch/width.rs`) takes *spare room* for each extra line. Extra lines count only here, not against the
//! node's other admission limits, so they take no other client's place. A line that finds no room is not refused: it
//! waits for an earlier line of its batch.

use std::sync::Arc;

use rondo_config::Settings;
use rondo_server::memory;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::state::HttpState;

/// The memory of a line in progress, besides its text.
const LINE_BYTES: u64 = 8 << 10;
/// The size of the room in a large node.
const BYTES_MAX: u64 = 4 << 20;
/// The pool is at most the smallest of three limits divided by this: those on requests in flight, on their bodies, and
/// on the engine's queue.
const LIMIT_FACTOR: u64 = 16;

/// The pool that all batches of a node share.
#[derive(Debug)]
pub(crate) struct SpareRoom {
    /// One permit for each free byte.
    free: Arc<Semaphore>,
    /// The size of the whole pool.
    bytes: u32,
}

/// The room of one line, which returns to the pool when this is dropped.
pub(crate) type LineRoom = OwnedSemaphorePermit;

impl SpareRoom {
    pub(crate) fn new(Settings { limits, engine, .. }: &Settings) -> Self {
        let request_bytes = limits.requests_in_flight.saturating_mul(LINE_BYTES);
        let tightest_limit = request_bytes.min(limits.body_bytes_in_flight).min(engine.queue_bytes);
        let bytes = (tightest_limit / LIMIT_FACTOR).min(BYTES_MAX) as u32;

        Self { free: Arc::new(Semaphore::new(bytes as usize)), bytes }
    }

    fn take(&self, text_bytes: usize) -> Option<LineRoom> {
        let bytes = u32::try_from(LINE_BYTES + text_bytes as u64).ok()?;
        self.free.clone().try_acquire_many_owned(bytes).ok()
    }

    /// Waits until every line has returned its room. No other line gets room meanwhile.
    pub(crate) async fn emptied(&self) {
        drop(self.free.acquire_many(self.bytes).await);
    }
}

impl HttpState {
    /// Takes room for an extra line of this size, if there is any.
    pub(crate) fn spare_room(&self, text_bytes: usize) -> Option<LineRoom> {
        // `writes` counts the writes that this node is coordinating, and `is_short` means that there are few. Many
        // writes already share their disk syncs, so extra lines would gain nothing.
        if !self.shared.writes.is_short() {
            return None;
        }
        if memory::is_scarce() {
            return None;
        }

        self.shared.spare_room.take(text_bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn lines_that_fit(text_bytes: usize, change: impl FnOnce(&mut Settings)) -> usize {
        let mut settings = Settings::default();
        change(&mut settings);
        let room = SpareRoom::new(&settings);
        Vec::from_iter(std::iter::from_fn(|| room.take(text_bytes))).len()
    }

    #[test]
    fn fewer_lines_fit_if_they_are_large_or_any_limit_is_low() {
        assert_eq!([0, 8 << 10, 1 << 20, 4 << 20].map(|bytes| lines_that_fit(bytes, |_| ())), [512, 256, 3, 0]);
        assert_eq!(lines_that_fit(0, |settings| settings.limits.requests_in_flight = 100), 6);
        assert_eq!(lines_that_fit(0, |settings| settings.limits.body_bytes_in_flight = 2 << 20), 16);
        assert_eq!(lines_that_fit(0, |settings| settings.engine.queue_bytes = 1 << 20), 8);
    }

    #[test]
    fn no_line_gets_room_while_another_waits_for_it_to_be_empty() {
        let (room, mut context) = (SpareRoom::new(&Settings::default()), Context::from_waker(Waker::noop()));
        let taken = room.take(0).unwrap();
        let mut emptied = pin!(room.emptied());
        assert!(emptied.as_mut().poll(&mut context).is_pending());
        assert!(room.take(0).is_none());
        drop(taken);
        assert!(emptied.poll(&mut context).is_ready());
        assert!(room.take(0).is_some());
    }
}
