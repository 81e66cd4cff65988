//! Estimates the sizes of the rows that a transaction touches. They determine how much memory the transaction reserves,
//! and how many rows it writes at a time.
//!
//! Each step on a locked key replicates the key's whole row. Too many large rows at once overflow the queues to the
//! other replicas. The leader then starts an election and sends them all again, so the work grows much faster than the
//! number of keys. A step is therefore split into *chunks*, whose rows fit into a *window* of a fixed number of bytes.
//!
//! With a window of 2 MiB, for example, five rows of 900 KiB are written in chunks of two, two and one.
//!
//! `Driver::reserve` looks for the sizes in three places, the cheapest first. A row whose size stays unknown is taken
//! to be of the mean known size.
//!
//! 1. `stored_bytes`: this node's memory, for the keys of which it is a replica.
//! 2. `measure`: this node's disk, for a few of those keys.
//! 3. `sample`: reads of a few keys from their replicas, only for a transaction that writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rondo_coordinator::transaction::{Line, READ_BYTES_MAX, RegisterCall, Reply, TransactionRequest};
use rondo_coordinator::{Now, RegisterAnswer};
use rondo_storage::Key;
use rondo_storage::store::IoMode;

use super::{CallContext, Caller};
use crate::base::budget::{MemoryBudget, Reservation};
use crate::request::drive::Driver;

/// The size of a sample. Up to this many keys of unknown size are measured on this node's disk. If more than this many
/// are still unknown, a transaction that writes reads another sample from the replicas.
const SAMPLE_KEYS: usize = 8;
/// The window for resolving intents that another transaction has left. A transaction's own window comes from the
/// node's memory budget.
const RESOLVING_WINDOW_BYTES: usize = 2 << 20;
/// The rate at which even a busy cluster is assumed to replicate rows.
const BYTES_PER_SECOND_MIN: f64 = 4e6;
/// The maximum of [`TransactionSizes::time_to_write`]. A dead coordinator must not hold keys for long.
const TIME_TO_WRITE_MAX: Duration = Duration::from_secs(30);

/// What is known of the sizes of a transaction's rows.
pub(crate) struct TransactionSizes {
    /// The size of each key's row in bytes, if it is known.
    rows: BTreeMap<Key, Option<usize>>,
    /// How many bytes of rows may be written at a time.
    window: usize,
}

impl TransactionSizes {
    fn unknown(&self) -> impl Iterator<Item = &Key> {
        self.rows.iter().filter(|(_, bytes)| bytes.is_none()).map(|(key, _)| key)
    }

    pub(super) fn known_bytes(&self) -> usize {
        self.rows.values().flatten().sum()
    }

    /// The mean of the known sizes, which stands in for each unknown size.
    fn mean(&self) -> usize {
        let known_rows = self.rows.values().flatten().count();
        self.known_bytes() / known_rows.max(1)
    }

    fn estimated_total(&self) -> usize {
        self.mean() * self.rows.len()
    }

    pub(super) fn are_known(&self) -> bool {
        self.unknown().next().is_none()
    }

    /// Records the size of a row from the reply to a read.
    pub(super) fn note(&mut self, key: Key, reply: &Reply) {
        if let Ok(RegisterAnswer::Read(read)) = reply {
            self.rows.insert(key, Some(read.object.values_bytes()));
        }
    }

    /// The memory that a read-only transaction needs: for all its values, with a margin for each row of unknown size.
    /// No transaction may read more than `READ_BYTES_MAX`.
    pub(super) fn bytes_to_read(&self, budget: &MemoryBudget) -> usize {
        let margin = self.window.min(self.unknown().count() * budget.unknown_value_bytes());
        READ_BYTES_MAX.min(self.estimated_total() + margin)
    }

    /// The memory for writing the largest [chunk](Self::chunks).
    fn bytes_to_write(&self) -> usize {
        let full_chunk = self.estimated_total().min(self.window);
        // A row that is being written exists several times in memory: for the commit log, and for the other replicas.
        MemoryBudget::WRITE_COPIES * full_chunk.max(self.largest())
    }

    /// How many of the rows fit into the window, whichever they are. At least 1.
    pub(super) fn rows_at_once(&self) -> usize {
        (self.window / self.largest().max(1)).max(1)
    }

    fn largest(&self) -> usize {
        self.rows.values().flatten().copied().max().unwrap_or(0)
    }

    /// The extra time that a healthy coordinator may need for the chunks after the first. Zero if there is only one.
    pub(crate) fn time_to_write(&self) -> Duration {
        let bytes_after_first_chunk = self.estimated_total().saturating_sub(self.window);
        let seconds = bytes_after_first_chunk as f64 / BYTES_PER_SECOND_MIN;
        TIME_TO_WRITE_MAX.min(Duration::from_secs_f64(seconds))
    }

    /// Splits work on keys into chunks whose rows fit into the window, and keeps its order. A row that is larger than
    /// the window is a chunk of its own.
    pub(crate) fn chunks<T>(&self, items: Vec<T>, key_of: impl Fn(&T) -> &Key) -> Vec<Vec<T>> {
        let mean = self.mean();
        let mut chunks = Vec::<Vec<T>>::new();
        let mut last_chunk_bytes = 0;

        for item in items {
            let bytes = self.rows.get(key_of(&item)).copied().flatten().unwrap_or(mean);

            if last_chunk_bytes + bytes <= self.window
                && let Some(last_chunk) = chunks.last_mut()
            {
                last_chunk.push(item);
                last_chunk_bytes += bytes;
            } else {
                chunks.push(vec![item]);
                last_chunk_bytes = bytes;
            }
        }

        chunks
    }
}

impl Driver {
    /// The size of a key's row, if this node is a replica and knows the size without the disk.
    /// See [`Service::stored_bytes`](crate::Service::stored_bytes).
    pub(crate) fn stored_bytes(&self, key: &Key) -> Option<usize> {
        if self.has_replica(key) { self.local.store().size(key, IoMode::NonBlocking) } else { None }
    }

    /// Like `stored_bytes`, but asks the disk if need be. See [`Service::measure`](crate::Service::measure).
    pub(crate) async fn measure(&self, key: &Key) -> Option<usize> {
        if let Some(bytes) = self.stored_bytes(key) {
            return Some(bytes);
        }
        if !self.has_replica(key) {
            return None;
        }

        // If this disk is sick, other replicas carry out the request, so the request must not wait for this disk.
        let is_healthy = (self.newest_view)().is_some_and(|view| view.can_write());
        if !is_healthy {
            return None;
        }

        self.local.size_on_disk(key.clone()).await
    }

    /// Whether this node is a replica of the key.
    fn has_replica(&self, key: &Key) -> bool {
        let Some(view) = (self.newest_view)() else { return false };
        // The bucket's present N, which the view derives from the N with which the bucket began.
        let n = view.replication(key.bucket(), self.buckets.get(key.bucket()).first_n());
        view.replicas(key.token(), n).contains(&view.this())
    }

    /// The sizes of these keys' rows, as far as this node knows them without the disk. The result has the window for
    /// resolving intents, which `reserve` replaces.
    pub(crate) fn local_sizes<'a>(&self, keys: impl Iterator<Item = &'a Key>) -> TransactionSizes {
        let rows = keys.map(|key| (key.clone(), self.stored_bytes(key))).collect();
        TransactionSizes { rows, window: RESOLVING_WINDOW_BYTES }
    }

    /// Estimates the sizes of a transaction's rows and reserves its memory, before it has locked any key. Returns
    /// `None` if there is no room in time.
    pub(super) async fn reserve(
        self: &Arc<Self>,
        request: &TransactionRequest,
        memory: &Reservation,
    ) -> Option<TransactionSizes> {
        let mut sizes = self.local_sizes(request.lines.iter().map(|line| &line.key));
        sizes.window = memory.budget().window();

        let on_disk = Vec::from_iter(sizes.unknown().filter(|key| self.has_replica(key)).take(SAMPLE_KEYS).cloned());
        let measured = join_all(on_disk.iter().map(|key| self.measure(key))).await;
        sizes.rows.extend(on_disk.into_iter().zip(measured));

        let only_reads = request.lines.iter().all(Line::reads);
        if !only_reads && sizes.unknown().count() > SAMPLE_KEYS {
            // The values that the sample reads need memory too, so one window is reserved first.
            if !self.resize_in_time(memory, sizes.window, request.deadline).await {
                return None;
            }
            self.sample(&mut sizes, request.deadline).await;
        }

        let bytes = if only_reads { sizes.bytes_to_read(memory.budget()) } else { sizes.bytes_to_write() };
        let has_room = self.resize_in_time(memory, bytes, request.deadline).await;
        if has_room { Some(sizes) } else { None }
    }

    /// Resizes a reservation, and returns whether there was room. It waits for at most half of the remaining time, so
    /// that the transaction can still finish. `deadline` is an instant on this node's clock.
    pub(super) async fn resize_in_time(&self, memory: &Reservation, bytes: usize, deadline: Now) -> bool {
        let time_left = deadline.saturating_sub(self.clock.now());
        memory.resize(bytes, time_left / 2).await
    }

    /// Reads some evenly spaced keys of unknown size, in at most a quarter of the remaining time. Failures are ignored,
    /// and left for the transaction itself to meet and report.
    async fn sample(self: &Arc<Self>, sizes: &mut TransactionSizes, deadline: Now) {
        let now = self.clock.now();
        let time_left = deadline.saturating_sub(now);
        let errand = CallContext { began: now, deadline: now + time_left / 4, trace: None, caller: Caller::Client };

        let spacing = sizes.unknown().count().div_ceil(SAMPLE_KEYS);
        let keys = Vec::from_iter(sizes.unknown().step_by(spacing).cloned());
        let replies = join_all(keys.iter().map(|key| self.call(RegisterCall::read(key), &errand))).await;

        for (key, reply) in keys.into_iter().zip(&replies) {
            sizes.note(key, reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk_lengths(rows: &[Option<usize>]) -> Vec<usize> {
        let keys = Vec::from_iter((0..rows.len()).map(|number| Key::new("b", &number.to_string()).unwrap()));
        let sizes = TransactionSizes { rows: keys.iter().cloned().zip(rows.iter().copied()).collect(), window: 100 };
        let chunks = sizes.chunks(keys.clone(), |key| key);
        assert_eq!(chunks.concat(), keys);
        chunks.iter().map(Vec::len).collect()
    }

    #[test]
    fn small_rows_are_written_together_and_large_ones_a_window_at_a_time() {
        assert_eq!(chunk_lengths(&[Some(1); 100]), [100]);
        assert_eq!(chunk_lengths(&[50, 50, 1, 500, 1, 1].map(Some)), [2, 1, 1, 2]);
        assert_eq!(chunk_lengths(&[Some(40), None, None, None, None]), [2, 2, 1]);
    }
}
