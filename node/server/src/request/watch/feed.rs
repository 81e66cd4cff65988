//! Watches of buckets that have a change feed (docs/internals/watches.md#the-change-feed).
//!
//! In such a bucket, a write is recorded twice: in each replica's *log* in memory, which is quick but can be lost, and
//! in its change feed on disk, under a *stamp* that is close to its wall clock. A watch uses both:
//!
//! 1. Ann writes a key. The logs report it at once, and watchers get an event.
//! 2. About a second later, a [`FeedReader`] finds the write on the disks. The logs have brought it, so there is no
//!    second event. If they had lost it, the event would be sent now.
//! 3. Only then does the *id*, the position from which a client can resume, move past the write.
//!
//! This file has both sides of step 2:
//!
//! - **As a replica**, the node serves pages of the feed on its own disk (`feed_page`).
//! - **For its watchers**, it reads the pages of all replicas (`follow_feed`). One such task runs for each *scope*: a
//!   whole bucket, or one partition of it. The scope's live watchers share a `WatchedBucket`, whose `report` sends an
//!   event to all of them. A client that resumes gets a reader of its own (`feed/catch_up.rs`).
//!
//! Rarely, a feed is turned off, turned on, or begins again. A *period* is one uninterrupted run of it, identified by
//! the time at which it began. Ids are valid only within their period, so at a change the watchers get a *gap* event,
//! which tells them that they may have missed writes.

mod catch_up;
mod coverage;
mod reading;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_storage::store::Store;
use rondo_storage::store::feed::{FeedPage, FeedRequest};
use rondo_storage::versions::Object;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::{
    CHANGES_MAX, ChangeLog, FAILED_PAUSE, KeyStates, WatchEvent, WatchRefused, WatchScope, WatchedBucket, Watches,
};
use reading::{Changes, FeedReader, FeedRound};

/// Pause between two reads of a watched bucket's feed. In this time, the logs report what the first read has found.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time limit until a watch has its first id. It outlasts a request to a member that does not respond.
const BEGIN_MAX: Duration = Duration::from_secs(5);
/// Time limit for a page on this node. The node that requests the page waits a little longer.
const PAGE_MAX: Duration = Duration::from_millis(2_500);
/// Pause while a page waits for the writes in flight.
const WRITES_PAUSE: Duration = Duration::from_millis(2);
/// Maximum number of threads that read the change feed.
const READERS_MAX: usize = 4;

/// How far the change feed of a watched bucket has been reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct FeedProgress {
    /// When the period began.
    began_us: u64,
    /// All changes up to this id have been read from the feed.
    pub(super) id: u64,
}

/// Permits to read the change feed from this node's disk.
pub(super) struct PageReaders(Arc<Semaphore>);

impl Default for PageReaders {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(READERS_MAX)))
    }
}

impl PageReaders {
    /// Calls `read` on another thread, which keeps its permit even if the caller gives up.
    async fn run<T: Send + 'static>(&self, read: impl FnOnce() -> Option<T> + Send + 'static) -> Option<T> {
        let permit = self.0.clone().acquire_owned().await.ok()?;
        let reading = spawn_blocking(move || {
            let result = read();
            drop(permit);
            result
        });
        reading.await.ok()?
    }
}

impl ChangeLog {
    /// Reads a page of the change feed from this node's disk, for the keys with a prefix. Returns `None` if that fails
    /// or takes too long.
    pub(crate) async fn feed_page(&self, store: Arc<Store>, request: FeedRequest, prefix: &str) -> Option<FeedPage> {
        let mut page = timeout(PAGE_MAX, self.read_feed_page(store, request)).await.ok()??;
        page.changes.retain(|change| change.key.starts_with(prefix));

        // A summary is the object without its values. It is a slice of a block that the engine has read, and is copied
        // so that it does not keep the whole block in memory.
        for change in &mut page.changes {
            change.summary = change.summary.to_vec().into();
        }
        Some(page)
    }

    /// Reads a page such that no entry can appear later among the stamps that it covers (S11).
    ///
    /// Otherwise a write could get stamp 90, and reach the disk only after a page has covered the stamps up to 100. The
    /// reader never goes back, and would miss it. So the store first *promises* to give new writes higher stamps, and
    /// the page is read only after the writes in flight have ended.
    async fn read_feed_page(&self, store: Arc<Store>, request: FeedRequest) -> Option<FeedPage> {
        let promise = {
            let store = store.clone();
            let request = request.clone();
            self.feed_pages.run(move || store.change_feed().promise(&request).ok()).await?
        };

        // `earlier` stands for the writes that were in flight when the promise was made.
        while !store.are_done(promise.earlier) {
            sleep(WRITES_PAUSE).await;
        }

        self.feed_pages.run(move || store.change_feed().page(&request, promise).ok()).await
    }
}

impl Watches {
    /// When the present period of the bucket's change feed began. `None` if there is no feed, or the scope ignores it.
    pub(super) fn period_of(&self, scope: &WatchScope) -> Option<u64> {
        let bucket = self.buckets.get(&scope.bucket);
        // A provisional watch does without the feed, because too few replicas were up to read it.
        if bucket.keep_changes.is_none() || scope.is_provisional {
            return None;
        }

        Some(bucket.state.feed_start.unwrap_or_default().began_us)
    }

    /// Waits until the ids of a watched bucket come from the current period of its feed, or from the logs if it has no
    /// feed.
    pub(super) async fn until_feed_begins(
        &self,
        scope: &WatchScope,
        watched: &WatchedBucket,
    ) -> Result<(), WatchRefused> {
        // `follow_feed` switches `watched` to the current period, and then signals this channel.
        let mut progress = watched.progress.subscribe();
        let begun = async {
            while watched.period() != self.period_of(scope) {
                // This cannot fail, because the sender lives as long as the bucket.
                let _ = progress.changed().await;
            }
        };

        timeout(BEGIN_MAX, begun).await.map_err(|_| WatchRefused::Unreachable)
    }

    /// Reads the change feed of a scope, reports the writes that the logs have lost, and advances the id. This runs for
    /// as long as the scope is watched, and idles while the bucket has no feed.
    pub(super) async fn follow_feed(self: Arc<Self>, scope: WatchScope, watched: Weak<WatchedBucket>) {
        let mut reader: Option<FeedReader> = None;

        while let Some(watched) = watched.upgrade() {
            // `period` is from the bucket's properties, and `watched.period()` is the one that the watchers are in.
            // They differ at the start, and if the feed has been turned on or off, or has begun again.
            let period = self.period_of(&scope);
            if period != watched.period() {
                reader = self.enter_period(&scope, &watched, period).await;
                continue;
            }

            // The bucket has no feed at present.
            let Some(reader) = &mut reader else {
                sleep(INTERVAL).await;
                continue;
            };

            match reader.next().await {
                // The feed may lack writes, and the reader has jumped to the present.
                Some(FeedRound::Gap) => watched.begin_anew(Some(reader.progress())),
                // The usual case. A round is one page from each member, and `has_more` says that more pages are ready.
                Some(FeedRound::Changes { changes, has_more }) => {
                    // The pause lets the logs report these changes first, so that only what they have lost is left.
                    if !has_more {
                        reader.retry_silent_members();
                        sleep(INTERVAL).await;
                    }
                    watched.add_feed_changes(changes, reader.progress());
                }
                // The round has failed, and is tried again.
                None => sleep(INTERVAL).await,
            }
        }
    }

    /// Switches a watched bucket to the ids of a period, or with `None` to those of the logs. Returns the reader for
    /// the period. If too few replicas respond, it pauses and leaves the bucket as it is, so the caller tries again.
    async fn enter_period(
        self: &Arc<Self>,
        scope: &WatchScope,
        watched: &WatchedBucket,
        period: Option<u64>,
    ) -> Option<FeedReader> {
        let Some(began_us) = period else {
            watched.begin_anew(None);
            return None;
        };

        let mut reader = FeedReader::new(self.clone(), scope.clone(), began_us);
        if reader.begin_now().await.is_none() {
            sleep(FAILED_PAUSE).await;
            return None;
        }

        watched.begin_anew(Some(reader.progress()));
        Some(reader)
    }
}

impl WatchedBucket {
    /// The period to which the present ids belong.
    fn period(&self) -> Option<u64> {
        self.state.lock().feed.map(|feed| feed.began_us)
    }

    /// Switches to ids that are unrelated to the earlier ones: those of `feed`, or with `None` those of the logs. It
    /// forgets which writes were reported, and sends the present watchers a gap event.
    fn begin_anew(&self, feed: Option<FeedProgress>) {
        let mut state = self.state.lock();
        state.feed = feed;
        // `keys` remembers the events of recently written keys. `advance` recomputes `state.id` from `state.feed`, or
        // without a feed from how far the logs have been read.
        state.keys = KeyStates::new(CHANGES_MAX);
        state.advance();

        self.report(WatchEvent::gap(state.id));
        self.progress.send_replace(());
    }

    /// Sends events for the feed's changes that were not in the logs, and advances the id.
    fn add_feed_changes(&self, changes: Changes, progress: FeedProgress) {
        let mut state = self.state.lock();
        // The events carry the old id, so that a client that resumes after some of them also gets the rest.
        let id = state.id;

        // First the writes, merged into one event for each key. A change with `expired_us` is an expiry, not a write.
        let mut unreported = BTreeMap::<&str, Object>::new();
        for (node, change) in &changes {
            if change.expired_us.is_none()
                && let Ok(object) = Object::decode(&change.object)
                // `is_report_redundant` is true if the logs have already brought this state.
                && !state.keys.is_report_redundant(*node, &change.key, &object)
            {
                unreported.entry(&change.key).or_default().merge(object);
            }
        }

        for (key, object) in unreported {
            // One disk's entry may be outdated, so `is_from_feed` makes each watcher read the key before it passes the
            // event on.
            self.report(WatchEvent { is_from_feed: true, ..WatchEvent::new(id, key.into(), object) });
        }
        // Then the expiries. Every replica has an entry for the same expiry, and `event` returns only the first.
        for (_, change) in &changes {
            if let Some(expiry) = state.keys.expiries.event(id, change) {
                self.report(WatchEvent { is_from_feed: true, ..expiry });
            }
        }

        state.feed = Some(progress);
        state.advance();
    }
}
