//! Writes the items of a load or a restore in batches, several batches at a time.
//!
//! The hash of its key assigns each item to a *lane*, which prefers one node and has one batch in flight. So the writes
//! of a key keep their order, and go to the same node. That matters with W=1, where another node might not have seen
//! the key's previous write, and would store the next one as its sibling.
//!
//! A lane never waits for a batch to fill. It sends what has arrived during its last request, so input from a slow pipe
//! is written without delay.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use rondo_client::{BatchLine, Client, Entry, Error};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use xxhash_rust::xxh3::xxh3_64;

use super::nodes::BulkClient;
use crate::terminal::failure::Failure;

const BATCH_ITEMS_MAX: usize = 500;

/// Maximum size of a batch's keys and values. A larger item is sent alone. The limit leaves room for JSON escapes
/// within the 1 MiB that nginx accepts by default.
pub(super) const BATCH_BYTES_MAX: u64 = 256 << 10;

/// The factor by which a lane's batch size grows after a batch without retries, and shrinks after one with retries.
const BATCH_GROWTH_FACTOR: usize = 16;

/// Maximum size of the items that are queued or in flight, in all lanes together.
const PENDING_BYTES_MAX: u64 = 32 << 20;

/// Maximum number of those items. It limits how long a batch takes on a slow cluster. A batch must not take long,
/// because the nodes recognise a retry only for a limited time, and would apply a later one again.
const PENDING_ITEMS_MAX: u64 = 4_096;

/// Every item counts as at least this large, so that the limit on pending bytes also enforces [`PENDING_ITEMS_MAX`].
const ITEM_BYTES_MIN: u64 = PENDING_BYTES_MAX / PENDING_ITEMS_MAX;

/// Accepts the items to write. Dropping it ends the input.
pub(super) struct Queue<T> {
    lanes: Vec<UnboundedSender<PendingItem<T>>>,

    /// Has a permit for each byte that may still be queued.
    capacity: Arc<Semaphore>,
}

/// An item that is queued or in flight.
struct PendingItem<T> {
    item: T,
    key_hash: u64,
    bytes: u64,

    /// The item's share of the queue's capacity, which is held until the item has been written.
    permit: OwnedSemaphorePermit,
}

/// The items that a lane has taken from its queue.
struct Batch<T> {
    items: Vec<PendingItem<T>>,

    /// An item that did not fit. It starts the next batch.
    left_over: Option<PendingItem<T>>,
}

/// Sends the requests for one batch at a time.
pub(super) struct Lane {
    pub(super) client: Client,
}

/// Calls `write` for batches of the items that `feed` queues. No batch contains a key twice.
///
/// A write that fails cancels all others. If `feed` fails, the items that it has queued are still written.
pub(super) async fn in_batches<T, R>(
    nodes: &BulkClient<'_>,
    feed: impl AsyncFnOnce(Queue<T>) -> Result<R, Failure>,
    write: impl AsyncFn(&Lane, Vec<T>) -> Result<(), Failure>,
) -> Result<R, Failure> {
    let capacity = Arc::new(Semaphore::new(PENDING_BYTES_MAX as usize));
    let mut queue = Queue { lanes: Vec::new(), capacity };

    let running_lanes = FuturesUnordered::new();
    for number in 0..usize::from(nodes.options.concurrency) {
        let (sender, receiver) = unbounded_channel();
        queue.lanes.push(sender);

        let lane = Lane { client: nodes.client.via(number) };
        running_lanes.push(lane.run(receiver, &write));
    }

    // The extra `Ok` hides a failure of `feed` from `try_join!`, which would cancel the lanes.
    let feeding = async { Ok(feed(queue).await) };
    let (feed_result, ()) = tokio::try_join!(feeding, running_lanes.try_collect())?;
    feed_result
}

impl<T> Queue<T> {
    /// Waits for capacity, and queues an item whose values have this size. Returns false once a write has failed.
    pub(super) async fn push(&self, key: &str, value_bytes: u64, item: T) -> bool {
        let key_hash = xxh3_64(key.as_bytes());
        let bytes = key.len() as u64 + value_bytes;

        // An item that is larger than the whole queue waits until the queue is empty.
        let share = bytes.clamp(ITEM_BYTES_MIN, PENDING_BYTES_MAX);
        let Ok(permit) = self.capacity.clone().acquire_many_owned(share as u32).await else { return false };

        let lane_index = (key_hash % self.lanes.len() as u64) as usize;
        self.lanes[lane_index].send(PendingItem { item, key_hash, bytes, permit }).is_ok()
    }
}

impl Lane {
    /// Sends lines to `POST /v1/batch`, and returns the result of each after its retries. Fails if no node responds.
    pub(super) async fn send(&self, lines: &[Bytes]) -> Result<Vec<Result<Entry, Error>>, Error> {
        let response = self.client.batch(lines.iter().cloned().map(BatchLine::raw)).await;

        match response {
            // A single line that is too large fails by itself, and does not stop the others.
            Err(error) if is_too_large(&error) && lines.len() == 1 => Ok(vec![Err(error)]),

            // A proxy or a node with a low limit may still accept each half.
            Err(error) if is_too_large(&error) && !error.maybe_applied() => {
                let (first_half, second_half) = lines.split_at(lines.len() / 2);
                let mut results = Box::pin(self.send(first_half)).await?;
                results.extend(Box::pin(self.send(second_half)).await?);
                Ok(results)
            }

            results => results,
        }
    }

    /// Writes batches until the input ends.
    ///
    /// The batch size starts at one item, and falls back to that while requests are retried. Under a rate limit or an
    /// overload, a large batch would be sent again and again, with only a few lines succeeding each time.
    async fn run<T>(
        self,
        mut queued: UnboundedReceiver<PendingItem<T>>,
        write: &impl AsyncFn(&Self, Vec<T>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut items_max = 1;
        let mut next = queued.recv().await;

        while let Some(first) = next {
            let batch = Batch::fill(first, &mut queued, items_max);
            let (items, permits): (Vec<_>, Vec<_>) =
                batch.items.into_iter().map(|pending| (pending.item, pending.permit)).unzip();

            let retries_before = self.client.retries();
            write(&self, items).await?;
            drop(permits);

            if self.client.retries() == retries_before {
                items_max *= BATCH_GROWTH_FACTOR;
            } else {
                items_max /= BATCH_GROWTH_FACTOR;
            }
            items_max = items_max.clamp(1, BATCH_ITEMS_MAX);

            next = match batch.left_over {
                Some(item) => Some(item),
                None => queued.recv().await,
            };
        }

        Ok(())
    }
}

impl<T> Batch<T> {
    /// Starts a batch with `first`, and adds items that are already queued until it is full or a key repeats.
    fn fill(first: PendingItem<T>, queued: &mut UnboundedReceiver<PendingItem<T>>, items_max: usize) -> Self {
        let mut key_hashes = HashSet::from([first.key_hash]);
        let mut bytes = first.bytes;
        let mut items = vec![first];

        while let Ok(pending) = queued.try_recv() {
            bytes += pending.bytes;
            if items.len() == items_max || bytes > BATCH_BYTES_MAX {
                return Self { items, left_over: Some(pending) };
            }

            let is_new_key = key_hashes.insert(pending.key_hash);
            if !is_new_key {
                return Self { items, left_over: Some(pending) };
            }

            items.push(pending);
        }

        Self { items, left_over: None }
    }
}

fn is_too_large(error: &Error) -> bool {
    error.problem().is_some_and(|problem| problem.status == StatusCode::PAYLOAD_TOO_LARGE)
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

    fn nodes(options: &BulkWrite) -> BulkClient<'_> {
        BulkClient::new(&["127.0.0.1:1".parse().unwrap()], options).unwrap()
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
