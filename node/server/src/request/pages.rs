//! Reads the pages of listings from the local store, for this node and for other coordinators.
//!
//! A page is a scan of many rows. Pages are read on separate threads, so that they block no worker, and only a few at a
//! time, so that they leave the disk free for other requests. The other pages wait in a bounded queue.
//!
//! The file also slows down the listings that this node coordinates: while pages are queued, `wait_for_turn` holds a
//! new listing back. There are three semaphores:
//!
//! | semaphore | taken by | permits | if none is free |
//! |---|---|---|---|
//! | `admitted` | a page, while it is queued or read | 1 | the page is refused |
//! | `reading` | a page, while it is read | 1 to 8, by its rows | the page waits: this is the queue |
//! | `turns` | a listing, before it requests pages | the only one | the listing waits |

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::{ListQuery, Refusal, ReplyContent};
use rondo_host::spawn_blocking;
use rondo_ring::Epoch;
use rondo_storage::store::{ListPage, Store, StoreError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// Maximum number of queued pages. Further ones are refused at once, and another replica is asked.
const WAITING_MAX: usize = 256;
/// Maximum size of a page in bytes.
const PAGE_BYTES_MAX: usize = 512 << 10;
/// A page of a few uncached rows spends most of its time waiting for the disk. So this many small pages may be read in
/// place of one large page.
const PERMITS_PER_LARGE_PAGE: u32 = 8;
/// A page takes one permit for each 128 rows, up to `PERMITS_PER_LARGE_PAGE`.
const ROWS_PER_PERMIT: u32 = 128;
/// If pages are queued and none has begun to be read for this long, the disk may be hung.
const HUNG_DISK_AFTER: Duration = Duration::from_millis(300);
/// If a page was queued for longer than this, the disk is slow. Load alone cannot cause such a wait, because nodes
/// admit only a second's worth of listings.
const QUEUE_WAIT_MAX: Duration = Duration::from_millis(1_500);

/// The reader of pages. All workers share it.
pub(crate) struct Pages {
    /// Permits for pages that are queued or being read.
    admitted: Arc<Semaphore>,
    /// Permits for pages that are being read.
    reading: Arc<Semaphore>,
    /// The single permit for which the listings that this node coordinates queue in [`Self::wait_for_turn`].
    turns: Semaphore,
    /// Until when the disk counts as *quick*: neither hung nor far behind. Listings are held back only for a quick
    /// disk.
    ///
    /// Each page that begins to be read sets this to `HUNG_DISK_AFTER` from now, so it runs out if the queue stops
    /// moving. A page that was queued for `QUEUE_WAIT_MAX` sets it to now instead.
    quick_until: Mutex<Instant>,
}

impl Pages {
    /// Creates a reader that reads at most `at_once` large pages at a time.
    pub(crate) fn new(at_once: usize) -> Arc<Self> {
        let permits = at_once * PERMITS_PER_LARGE_PAGE as usize;

        Arc::new(Self {
            admitted: Arc::new(Semaphore::new(permits + WAITING_MAX)),
            reading: Arc::new(Semaphore::new(permits)),
            turns: Semaphore::new(1),
            quick_until: Mutex::new(Instant::now()),
        })
    }

    /// Waits until a listing may request a page. Listings pass one at a time, each after the pages that are queued.
    ///
    /// So in an overload, a listing waits here and not for its pages, where the wait would make replicas seem late
    /// (`docs/internals/requests.md#overload`).
    pub(crate) async fn wait_for_turn(&self) {
        // The usual case: no page is queued.
        if self.reading.available_permits() > 0 {
            return;
        }

        let _turn = self.turns.acquire().await;

        // The semaphore is fair, so this permit arrives once the pages that are queued now have begun. The permit
        // itself is not needed, and is released at once.
        let mut after_the_queue = pin!(self.reading.acquire());
        loop {
            // No listing waits for a disk that hangs or is far behind, because other replicas can respond.
            let quick_until = *self.quick_until.lock();
            if quick_until <= Instant::now() {
                return;
            }

            // After a timeout, the loop checks whether another page has begun meanwhile, and extended `quick_until`.
            if timeout_at(quick_until, &mut after_the_queue).await.is_ok() {
                return;
            }
        }
    }

    /// Waits until a page of so many rows may be read, and updates `quick_until`.
    async fn begin(&self, rows: u32) -> Result<OwnedSemaphorePermit, Refusal> {
        let queued_at = Instant::now();
        let permits = rows.div_ceil(ROWS_PER_PERMIT).clamp(1, PERMITS_PER_LARGE_PAGE);
        let reading = self.reading.clone().acquire_many_owned(permits).await.map_err(|_| Refusal::Busy)?;

        let now = Instant::now();
        let is_disk_keeping_up = now - queued_at < QUEUE_WAIT_MAX;
        *self.quick_until.lock() = if is_disk_keeping_up { now + HUNG_DISK_AFTER } else { now };

        Ok(reading)
    }

    /// Reads a page, or returns why it was refused. `planned` is the epoch that the listing was planned with.
    /// The page marks the partitions that have moved since then as untrusted, so that they do not count towards a
    /// quorum.
    pub(crate) async fn read(&self, store: &Arc<Store>, query: ListQuery, planned: Epoch) -> Result<ListPage, Refusal> {
        let store = store.clone();
        self.read_with(query.rows_max, move || {
            let range = &query.range;
            let rows_max = query.rows_max as usize;
            match query.want {
                ReplyContent::Object | ReplyContent::Digest => store.list(range, planned, rows_max, PAGE_BYTES_MAX),
                // The page comes from the hints that this node keeps for other nodes.
                ReplyContent::Hinted => store.hints().list(range, rows_max, PAGE_BYTES_MAX),
            }
        })
        .await
    }

    /// Like [`read`](Self::read), but returns only the digest of the page.
    pub(crate) async fn digest(&self, store: &Arc<Store>, query: ListQuery, planned: Epoch) -> Result<u64, Refusal> {
        let store = store.clone();
        let rows_max = query.rows_max;
        self.read_with(rows_max, move || store.list_digest(&query.range, planned, rows_max as usize, PAGE_BYTES_MAX))
            .await
    }

    /// Queues for the permits of a page, and then calls `read` on a separate thread.
    async fn read_with<T: Send + 'static>(
        &self,
        rows: u32,
        read: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let _admitted = self.admitted.try_acquire().map_err(|_| Refusal::Busy)?;
        let reading = self.begin(rows).await?;

        let page = spawn_blocking(move || {
            let page = read();
            // The permit is held until the read has ended, even if the client has disconnected.
            drop(reading);
            page
        });

        match page.await {
            Ok(Ok(page)) => Ok(page),
            Ok(Err(error)) => {
                tracing::warn!(%error, "a page of a listing could not be read");
                Err(Refusal::Storage)
            }
            Err(_) => Err(Refusal::Storage),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tokio::time::sleep_until;

    use super::*;

    const PAGE: Duration = Duration::from_millis(10);
    const LARGE_PAGE_ROWS: u32 = 1_000;

    /// Reads a page on the paused clock. Returns how long that took, with the time in the queue.
    async fn page(pages: Arc<Pages>) -> Duration {
        let asked = Instant::now();
        let _reading = pages.begin(LARGE_PAGE_ROWS).await;
        sleep_until(Instant::now() + PAGE).await;
        asked.elapsed()
    }

    /// Returns how long a new listing waits.
    async fn turn(pages: &Pages) -> Duration {
        let began = Instant::now();
        pages.wait_for_turn().await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn many_listings_wait_before_they_begin_and_not_for_their_pages() {
        let (pages, began) = (Pages::new(1), Instant::now());
        let listing = |pages: Arc<Pages>| async move {
            pages.wait_for_turn().await;
            page(pages).await
        };
        let listings: JoinSet<_> = (0..300).map(|_| listing(pages.clone())).collect();
        let slowest = listings.join_all().await.into_iter().max().unwrap();
        assert!(slowest <= 3 * PAGE, "{slowest:?}");
        assert_eq!(began.elapsed(), 300 * PAGE, "the reader is never idle");
    }

    #[tokio::test(start_paused = true)]
    async fn small_pages_wait_for_the_disk_together() {
        let (pages, began) = (Pages::new(1), Instant::now());
        let small_page = |pages: Arc<Pages>| async move {
            let _reading = pages.begin(50).await;
            sleep_until(Instant::now() + PAGE).await;
        };
        (0..16).map(|_| small_page(pages.clone())).collect::<JoinSet<_>>().join_all().await;
        assert_eq!(began.elapsed(), 2 * PAGE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_hangs_holds_up_listings_once() {
        let pages = Pages::new(1);
        let _hanging = pages.begin(LARGE_PAGE_ROWS).await;
        assert_eq!([turn(&pages).await, turn(&pages).await], [HUNG_DISK_AFTER, Duration::ZERO]);
    }

    #[tokio::test(start_paused = true)]
    async fn no_listing_waits_for_a_disk_while_it_is_far_behind() {
        let pages = Pages::new(1);
        let queue = |count| (0..count).map(|_| page(pages.clone())).collect::<JoinSet<_>>();
        let of_peers = queue(1_000);
        sleep_until(Instant::now() + PAGE).await;
        assert!(turn(&pages).await <= QUEUE_WAIT_MAX + HUNG_DISK_AFTER);
        assert_eq!(turn(&pages).await, Duration::ZERO);
        of_peers.join_all().await;
        let _few = queue(5);
        sleep_until(Instant::now() + PAGE).await;
        assert_eq!(turn(&pages).await, 4 * PAGE, "one of the five is read");
    }
}
