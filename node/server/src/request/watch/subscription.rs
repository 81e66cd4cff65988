//! Starts a client's watch, and gives it a stream of live events.
//!
//! Each member keeps its recent writes to watched buckets in a *log* in memory, under *stamps* (times in µs). This node
//! polls those logs. A member begins to log only when it is first polled, so a new watch has to wait for that:
//!
//! 1. A client asks n1 to watch a bucket. As it is the first, n1 creates a `WatchedBucket` and starts polling.
//! 2. n1, n2 and n3 respond that their logs begin at the stamps 100, 103 and 105. Earlier writes are in no log.
//! 3. Once all three logs have been read up to about 105, the client gets a [`Subscription`] with that *id*.
//!
//! An id is the position from which a client can resume: all writes up to it have been reported. It is a stamp or, if
//! the bucket has a change feed, a position in that feed.
//!
//! Later clients that watch the same *scope*, a whole bucket or one partition of it, share the `WatchedBucket`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::{Instant, timeout};

use super::{LogPosition, WatchEvent, WatchRefused, WatchScope, WatchedBucket, Watches};

/// Maximum number of watched buckets and partitions.
const SCOPES_MAX: usize = 1_000;
/// How long a new watch waits for the members to begin their logs.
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
        // Choose the *witnesses*: the members that may have writes of this scope.
        self.update_witnesses(&scope, &bucket);

        // Steps 2 and 3: `has_begun` is true once every replica that is not down is logging, and has been read up to
        // where the newest log begins. `progress` signals each response of a member.
        let mut progress = bucket.progress.subscribe();
        let begun = async {
            while !bucket.state.lock().has_begun(|node| self.is_down(node)) {
                // This cannot fail, because the sender lives as long as the bucket.
                let _ = progress.changed().await;
            }
        };

        // A timeout is no failure, because the check below decides whether enough members have responded.
        let _ = timeout(BEGIN_MAX, begun).await;
        // If the bucket has a change feed, wait until the ids come from that feed. Here a timeout refuses the watch.
        self.until_feed_begins(&scope, &bucket).await?;

        let mut state = bucket.state.lock();
        // Enough is half of the witnesses, or as many as a read needs.
        if !state.has_enough(LogPosition::is_logging) {
            return Err(WatchRefused::Unreachable);
        }
        // Rare: a member has never responded. It would keep the id below the beginning of the other logs, and a client
        // that resumed from there would be told of a gap. `pass_absent` treats that member's log as read up to where
        // the others are. This skips writes, so it is done only if no other client is watching.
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
            // This task advances the id whenever the bucket has a change feed.
            let follow_feed = self.clone().follow_feed(scope.clone(), Arc::downgrade(&bucket));
            watched.insert(scope.clone(), bucket);

            self.own_runtime.spawn(rondo_host::task(follow_feed));
            // Wakes the tasks that poll the members' logs, so that they include the new scope.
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

    /// Whether too few of the members that may have the scope's writes have responded in the last 10 s: fewer than
    /// half, and fewer than a read needs. The client should then try another node.
    pub fn is_cut_off(&self) -> bool {
        !self.bucket.state.lock().has_enough(LogPosition::is_in_reach)
    }

    /// Whether the bucket has a change feed that this subscription does not use, because too few replicas were up to
    /// read it. An event may then report a write that is not on a majority of the replicas.
    pub fn is_provisional(&self) -> bool {
        self.scope.is_provisional
    }

    /// The id that the scope has reached by now, if the ids come from a change feed. Unlike `self.id`, it advances.
    pub fn feed_id(&self) -> Option<u64> {
        let state = self.bucket.state.lock();
        if state.feed.is_some() { Some(state.id) } else { None }
    }

    /// The id up to which the client has received everything. `None` while events are queued for it.
    pub fn received_upto(&self) -> Option<u64> {
        let id = self.bucket.state.lock().id;
        if self.events.is_empty() { Some(id) } else { None }
    }
}
