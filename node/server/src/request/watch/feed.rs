//! Buckets that keep their changes (docs/decisions/0092-changes-that-are-kept.md).
//!
//! Live events still come from the logs in memory. But the id follows a [`Reading`] of the members' disks, which also brings
//! whatever the logs have lost. A client that comes back gets a reading of its own.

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

use super::{ChangeLog, FAILED_PAUSE, KeyStates, Scope, WatchEvent, WatchRefused, WatchedBucket, Watches};
use reading::{Reading, Round};

/// Pause between two readings of a watched bucket. In this time the logs report what the first one has found.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time limit until a watch has its first id. It outlasts a member that does not answer.
const BEGIN_MAX: Duration = Duration::from_secs(5);
/// Time limit for a page on this node. The one that asks waits a little longer.
const PAGE_MAX: Duration = Duration::from_millis(2_500);
/// Pause while a page waits for the writes in flight.
const WRITES_PAUSE: Duration = Duration::from_millis(2);
/// Maximum number of threads that read kept changes.
const READERS_MAX: usize = 4;

/// How far the kept changes of a watched bucket were reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// The period in which they are kept.
    began_us: u64,
    pub(super) id: u64,
}

/// Permits to read the disk.
pub(super) struct PageReaders(Arc<Semaphore>);

impl Default for PageReaders {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(READERS_MAX)))
    }
}

impl PageReaders {
    async fn run<T: Send + 'static>(&self, read: impl FnOnce() -> Option<T> + Send + 'static) -> Option<T> {
        let permit = self.0.clone().acquire_owned().await.ok()?;
        spawn_blocking(move || (read(), permit).0).await.ok()?
    }
}

impl ChangeLog {
    /// Reads the kept changes of the keys with a prefix from this node's disk. `None` if that fails or takes too long.
    pub(crate) async fn feed_page(&self, store: Arc<Store>, question: FeedRequest, prefix: &str) -> Option<FeedPage> {
        let read = async {
            let (promising, asked) = (store.clone(), question.clone());
            let promise = self.feed_pages.run(move || promising.change_feed().promise(&asked).ok()).await?;
            while !store.are_done(promise.earlier) {
                sleep(WRITES_PAUSE).await;
            }
            self.feed_pages.run(move || store.change_feed().page(&question, promise).ok()).await
        };
        let mut page = timeout(PAGE_MAX, read).await.ok()??;
        page.changes.retain(|change| change.key.starts_with(prefix));
        // A summary would keep its whole block of the engine in memory.
        page.changes.iter_mut().for_each(|change| change.summary = change.summary.to_vec().into());
        Some(page)
    }
}

impl Watches {
    /// The period in which a bucket keeps its changes, if it does and the scope goes by them.
    pub(super) fn period_of(&self, scope: &Scope) -> Option<u64> {
        let bucket = self.buckets.get(&scope.bucket);
        bucket
            .keep_changes
            .filter(|_| !scope.is_provisional)
            .map(|_| bucket.state.feed_start.unwrap_or_default().began_us)
    }

    /// Waits until the ids of a watched bucket are of the kind that its properties demand.
    pub(super) async fn until_feed_begins(&self, scope: &Scope, watched: &WatchedBucket) -> Result<(), WatchRefused> {
        let mut progress = watched.progress.subscribe();
        let begun = async {
            while watched.period() != self.period_of(scope) {
                // The sender lives as long as the bucket.
                let _ = progress.changed().await;
            }
        };
        timeout(BEGIN_MAX, begun).await.map_err(|_| WatchRefused::Unreachable)
    }

    /// Moves the id of a bucket while it is watched and keeps its changes.
    pub(super) async fn follow_feed(self: Arc<Self>, scope: Scope, watched: Weak<WatchedBucket>) {
        let mut reading: Option<Reading> = None;
        while let Some(watched) = watched.upgrade() {
            let period = self.period_of(&scope);
            if period != watched.period() {
                reading = period.map(|began_us| Reading::new(self.clone(), scope.clone(), began_us));
                if let Some(new) = &mut reading
                    && new.begin_now().await.is_none()
                {
                    reading = None;
                    sleep(FAILED_PAUSE).await;
                } else {
                    watched.begin_anew(reading.as_ref().map(Reading::progress));
                }
                continue;
            }
            let Some(reading) = &mut reading else {
                sleep(INTERVAL).await;
                continue;
            };
            match reading.next().await {
                Some(Round::Gap) => watched.begin_anew(Some(reading.progress())),
                Some(Round::Changes { changes, has_more }) => {
                    if !has_more {
                        reading.forgive();
                        sleep(INTERVAL).await;
                    }
                    watched.take_feed(changes, reading.progress());
                }
                None => sleep(INTERVAL).await,
            }
        }
    }
}

impl WatchedBucket {
    fn period(&self) -> Option<u64> {
        self.state.lock().feed.map(|feed| feed.began_us)
    }

    /// Goes on with ids that say nothing of the earlier ones. For those that are watching, this is a gap.
    fn begin_anew(&self, feed: Option<Progress>) {
        let mut state = self.state.lock();
        (state.feed, state.keys) = (feed, KeyStates::new(super::CHANGES_MAX));
        state.advance();
        self.report(WatchEvent::new(state.id, String::new(), Object::default()));
        self.progress.send_replace(());
    }

    /// Reports the changes that the logs have not brought, and moves the id.
    fn take_feed(&self, changes: reading::Changes, progress: Progress) {
        let (mut state, mut unknown) = (self.state.lock(), BTreeMap::<&str, Object>::new());
        for (node, change) in changes.iter().filter(|(_, change)| change.expired_us.is_none()) {
            match Object::decode(&change.object) {
                Ok(object) if !state.keys.knows(*node, &change.key, &object) => {
                    unknown.entry(&change.key).or_default().merge(object);
                }
                _ => {}
            }
        }
        let id = state.id;
        let writes = unknown.into_iter().map(|(key, object)| WatchEvent::new(id, key.into(), object));
        let expiries = changes.iter().filter_map(|(_, change)| state.keys.expiries.event(id, change));
        writes.chain(expiries).for_each(|event| self.report(WatchEvent { is_from_feed: true, ..event }));
        state.feed = Some(progress);
        state.advance();
    }
}
