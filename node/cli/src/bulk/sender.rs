//! Writes the items of a load or a restore in batches.
//!
//! The hash of its key assigns each item to a lane, and a lane has one batch in flight. So the writes of a key keep their order,
//! and go to the same node: with W=1, another one might not know the previous write, and make a sibling.
//!
//! A lane never waits for a batch to fill. It sends what has arrived during its last request, so a slow pipe delays nothing.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use rondo_client::{BatchLine, Client, Entry, Error};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use xxhash_rust::xxh3::xxh3_64;

use super::nodes::Nodes;
use crate::terminal::failure::Failure;

const BATCH_ITEMS_MAX: usize = 500;
/// A larger item goes alone. This leaves room for escapes within the 1 MiB that nginx accepts by default.
pub(super) const BATCH_BYTES_MAX: u64 = 256 << 10;
/// The factor by which a lane's limit grows after a batch without retries, and shrinks after one with retries.
const GROWTH: usize = 16;
/// Maximum size of the items that are queued or in flight, at any concurrency.
const PENDING_BYTES_MAX: u64 = 32 << 20;
/// Maximum number of these items. It keeps a batch short even on a slow cluster, which must still remember it at a retry.
const PENDING_ITEMS_MAX: u64 = 4_096;

/// Takes the items to write. Dropping it ends the input.
pub(super) struct Queue<T> {
    lanes: Vec<UnboundedSender<Pending<T>>>,
    room: Arc<Semaphore>,
}

struct Pending<T> {
    item: T,
    key_hash: u64,
    bytes: u64,
    room: OwnedSemaphorePermit,
}

/// Sends the requests for one batch at a time.
pub(super) struct Lane {
    pub(super) client: Client,
}

/// Calls `write` for batches of the items that `feed` queues. No batch has a key twice.
///
/// A write that fails ends all others. If `feed` fails, the items that it has queued are still written.
pub(super) async fn in_batches<T, R>(
    nodes: &Nodes<'_>,
    feed: impl AsyncFnOnce(Queue<T>) -> Result<R, Failure>,
    write: impl AsyncFn(&Lane, Vec<T>) -> Result<(), Failure>,
) -> Result<R, Failure> {
    let mut queue = Queue { lanes: Vec::new(), room: Semaphore::new(PENDING_BYTES_MAX as usize).into() };
    let running = FuturesUnordered::new();
    for number in 0..usize::from(nodes.options.concurrency) {
        let (sender, receiver) = unbounded_channel();
        queue.lanes.push(sender);
        running.push(Lane { client: nodes.client.via(number) }.run(receiver, &write));
    }
    let (fed, ()) = tokio::try_join!(async { Ok(feed(queue).await) }, running.try_collect())?;
    fed
}

impl<T> Queue<T> {
    /// Waits for room, and queues an item whose values have this size. Returns false once a write has failed.
    pub(super) async fn push(&self, key: &str, value_bytes: u64, item: T) -> bool {
        let (key_hash, bytes) = (xxh3_64(key.as_bytes()), key.len() as u64 + value_bytes);
        let share = bytes.clamp(PENDING_BYTES_MAX / PENDING_ITEMS_MAX, PENDING_BYTES_MAX);
        let Ok(room) = self.room.clone().acquire_many_owned(share as u32).await else { return false };
        let lane = &self.lanes[(key_hash % self.lanes.len() as u64) as usize];
        lane.send(Pending { item, key_hash, bytes, room }).is_ok()
    }
}

impl Lane {
    /// Returns the result of each line, after its retries. Fails if no node answers.
    pub(super) async fn send(&self, lines: &[Bytes]) -> Result<Vec<Result<Entry, Error>>, Error> {
        match self.client.batch(lines.iter().cloned().map(BatchLine::raw)).await {
            Err(error) if is_too_large(&error) && lines.len() == 1 => Ok(vec![Err(error)]),
            // A proxy or a small node may still take each line by itself.
            Err(error) if is_too_large(&error) && !error.maybe_applied() => {
                let (first, second) = lines.split_at(lines.len() / 2);
                let mut results = Box::pin(self.send(first)).await?;
                results.extend(Box::pin(self.send(second)).await?);
                Ok(results)
            }
            results => results,
        }
    }

    /// Begins with a single item, and returns to that while requests are retried. Under a rate limit or an overload, a large
    /// batch would be sent again and again for the few lines that pass.
    async fn run<T>(
        self,
        mut queued: UnboundedReceiver<Pending<T>>,
        write: &impl AsyncFn(&Self, Vec<T>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (mut items_max, mut next) = (1, queued.recv().await);
        while let Some(first) = next {
            let (batch, left_over) = fill(first, &mut queued, items_max);
            let (items, room): (Vec<_>, Vec<_>) = batch.into_iter().map(|pending| (pending.item, pending.room)).unzip();
            let retries = self.client.retries();
            write(&self, items).await?;
            drop(room);
            let was_smooth = self.client.retries() == retries;
            items_max = if was_smooth { items_max * GROWTH } else { items_max / GROWTH }.clamp(1, BATCH_ITEMS_MAX);
            next = if left_over.is_some() { left_over } else { queued.recv().await };
        }
        Ok(())
    }
}

/// Adds queued items to the first one. Also returns the item that did not fit.
fn fill<T>(
    first: Pending<T>,
    queued: &mut UnboundedReceiver<Pending<T>>,
    items_max: usize,
) -> (Vec<Pending<T>>, Option<Pending<T>>) {
    let (mut keys, mut bytes) = (HashSet::from([first.key_hash]), first.bytes);
    let mut batch = vec![first];
    while let Ok(pending) = queued.try_recv() {
        bytes += pending.bytes;
        if batch.len() == items_max || bytes > BATCH_BYTES_MAX || !keys.insert(pending.key_hash) {
            return (batch, Some(pending));
        }
        batch.push(pending);
    }
    (batch, None)
}

fn is_too_large(error: &Error) -> bool {
    error.problem().is_some_and(|problem| problem.status == 413)
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::time::Duration;

    use super::*;
    use crate::arguments::BulkWrite;

    fn options(concurrency: u16) -> BulkWrite {
        BulkWrite { w: None, concurrency, retry_for: Duration::ZERO }
    }

    fn nodes(options: &BulkWrite) -> Nodes<'_> {
        Nodes::new(&["127.0.0.1:1".parse().unwrap()], options).unwrap()
    }

    /// Queues items with these keys and sizes, and then fails. Returns the places of the items in each batch, as these end.
    async fn batches(concurrency: u16, items: &[(String, u64)]) -> Vec<Vec<usize>> {
        let (options, ended) = (options(concurrency), RefCell::new(Vec::new()));
        let feed = async |queue: Queue<usize>| {
            for (place, (key, bytes)) in items.iter().enumerate() {
                assert!(queue.push(key, *bytes, place).await);
            }
            Err::<(), _>(Failure::Degraded)
        };
        let write = async |_: &Lane, batch: Vec<usize>| {
            for _ in 0..20 - batch[0] % 7 {
                tokio::task::yield_now().await;
            }
            ended.borrow_mut().push(batch);
            Ok(())
        };
        assert!(matches!(in_batches(&nodes(&options), feed, write).await, Err(Failure::Degraded)));
        ended.into_inner()
    }

    #[tokio::test]
    async fn batches_grow_up_to_their_limit() {
        let items = Vec::from_iter((0..1_100).map(|key| (key.to_string(), 1)));
        assert_eq!(Vec::from_iter(batches(1, &items).await.iter().map(Vec::len)), [1, 16, 256, 500, 327]);
    }

    #[tokio::test]
    async fn a_batch_ends_before_a_repeated_key_and_a_large_item_goes_alone() {
        let items = [("a", 1), ("a", 1), ("b", 1), ("a", 1), ("c", 1 << 40), ("d", 1), ("e", 1)];
        let items = items.map(|(key, bytes)| (key.to_owned(), bytes));
        assert_eq!(batches(1, &items).await, [vec![0], vec![1, 2], vec![3], vec![4], vec![5, 6]]);
    }

    #[tokio::test]
    async fn the_items_of_a_key_keep_their_order() {
        let items = Vec::from_iter((0..500).map(|place| ((place % 50).to_string(), 1)));
        let mut written = batches(8, &items).await.concat();
        written.sort_by_key(|place| place % 50);
        assert_eq!(written, Vec::from_iter((0..50).flat_map(|key| (key..500).step_by(50))));
    }

    #[tokio::test]
    async fn a_failed_write_ends_the_run_although_other_lanes_and_the_input_hang() {
        let (options, queued) = (options(64), Cell::new(0));
        let feed = async |queue: Queue<u64>| {
            while queue.push(&queued.get().to_string(), 1, queued.get()).await {
                queued.set(queued.get() + 1);
            }
            Ok(())
        };
        let write = async |_: &Lane, batch: Vec<u64>| {
            while batch != [0] || queued.get() < PENDING_ITEMS_MAX {
                tokio::task::yield_now().await;
            }
            Err(Failure::Degraded)
        };
        assert!(matches!(in_batches(&nodes(&options), feed, write).await, Err(Failure::Degraded)));
        assert_eq!(queued.get(), PENDING_ITEMS_MAX);
    }
}
