//! Starts a client's watch, and gives it a stream of live events.
//!
//! All clients that watch the same scope, a bucket or one partition of it, share a `WatchedBucket`. The first of them
//! creates it, which makes the members begin to log the scope's writes. A [`Subscription`] is returned only once enough
//! members do so, because a write before that would be missed.
//!
//! Every entry of a member's log has a *stamp*, a time in µs. An *id* is the position from which a client can resume.
//! It is a stamp up to which the logs have been read, or a position in the bucket's change feed if there is one.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::{Instant, timeout};

use super::{LogPosition, WatchEvent, WatchRefused, WatchScope, WatchedBucket, Watches};

/// Maximum number of watched buckets and partitions.
const SCOPES_MAX: usize = 1_000;
/// Time limit until all members log the writes of a bucket.
const BEGIN_MAX: Duration = Duration::from_secs(2);

/// The events of a bucket for one client.
pub struct Subscription {
    pub(super) scope: WatchScope,
    bucket: Arc<WatchedBucket>,
    events: broadcast::Receiver<Arc<WatchEvent>>,
    /// The position at which the subscription begins. It delivers every write after this id.
    pub id: u64,
}

impl Watches {
    /// Begins to watch a bucket. All writes that begin after this are reported.
    pub async fn subscribe(self: &Arc<Self>, name: &str) -> Result<Subscription, WatchRefused> {
        self.subscribe_to(WatchScope::whole(name)).await
    }

    pub(super) async fn subscribe_to(self: &Arc<Self>, scope: WatchScope) -> Result<Subscription, WatchRefused> {
        let bucket = self.get_or_watch(&scope)?;
        // Choose the witnesses: the members whose logs the watch depends on.
        self.update_witnesses(&scope, &bucket);

        // Wait until all replicas that are not down are logging. `progress` signals each response of a member.
        let mut progress = bucket.progress.subscribe();
        let begun = async {
            while !bucket.state.lock().has_begun(|node| self.is_down(node)) {
                // This cannot fail, because the sender lives as long as the bucket.
                let _ = progress.changed().await;
            }
        };

        // A timeout is no failure. A member that does not respond is down, or will be soon.
        let _ = timeout(BEGIN_MAX, begun).await;
        // If the bucket has a change feed, wait until the ids come from that feed.
        self.until_feed_begins(&scope, &bucket).await?;

        let mut state = bucket.state.lock();
        if !state.has_enough(LogPosition::is_logging) {
            return Err(WatchRefused::Unreachable);
        }
        // Let the id pass the members that have never responded. Otherwise it would stay before the beginning of the
        // other logs, and resuming from it would be a gap. This skips writes, so it is done only without watchers.
        if !bucket.has_watchers() {
            state.pass_absent();
        }

        // Both are taken under the lock, so that no event falls between the id and the receiver.
        let events = bucket.events.subscribe();
        let id = state.id;
        drop(state);

        Ok(Subscription { scope, bucket, events, id })
    }

    /// Returns what all watchers of a scope share, and creates it for the first of them.
    fn get_or_watch(self: &Arc<Self>, scope: &WatchScope) -> Result<Arc<WatchedBucket>, WatchRefused> {
        let mut watched = self.watched.lock();
        if !watched.contains_key(scope) {
            if watched.len() >= SCOPES_MAX {
                return Err(WatchRefused::Full);
            }

            let bucket = WatchedBucket::new(&self.members());
            // This task advances the id whenever the bucket has a change feed. `added` wakes the tasks that poll the
            // logs.
            let follow_feed = self.clone().follow_feed(scope.clone(), Arc::downgrade(&bucket));
            watched.insert(scope.clone(), bucket);

            self.own_runtime.spawn(rondo_host::task(follow_feed));
            self.added.send_replace(());
        }

        let bucket = watched[scope].clone();
        bucket.state.lock().last_used = Instant::now();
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

    /// Whether too many of the members that the watch depends on are out of reach. The client should then try another
    /// node.
    pub fn is_cut_off(&self) -> bool {
        !self.bucket.state.lock().has_enough(LogPosition::is_in_reach)
    }

    /// Whether it does without its bucket's change feed. Its events then need not be on a majority of the replicas.
    pub fn is_provisional(&self) -> bool {
        self.scope.is_provisional
    }

    /// The id of the next event, if the bucket has a change feed.
    pub fn feed_id(&self) -> Option<u64> {
        let state = self.bucket.state.lock();
        if state.feed.is_some() { Some(state.id) } else { None }
    }

    /// The stamp up to which the client has received everything. `None` while events are queued for it.
    pub fn received_upto(&self) -> Option<u64> {
        let id = self.bucket.state.lock().id;
        if self.events.is_empty() { Some(id) } else { None }
    }
}
