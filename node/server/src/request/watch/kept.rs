//! Buckets that keep their changes (docs/decisions/0092-changes-that-are-kept.md).
//!
//! Live events still come from the logs in memory. But the id follows a [`Reading`] of the members' disks, which also brings
//! whatever the logs have lost. A client that comes back gets a reading of its own.

mod coverage;
mod reading;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_storage::store::Store;
use rondo_storage::store::kept::{KeptPage, KeptQuestion};
use rondo_storage::versions::Object;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{self, error::SendError};
use tokio::time::{sleep, timeout};

use super::keys::Arrival;
use super::missed::CHANGES_MAX;
use super::{ChangeLog, FAILED_PAUSE, KeyStates, Missed, WatchEvent, WatchRefused, WatchedBucket, Watches};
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
/// How often in a row too few owners may answer before a client is sent away. A node's view of a move can lag.
const FAILURES_MAX: usize = 10;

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
    /// Reads kept changes from this node's disk. `None` if that fails or takes too long.
    pub(crate) async fn kept_page(&self, store: Arc<Store>, question: KeptQuestion) -> Option<KeptPage> {
        let read = async {
            let (promising, asked) = (store.clone(), question.clone());
            let promise = self.kept_pages.run(move || promising.kept().promise(&asked).ok()).await?;
            while !store.are_done(promise.earlier) {
                sleep(WRITES_PAUSE).await;
            }
            self.kept_pages.run(move || store.kept().page(&question, promise).ok()).await
        };
        timeout(PAGE_MAX, read).await.ok()?
    }
}

impl Watches {
    /// The period in which a bucket keeps its changes, if it does.
    fn period_of(&self, name: &str) -> Option<u64> {
        let bucket = self.buckets.get(name);
        bucket.keep_changes.map(|_| bucket.state.kept_since.unwrap_or_default().began_us)
    }

    /// Waits until the ids of a watched bucket are of the kind that its properties demand.
    pub(super) async fn until_kept_begins(&self, name: &str, watched: &WatchedBucket) -> Result<(), WatchRefused> {
        let mut progress = watched.progress.subscribe();
        let begun = async {
            while watched.period() != self.period_of(name) {
                // The sender lives as long as the bucket.
                let _ = progress.changed().await;
            }
        };
        timeout(BEGIN_MAX, begun).await.map_err(|_| WatchRefused::Unreachable)
    }

    /// Moves the id of a bucket while it is watched and keeps its changes.
    pub(super) async fn follow_kept(self: Arc<Self>, name: String, watched: Weak<WatchedBucket>) {
        let mut reading: Option<Reading> = None;
        while let Some(watched) = watched.upgrade() {
            let period = self.period_of(&name);
            if period != watched.period() {
                reading = period.map(|began_us| Reading::new(self.clone(), name.clone(), began_us));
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
                    watched.take_kept(changes, reading.progress());
                }
                None => sleep(INTERVAL).await,
            }
        }
    }

    /// Reads what a client has missed.
    pub(super) async fn read_kept(
        self: Arc<Self>,
        name: String,
        after: u64,
        parts: mpsc::Sender<Missed>,
    ) -> Result<(), SendError<Missed>> {
        let Some(began_us) = self.period_of(&name) else { return Ok(()) };
        let (mut reading, mut keys) = (Reading::new(self.clone(), name.clone(), began_us), KeyStates::new(CHANGES_MAX));
        let (mut has_begun, mut failures) = (false, 0);
        while failures < FAILURES_MAX && !parts.is_closed() {
            let id = if has_begun { reading.progress().id } else { after };
            let round = if has_begun { reading.next().await } else { reading.begin_after(after).await };
            (has_begun, failures) = if round.is_some() { (true, 0) } else { (has_begun, failures + 1) };
            match round {
                None => sleep(FAILED_PAUSE).await,
                Some(Round::Gap) => {
                    keys = KeyStates::new(CHANGES_MAX);
                    parts.send(Missed::Gap(reading.progress().id)).await?;
                }
                Some(Round::Changes { changes, has_more }) => {
                    let events = self.kept_events(&name, &mut keys, &changes, id, has_more);
                    parts.send(Missed::Events(events)).await?;
                    if !has_more {
                        return parts.send(Missed::End(reading.progress().id, keys)).await;
                    }
                }
            }
        }
        Ok(())
    }

    /// Turns the changes after `id` into events. One that several owners have gets one event.
    fn kept_events(
        &self,
        name: &str,
        keys: &mut KeyStates,
        changes: &reading::Changes,
        id: u64,
        has_more: bool,
    ) -> Vec<Arc<WatchEvent>> {
        let (sent_upto, judge) = (keys.id(id), self.judge(name));
        for (node, change) in changes {
            keys.add(*node, change, Arrival { at_us: change.stamp, id }, &judge);
        }
        // At the end all events are due. If reads do not show a write yet, further owners will get entries for it.
        let now = if has_more { changes.last().map_or(0, |(_, change)| change.stamp) } else { u64::MAX };
        let mut events = keys.events(now);
        // The key is read for its event, so its last one is enough.
        let last = BTreeMap::from_iter(events.iter().enumerate().map(|(at, (key, _))| (key.clone(), at)));
        let writes = events.drain(..).enumerate().filter(|(at, (key, _))| last[key] == *at);
        let writes = writes.map(|(_, (key, object))| WatchEvent::new(sent_upto, key, object));
        let expiries = changes.iter().filter_map(|(_, change)| keys.expiries.event(sent_upto, change));
        writes.chain(expiries).map(|event| Arc::new(WatchEvent { is_kept: true, ..event })).collect()
    }
}

impl WatchedBucket {
    fn period(&self) -> Option<u64> {
        self.state.lock().kept.map(|kept| kept.began_us)
    }

    /// Goes on with ids that say nothing of the earlier ones. For those that are watching, this is a gap.
    fn begin_anew(&self, kept: Option<Progress>) {
        let mut state = self.state.lock();
        (state.kept, state.keys) = (kept, KeyStates::new(super::CHANGES_MAX));
        state.advance();
        self.report(WatchEvent::new(state.id, String::new(), Object::default()));
        self.progress.send_replace(());
    }

    /// Reports the changes that the logs have not brought, and moves the id.
    fn take_kept(&self, changes: reading::Changes, progress: Progress) {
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
        writes.chain(expiries).for_each(|event| self.report(WatchEvent { is_kept: true, ..event }));
        state.kept = Some(progress);
        state.advance();
    }
}
