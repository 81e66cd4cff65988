//! What one client gets of a watched bucket.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::{Instant, timeout};

use super::{Position, Scope, WatchEvent, WatchRefused, WatchedBucket, Watches};

/// Maximum number of watched buckets and partitions.
const SCOPES_MAX: usize = 1_000;
/// Time limit until all members note the writes of a bucket.
const BEGIN_MAX: Duration = Duration::from_secs(2);

/// The events of a bucket for one client.
pub struct Subscription {
    pub(super) scope: Scope,
    bucket: Arc<WatchedBucket>,
    events: broadcast::Receiver<Arc<WatchEvent>>,
    /// The subscription has every write that is not covered by this id.
    pub id: u64,
}

impl Watches {
    /// Begins to watch a bucket. All writes that begin after this are reported.
    pub async fn subscribe(self: &Arc<Self>, name: &str) -> Result<Subscription, WatchRefused> {
        self.subscribe_to(Scope::whole(name)).await
    }

    pub(super) async fn subscribe_to(self: &Arc<Self>, scope: Scope) -> Result<Subscription, WatchRefused> {
        let bucket = self.watched_in(&scope)?;
        self.follow_witnesses(&scope, &bucket);
        let mut progress = bucket.progress.subscribe();
        let begun = async {
            while !bucket.state.lock().has_begun(|node| self.is_down(node)) {
                // The sender lives as long as the bucket.
                let _ = progress.changed().await;
            }
        };
        // A member that does not answer is down, or will be soon.
        let _ = timeout(BEGIN_MAX, begun).await;
        self.until_feed_begins(&scope, &bucket).await?;
        let (events, id) = {
            let mut state = bucket.state.lock();
            if !state.has_enough(Position::notes_writes) {
                return Err(WatchRefused::Unreachable);
            }
            if bucket.events.receiver_count() == 0 {
                state.pass_absent();
            }
            (bucket.events.subscribe(), state.id)
        };
        Ok(Subscription { scope, bucket, events, id })
    }

    /// What all watchers of a scope share. The first one begins it.
    fn watched_in(self: &Arc<Self>, scope: &Scope) -> Result<Arc<WatchedBucket>, WatchRefused> {
        let mut watched = self.watched.lock();
        if !watched.contains_key(scope) {
            if watched.len() >= SCOPES_MAX {
                return Err(WatchRefused::Full);
            }
            watched.insert(scope.clone(), WatchedBucket::new(&self.members()));
            self.own.spawn(rondo_host::task(self.clone().follow_feed(scope.clone(), Arc::downgrade(&watched[scope]))));
            self.added.send_replace(());
        }
        let bucket = watched[scope].clone();
        bucket.state.lock().used = Instant::now();
        Ok(bucket)
    }
}

impl Subscription {
    /// The next event.
    pub async fn next(&mut self) -> Result<Arc<WatchEvent>, RecvError> {
        self.events.recv().await
    }

    /// The next event, if it is there already.
    pub fn try_next(&mut self) -> Result<Arc<WatchEvent>, TryRecvError> {
        self.events.try_recv()
    }

    /// Whether too many witnesses are out of reach. The client then learns more at another node.
    pub fn is_cut_off(&self) -> bool {
        !self.bucket.state.lock().has_enough(Position::is_in_reach)
    }

    /// Whether it does without the kept changes of its bucket. Its events then need not be on a majority of the replicas.
    pub fn is_provisional(&self) -> bool {
        self.scope.is_provisional
    }

    /// The id of the next event, if the bucket keeps its changes.
    pub fn feed_id(&self) -> Option<u64> {
        let state = self.bucket.state.lock();
        state.feed.map(|_| state.id)
    }

    /// The stamp up to which everything was received. `None` while events wait.
    pub fn received_upto(&self) -> Option<u64> {
        let id = self.bucket.state.lock().id;
        self.events.is_empty().then_some(id)
    }
}
