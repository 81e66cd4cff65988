//! Streams every write of a bucket to the clients that watch it, whichever nodes stored the write.
//!
//! Each node keeps its recent writes to watched buckets in a *log* in memory, under *stamps* that are close to its wall
//! clock. A node with watchers polls the logs of all members, and merges their entries into one *event* for each write.
//! This file runs that polling. For example, with N=3 and R=2:
//!
//! 1. A client watches a bucket at n1. The logs of n1, n2 and n3 have all been read up to the stamp 100.
//! 2. The next page from n2 has a write of Ann's. A read could still miss it, so the event is held back.
//! 3. The next page from n3 has the write too. Every read now shows it, so the client gets the event. Its *id* is 100,
//!    the stamp up to which all writes had been reported.
//! 4. The client reconnects, to any node, with that id, and gets everything after 100 from the logs.
//!
//! So a client may get an event twice. It misses none without being told so by a *gap* event.
//!
//! A watch covers a *scope*: a whole bucket, or one partition of it. All watchers of a scope on this node share one
//! `WatchedBucket`, which holds back the events and advances the id. The scope's *witnesses* are the members that may
//! have its writes. Only their silence can cause a gap.
//!
//! If the bucket has a change feed, live events still come from the logs, but the ids and the missed events come from
//! the feed on the members' disks.

mod backlog;
mod bucket;
mod expiries;
mod feed;
mod groups;
mod keys;
mod log;
mod missed;
mod position;
mod request;
mod scope;
mod subscription;
mod witnesses;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_coordinator::Visibility;
use rondo_ring::{ClusterVersion, Liveness, NodeId};
use rondo_storage::Key;
use rondo_storage::store::{Store, WallClock};
use rondo_storage::versions::Object;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::catalogue::buckets::Buckets;
use crate::control::PeerControl;
use crate::membership::Membership;
use crate::time::SystemClock;
pub use backlog::{CATCH_UP_BYTES, SentEvents};
use bucket::{LogPosition, WatchedBucket};
pub use keys::KeyStates;
pub(crate) use log::ChangeLog;
use log::{ChangePage, KEPT, LogRequest};
pub use missed::MissedChanges;
pub use position::WatchPosition;
pub(crate) use request::{WatchMessage, WatchPageRequest};
use scope::WatchScope;
pub use subscription::Subscription;
use witnesses::Witnesses;

/// Maximum number of changes of one scope that are remembered. Each replica logs the same write, and this memory makes
/// one event of those reports.
const CHANGES_MAX: usize = 50_000;
/// Pause between two requests to a node that has changes, so that one response carries many.
const PAUSE: Duration = Duration::from_millis(5);
/// Pause after a request that got no response.
const FAILED_PAUSE: Duration = Duration::from_millis(200);
/// How often this node looks for new members and for buckets that are no longer watched.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while no bucket is watched here. Logs that other nodes have stopped polling must still be dropped.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// A change of a key, for the watchers of its bucket.
#[derive(Debug)]
pub struct WatchEvent {
    /// All writes up to this stamp were reported before this event.
    pub id: u64,
    /// The key. It is empty if the event is a gap, which means that writes may be missing.
    pub key: String,
    /// The merge of the key's versions, without their values.
    pub object: Object,
    /// For an expiry, its time in µs since 1970. `object` then comes from one replica, which may have missed writes.
    pub expired_us: Option<u64>,
    /// Whether the key must be read for the event, because `object` is from one disk's change feed and may be outdated.
    pub is_from_feed: bool,
    /// The event as a client gets it. The first watcher that sends the event encodes it for all.
    pub text: OnceLock<Bytes>,
}

/// The watched buckets of this node. They have their own thread, because a busy bucket must not delay gossip.
pub struct Watches {
    log: Arc<ChangeLog>,
    store: Arc<Store>,
    peers: Arc<PeerControl>,
    membership: Membership,
    buckets: Arc<Buckets>,
    /// The runtime that talks to other nodes.
    control_runtime: Handle,
    /// The runtime of the thread for watches.
    own_runtime: Handle,
    /// What all watchers of each scope share, including how far each member's log has been read.
    watched: Mutex<BTreeMap<WatchScope, Arc<WatchedBucket>>>,
    /// Signals that a scope has been added to `watched`.
    added: watch::Sender<()>,
    roster: Mutex<Roster>,
}

/// The members when this node last looked, and the nodes that were members recently.
#[derive(Default)]
struct Roster {
    members: Vec<NodeId>,
    /// When each former member left, in µs since 1970. Its logs went with it.
    departed: BTreeMap<NodeId, u64>,
}

/// Why a bucket cannot be watched at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchRefused {
    /// Too many other buckets are being watched.
    Full,
    /// More than half of the members are not logging its writes, because this node cannot reach them or because they
    /// have too many logs.
    Unreachable,
}

/// What a node does about a request for its logs if it has no changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfUnchanged {
    /// It waits a short time for a change, as in long polling.
    Wait,
    RespondAtOnce,
}

impl Watches {
    /// Starts the thread for watches. Call it on the runtime that talks to other nodes.
    pub(crate) fn start(
        log: Arc<ChangeLog>,
        store: Arc<Store>,
        peers: Arc<PeerControl>,
        membership: Membership,
        buckets: Arc<Buckets>,
    ) -> std::io::Result<Arc<Self>> {
        let thread = rondo_host::Thread::new()?;
        let this = Arc::new(Self {
            log,
            store: store.clone(),
            peers,
            membership,
            buckets,
            control_runtime: Handle::current(),
            own_runtime: thread.handle(),
            watched: Mutex::default(),
            added: watch::Sender::new(()),
            roster: Mutex::default(),
        });

        this.own_runtime.spawn(rondo_host::task(expiries::note_expiries(this.log.clone(), store)));
        thread.run("watch", this.clone().run())?;
        Ok(this)
    }

    /// The logs of this node.
    pub(crate) fn log(&self) -> &Arc<ChangeLog> {
        &self.log
    }

    /// Keeps one polling task for each member while any bucket is watched. It runs for as long as the process lives.
    async fn run(self: Arc<Self>) {
        let mut pollers: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
        let mut added = self.added.subscribe();

        loop {
            self.log.forget_unused();
            let members = self.members();

            let is_idle = {
                let mut watched = self.watched.lock();
                watched.retain(|_, bucket| bucket.is_used());
                for bucket in watched.values() {
                    bucket.state.lock().set_members(&members);
                }
                watched.is_empty()
            };

            let to_poll: &[NodeId] = if is_idle { &[] } else { &members };
            for (_, poller) in pollers.extract_if(.., |node, _| !to_poll.contains(node)) {
                poller.abort();
            }
            for &node in to_poll {
                pollers.entry(node).or_insert_with(|| rondo_host::spawn(self.clone().poll_member(node)).abort_handle());
            }

            // `changed` cannot fail, because the sender lives as long as `self`.
            let interval = if is_idle && !members.is_empty() { IDLE_INTERVAL } else { CHECK_INTERVAL };
            let _ = timeout(interval, added.changed()).await;
        }
    }

    /// Polls one member for the changes of all watched scopes, until the task is aborted.
    async fn poll_member(self: Arc<Self>, node: NodeId) {
        let mut added = self.added.subscribe();

        for round in 0.. {
            added.mark_unchanged();
            let mut watched: Vec<_> =
                self.watched.lock().iter().map(|(scope, bucket)| (scope.clone(), bucket.clone())).collect();

            // The size of a response is limited, so the scopes take turns to come first.
            let first = round % watched.len().max(1);
            watched.rotate_left(first);

            let mut requests = Vec::with_capacity(watched.len());
            let mut if_unchanged = IfUnchanged::Wait;
            for (scope, bucket) in &watched {
                // `upto` is the stamp up to which this member's log has been read. `since` is set by its first
                // response.
                let position = bucket.state.lock().position(node);
                requests.push(LogRequest { scope: scope.to_string(), after: position.upto });

                // A new watch is waiting for the member's first response, so the member must not delay it.
                if position.since.is_none() {
                    if_unchanged = IfUnchanged::RespondAtOnce;
                }
            }

            // If a scope is added meanwhile, the request is abandoned and made again with that scope.
            let pages = tokio::select! {
                biased;
                pages = self.request_pages(node, requests, if_unchanged) => pages.unwrap_or_default(),
                _ = added.changed() => continue,
            };

            // A page is missing if the member has not responded, or cannot keep a log for that scope.
            let is_complete = pages.iter().flatten().count() == watched.len();
            let has_changes = pages.iter().flatten().any(|page| !page.changes.is_empty());
            // The scopes share this node's memory for remembered changes equally.
            let changes_max = CHANGES_MAX.min(self.log.remembered_max() / watched.len().max(1));
            for ((scope, bucket), page) in watched.iter().zip(pages) {
                if let Some(page) = page {
                    self.update_witnesses(scope, bucket);
                    bucket.add_page(node, page, changes_max, &self.visibility_check(scope));
                }
            }

            if !is_complete {
                sleep(FAILED_PAUSE).await;
            } else if has_changes {
                sleep(PAUSE).await;
            }
        }
    }

    /// Requests the next *page* of entries from each of these logs of a node, which can be this one. Returns `None` if
    /// the node does not respond. Otherwise there is one element for each request, which is `None` if the node cannot
    /// keep that log.
    async fn request_pages(
        &self,
        node: NodeId,
        requests: Vec<LogRequest>,
        if_unchanged: IfUnchanged,
    ) -> Option<Vec<Option<ChangePage>>> {
        let view = self.membership.now().view.clone();
        let is_this_node = view.as_ref().is_some_and(|view| view.this() == node);
        // Logs report expired values from the cluster version `SELECTIONS` on, which came with release 0.2.0.
        let with_expiries = view.is_some_and(|view| view.cluster_version() >= ClusterVersion::SELECTIONS);

        if is_this_node {
            return Some(match if_unchanged {
                IfUnchanged::Wait => self.log.wait_for_pages(&requests).await,
                IfUnchanged::RespondAtOnce => self.log.pages(&requests),
            });
        }

        let peers = self.peers.clone();
        let message = WatchPageRequest { requests, waits: if_unchanged == IfUnchanged::Wait, with_expiries };
        let exchange = self.control_runtime.spawn(rondo_host::task(async move {
            let response = peers.send::<WatchMessage>(node, &message).await?;
            message.decode_answer(&response)
        }));

        // The task fails only if the process is ending.
        exchange.await.ok().flatten()
    }

    /// Returns the members, and notes which ones have left since the last call.
    fn members(&self) -> Vec<NodeId> {
        let Roster { members, departed } = &mut *self.roster.lock();

        if let Some(view) = &self.membership.now().view {
            let present = view.topology().members().iter().map(|member| member.id).collect();
            let previous = std::mem::replace(members, present);

            // All previous members are added, and the present ones are then removed again. So are those that left
            // longer ago than logs are kept.
            let now_us = SystemClock.now_us();
            departed.extend(previous.into_iter().map(|node| (node, now_us)));
            departed.retain(|node, left_us| *left_us + KEPT.as_micros() as u64 > now_us && !members.contains(node));
        }

        members.clone()
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.membership.now().view.as_ref().is_none_or(|view| view.liveness(node) == Liveness::Down)
    }

    /// Chooses the witnesses of a scope again if the topology or the bucket properties have changed.
    fn update_witnesses(&self, scope: &WatchScope, watched: &WatchedBucket) {
        let Some(view) = self.membership.now().view.clone() else { return };
        let bucket = self.buckets.get(&scope.bucket);
        // What the choice of witnesses depends on.
        let basis = Some((view.topology().epoch(), bucket.clone()));

        let mut state = watched.state.lock();
        if state.witnesses_basis == basis {
            return;
        }

        // If the `conflict` property has changed, reads show other values although nothing was written, so watchers are
        // told of a gap. A change feed reports this gap itself.
        let has_other_conflict = state.witnesses_basis.as_ref().is_some_and(|(_, old)| old.conflict != bucket.conflict);
        if has_other_conflict && state.feed.is_none() {
            watched.report(WatchEvent::gap(state.id));
        }

        state.witnesses = Witnesses::of(&view, scope, &bucket);
        state.witnesses_basis = basis;
    }

    /// Returns a function that tells whether reads show a write of a key, given the nodes that have the write. It goes
    /// by the bucket's present replicas and properties.
    fn visibility_check(&self, scope: &WatchScope) -> impl Fn(&str, &[NodeId]) -> Visibility {
        let view = self.membership.now().view.clone();
        let mut bucket = self.buckets.get(&scope.bucket);

        // A watch is *provisional* if the bucket has a change feed, but too few replicas were up to read it. Its writes
        // are judged as in a bucket without a feed. Only this function's copy of the properties is changed.
        if scope.is_provisional {
            Arc::make_mut(&mut bucket).keep_changes = None;
        }

        move |key, holders| match (&view, Key::new(&scope.bucket, key)) {
            (Some(view), Ok(key)) => Visibility::of(view, &bucket, &key, holders),
            _ => Visibility::Partial,
        }
    }
}

impl WatchEvent {
    fn new(id: u64, key: String, object: Object) -> Self {
        Self { id, key, object, expired_us: None, is_from_feed: false, text: OnceLock::new() }
    }

    /// The event which says that writes may be missing.
    fn gap(id: u64) -> Self {
        Self::new(id, String::new(), Object::default())
    }

    /// The same event with another id.
    #[must_use]
    pub fn with_id(&self, id: u64) -> Self {
        Self { id, key: self.key.clone(), object: self.object.clone(), text: OnceLock::new(), ..*self }
    }
}

#[cfg(test)]
mod tests;
