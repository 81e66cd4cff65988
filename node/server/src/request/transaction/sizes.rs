//! The stored values that a transaction touches: their sizes, their memory, and how many are written at a time.
//!
//! Each step on a locked key replicates its whole row. Too many large rows at once overflow the queues to the other
//! replicas. The leader then starts an election and sends them all again, so the work grows much faster than the number of keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rondo_coordinator::transaction::{Call, Line, READ_BYTES_MAX, Reply, TransactionRequest};
use rondo_coordinator::{Now, RegisterAnswer};
use rondo_storage::Key;
use rondo_storage::store::IoMode;

use super::{Caller, Errand};
use crate::base::budget::{Budget, Reservation};
use crate::request::drive::Driver;

/// How many keys of unknown size are measured on this node's disk. If more than that remain, a write also reads as many.
const SAMPLE_KEYS: usize = 8;
/// The window for resolving the intents of another coordinator.
const RESOLVING_WINDOW_BYTES: usize = 2 << 20;
/// The rate at which even a busy cluster is assumed to replicate rows.
const BYTES_PER_SECOND_MIN: f64 = 4e6;
/// The maximum of [`Sizes::time_to_write`]. A dead coordinator must not hold keys for long.
const TIME_TO_WRITE_MAX: Duration = Duration::from_secs(30);

/// The size of each key's row in bytes, if it is known.
pub(crate) struct Sizes {
    rows: BTreeMap<Key, Option<usize>>,
    window: usize,
}

impl Sizes {
    fn unknown(&self) -> impl Iterator<Item = &Key> {
        self.rows.iter().filter(|(_, bytes)| bytes.is_none()).map(|(key, _)| key)
    }

    pub(super) fn known_bytes(&self) -> usize {
        self.rows.values().flatten().sum()
    }

    /// Stands for the unknown sizes.
    fn mean(&self) -> usize {
        self.known_bytes() / self.rows.values().flatten().count().max(1)
    }

    fn total(&self) -> usize {
        self.mean() * self.rows.len()
    }

    pub(super) fn are_known(&self) -> bool {
        self.unknown().next().is_none()
    }

    /// Learns from the reply to a read.
    pub(super) fn note(&mut self, key: Key, reply: &Reply) {
        if let Ok(RegisterAnswer::Read(read)) = reply {
            self.rows.insert(key, Some(read.object.values_bytes()));
        }
    }

    /// The memory for holding all values.
    pub(super) fn bytes_to_read(&self, budget: &Budget) -> usize {
        let margin = self.window.min(self.unknown().count() * budget.unknown_value_bytes());
        READ_BYTES_MAX.min(self.total() + margin)
    }

    /// The memory for writing the largest [chunk](Self::chunks).
    fn bytes_to_write(&self) -> usize {
        Budget::WRITE_COPIES * self.total().min(self.window).max(self.largest())
    }

    /// How many of the rows fit into the window, whichever they are. At least 1.
    pub(super) fn rows_at_once(&self) -> usize {
        (self.window / self.largest().max(1)).max(1)
    }

    fn largest(&self) -> usize {
        self.rows.values().flatten().copied().max().unwrap_or(0)
    }

    /// How much longer than with small rows a healthy coordinator may need.
    pub(crate) fn time_to_write(&self) -> Duration {
        let later_bytes = self.total().saturating_sub(self.window);
        TIME_TO_WRITE_MAX.min(Duration::from_secs_f64(later_bytes as f64 / BYTES_PER_SECOND_MIN))
    }

    /// Splits work on keys, in its order, into chunks whose rows fit into the window. A larger row is alone.
    pub(crate) fn chunks<T>(&self, items: Vec<T>, key_of: impl Fn(&T) -> &Key) -> Vec<Vec<T>> {
        let mean = self.mean();
        let mut chunks = Vec::<Vec<T>>::new();
        let mut filled = 0;
        for item in items {
            let bytes = self.rows.get(key_of(&item)).copied().flatten().unwrap_or(mean);
            filled += bytes;
            match chunks.last_mut() {
                Some(chunk) if filled <= self.window => chunk.push(item),
                _ => {
                    chunks.push(vec![item]);
                    filled = bytes;
                }
            }
        }
        chunks
    }
}

impl Driver {
    /// See [`Service::stored_bytes`](crate::Service::stored_bytes).
    pub(crate) fn stored_bytes(&self, key: &Key) -> Option<usize> {
        if self.has_replica(key) { self.local.store().size(key, IoMode::NonBlocking) } else { None }
    }

    /// See [`Service::measure`](crate::Service::measure).
    pub(crate) async fn measure(&self, key: &Key) -> Option<usize> {
        // Other replicas carry out the request if this disk is sick, so it must not wait for that disk.
        let is_healthy = || (self.newest_view)().is_some_and(|view| view.can_write());
        match self.stored_bytes(key) {
            None if self.has_replica(key) && is_healthy() => self.local.size_on_disk(key.clone()).await,
            known => known,
        }
    }

    fn has_replica(&self, key: &Key) -> bool {
        let Some(view) = (self.newest_view)() else { return false };
        let n = view.replication(key.bucket(), self.buckets.get(key.bucket()).first_n());
        view.replicas(key.token(), n).contains(&view.this())
    }

    /// What this node's own replicas tell without the disk.
    pub(crate) fn local_sizes<'a>(&self, keys: impl Iterator<Item = &'a Key>) -> Sizes {
        Sizes { rows: keys.map(|key| (key.clone(), self.stored_bytes(key))).collect(), window: RESOLVING_WINDOW_BYTES }
    }

    /// Reserves the memory of a transaction before it has any intent. `None` if there is no room in time.
    pub(super) async fn reserve(self: &Arc<Self>, request: &TransactionRequest, memory: &Reservation) -> Option<Sizes> {
        let mut sizes = self.local_sizes(request.lines.iter().map(|line| &line.key));
        sizes.window = memory.budget().window();
        let on_disk = Vec::from_iter(sizes.unknown().filter(|key| self.has_replica(key)).take(SAMPLE_KEYS).cloned());
        let measured = join_all(on_disk.iter().map(|key| self.measure(key))).await;
        sizes.rows.extend(on_disk.into_iter().zip(measured));
        if request.lines.iter().all(Line::reads) {
            let bytes = sizes.bytes_to_read(memory.budget());
            return self.resize_in_time(memory, bytes, request.deadline).await.then_some(sizes);
        }
        if sizes.unknown().count() > SAMPLE_KEYS {
            if !self.resize_in_time(memory, sizes.window, request.deadline).await {
                return None;
            }
            self.sample(&mut sizes, request.deadline).await;
        }
        self.resize_in_time(memory, sizes.bytes_to_write(), request.deadline).await.then_some(sizes)
    }

    /// Waits for half of the remaining time at most, so that the transaction can still finish.
    pub(super) async fn resize_in_time(&self, memory: &Reservation, bytes: usize, deadline: Now) -> bool {
        memory.resize(bytes, deadline.saturating_sub(self.clock.now()) / 2).await
    }

    /// Reads some keys of unknown size. A failure is left for the transaction itself to meet and report.
    async fn sample(self: &Arc<Self>, sizes: &mut Sizes, deadline: Now) {
        let now = self.clock.now();
        let errand = Errand {
            began: now,
            deadline: now + deadline.saturating_sub(now) / 4,
            trace: None,
            caller: Caller::Client,
        };
        let keys = Vec::from_iter(sizes.unknown().step_by(sizes.unknown().count().div_ceil(SAMPLE_KEYS)).cloned());
        let replies = join_all(keys.iter().map(|key| self.call(Call::read(key), &errand))).await;
        keys.into_iter().zip(&replies).for_each(|(key, reply)| sizes.note(key, reply));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk_lengths(rows: &[Option<usize>]) -> Vec<usize> {
        let keys = Vec::from_iter((0..rows.len()).map(|number| Key::new("b", &number.to_string()).unwrap()));
        let sizes = Sizes { rows: keys.iter().cloned().zip(rows.iter().copied()).collect(), window: 100 };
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
