//! Watching a bucket: every node can report every write of the whole cluster.
//!
//! Each node keeps a log of the last writes of watched buckets (`log`). A node with watchers asks all members for theirs, and
//! reports each write once reads show it (`keys`). It is enough that one replica of each write can be asked.
//!
//! The id of an event is a stamp up to which all logs were read before it. A client that comes back with it, to any node, gets
//! everything after that. It may get an event twice, but misses none without being told.
//!
//! If the bucket keeps its changes, the ids and what a client has missed come from the members' disks (`feed`).
//!
//! The watch of a group depends only on the replicas of its partition (`groups`).

mod backlog;
mod expiries;
mod feed;
mod groups;
mod keys;
mod log;
mod missed;
mod place;
mod question;
mod scope;
mod subscription;
mod witnesses;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_coordinator::{Bucket, Visibility};
use rondo_ring::{ClusterVersion, Epoch, Liveness, NodeId};
use rondo_storage::Key;
use rondo_storage::store::{Store, WallClock};
use rondo_storage::versions::Object;
use tokio::runtime::Handle;
use tokio::sync::broadcast;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::catalogue::buckets::Buckets;
use crate::control::PeerControl;
use crate::membership::Membership;
use crate::time::SystemClock;
pub use backlog::{CATCH_UP_BYTES, Sent};
pub use keys::KeyStates;
use keys::{Arrival, VisibilityCheck};
pub(crate) use log::ChangeLog;
use log::ChangePage;
use log::{KEPT, Question};
pub use missed::Missed;
pub use place::WatchPosition;
pub(crate) use question::{WatchMessage, WatchQuestion};
use scope::Scope;
pub use subscription::Subscription;
use witnesses::Witnesses;

/// Maximum number of events that wait for the slowest watcher. One that is further behind reads the logs instead.
const EVENTS_WAITING_MAX: usize = 4_096;
/// Maximum number of remembered changes of one bucket.
const CHANGES_MAX: usize = 50_000;
/// Pause between two questions to a node that has changes, so that one answer has many.
const PAUSE: Duration = Duration::from_millis(5);
/// Pause after a question without an answer.
const FAILED_PAUSE: Duration = Duration::from_millis(200);
/// How often new members and unused buckets are looked for.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The same while no bucket is watched here. Other nodes may still use the logs.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// A member that has not answered for this long is out of reach. It answers each second, even without changes.
const SILENT_MAX: Duration = Duration::from_secs(10);
/// How long a bucket is watched after its last watcher has gone.
const UNUSED_MAX: Duration = Duration::from_secs(30);
/// Maximum difference between the clocks of two nodes that have lost the same writes, in µs.
const SKEW_MAX_US: u64 = 1_000_000;

/// A change of a key, for the watchers of its bucket.
#[derive(Debug)]
pub struct WatchEvent {
    /// Everything up to this stamp was reported before.
    pub id: u64,
    /// The key. Empty if writes may be missing.
    pub key: String,
    /// What is left of all its versions, without their values.
    pub object: Object,
    /// For an expiry, its time in µs since 1970. `object` is then that of one replica, which may have missed writes.
    pub expired_us: Option<u64>,
    /// Whether the key must be read for the event, because `object` is from a disk's kept changes and may be outdated.
    pub is_from_feed: bool,
    /// The event as a client gets it, once the first watcher has written it.
    pub text: OnceLock<Bytes>,
}

/// The watched buckets of this node. They have their own thread: a busy bucket must not delay gossip.
pub struct Watches {
    log: Arc<ChangeLog>,
    store: Arc<Store>,
    peers: Arc<PeerControl>,
    membership: Membership,
    buckets: Arc<Buckets>,
    /// The runtime that talks to other nodes.
    control: Handle,
    own: Handle,
    watched: Mutex<BTreeMap<Scope, Arc<WatchedBucket>>>,
    /// Changes when a bucket is added.
    added: watch::Sender<()>,
    roster: Mutex<Roster>,
}

/// The members when this node last looked, and those that were members before.
#[derive(Default)]
struct Roster {
    members: Vec<NodeId>,
    /// When they went away, in µs since 1970. Their logs went with them.
    departed: BTreeMap<NodeId, u64>,
}

struct WatchedBucket {
    state: Mutex<WatchState>,
    events: broadcast::Sender<Arc<WatchEvent>>,
    /// Changes with each answer of a node.
    progress: watch::Sender<()>,
}

struct WatchState {
    /// How far the log of each member was read.
    positions: BTreeMap<NodeId, Position>,
    /// Everything up to this stamp was reported.
    id: u64,
    /// All logs were read up to this stamp. Events may still wait.
    read_upto: u64,
    began: Instant,
    keys: KeyStates,
    /// The end of the last time whose writes each member has lost.
    losses: BTreeMap<NodeId, u64>,
    used: Instant,
    witnesses: Witnesses,
    /// The topology and the properties from which they follow.
    basis: Option<(Epoch, Arc<Bucket>)>,
    /// How far the kept changes were read, if the bucket has some.
    feed: Option<feed::Progress>,
}

#[derive(Clone, Copy, Debug)]
struct Position {
    upto: u64,
    /// The beginning of the log. `None` until the node has answered.
    since: Option<u64>,
    answered: Instant,
}

/// Why a bucket cannot be watched at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchRefused {
    /// Too many others are watched.
    Full,
    /// More than half of the members do not note its writes, because this node does not reach them or they have too many logs.
    Unreachable,
}

impl Watches {
    /// Starts the thread.
    pub(crate) fn start(
        log: Arc<ChangeLog>,
        store: Arc<Store>,
        peers: Arc<PeerControl>,
        membership: Membership,
        buckets: Arc<Buckets>,
    ) -> std::io::Result<Arc<Self>> {
        let thread = rondo_host::Thread::new()?;
        let (control, own) = (Handle::current(), thread.handle());
        let (watched, added, roster) = (Mutex::default(), watch::Sender::new(()), Mutex::default());
        let this = Arc::new(Self {
            log,
            store: store.clone(),
            peers,
            membership,
            buckets,
            control,
            own,
            watched,
            added,
            roster,
        });
        this.own.spawn(rondo_host::task(expiries::note_expiries(this.log.clone(), store)));
        thread.run("watch", this.clone().run())?;
        Ok(this)
    }

    /// The log of this node.
    pub(crate) fn log(&self) -> &Arc<ChangeLog> {
        &self.log
    }

    /// Asks the members for their changes, for as long as the process lives.
    async fn run(self: Arc<Self>) {
        let mut feeds: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
        let mut added = self.added.subscribe();
        loop {
            self.log.forget_unused();
            let members = self.members();
            let is_idle = {
                let mut watched = self.watched.lock();
                watched.retain(|_, bucket| bucket.is_used());
                watched.values().for_each(|bucket| bucket.state.lock().set_members(&members));
                watched.is_empty()
            };
            feeds.retain(|node, feed| {
                let stays = !is_idle && members.contains(node);
                if !stays {
                    feed.abort();
                }
                stays
            });
            for node in members.iter().filter(|_| !is_idle) {
                feeds.entry(*node).or_insert_with(|| rondo_host::spawn(self.clone().follow(*node)).abort_handle());
            }
            // The sender lives as long as this.
            let _ =
                timeout(if is_idle && !members.is_empty() { IDLE_INTERVAL } else { CHECK_INTERVAL }, added.changed())
                    .await;
        }
    }

    /// Asks one node for its changes.
    async fn follow(self: Arc<Self>, node: NodeId) {
        let mut added = self.added.subscribe();
        for round in 0.. {
            added.mark_unchanged();
            let mut watched: Vec<_> =
                self.watched.lock().iter().map(|(scope, bucket)| (scope.clone(), bucket.clone())).collect();
            // An answer has a limit. Each bucket is the first one at times.
            let first = round % watched.len().max(1);
            watched.rotate_left(first);
            let positions: Vec<_> = watched.iter().map(|(_, bucket)| bucket.state.lock().position(node)).collect();
            let names = watched.iter().map(|(scope, _)| scope.to_string());
            let questions = names.zip(positions.iter().map(|position| position.upto)).collect();
            let waits = positions.iter().all(|position| position.since.is_some());
            let pages = tokio::select! {
                biased;
                pages = self.ask(node, questions, waits) => pages.unwrap_or_default(),
                _ = added.changed() => continue,
            };
            let is_complete = pages.iter().flatten().count() == watched.len();
            let has_changes = pages.iter().flatten().any(|page| !page.changes.is_empty());
            let changes_max = CHANGES_MAX.min(self.log.remembered_max() / watched.len().max(1));
            for ((scope, bucket), page) in watched.iter().zip(pages) {
                if let Some(page) = page {
                    self.follow_witnesses(scope, bucket);
                    bucket.take(node, page, changes_max, &self.evaluate(scope));
                }
            }
            match (is_complete, has_changes) {
                (false, _) => sleep(FAILED_PAUSE).await,
                (true, true) => sleep(PAUSE).await,
                (true, false) => {}
            }
        }
    }

    /// Asks a node, which can be this one. `None` if it does not answer.
    async fn ask(&self, node: NodeId, questions: Vec<Question>, waits: bool) -> Option<Vec<Option<ChangePage>>> {
        let view = self.membership.now().view.clone();
        let is_own = view.as_ref().is_some_and(|view| view.this() == node);
        let with_expiries = view.is_some_and(|view| view.cluster_version() >= ClusterVersion::SELECTIONS);
        match is_own {
            true if waits => Some(self.log.answer(&questions).await),
            true => Some(self.log.pages(&questions)),
            false => {
                let (peers, question) = (self.peers.clone(), WatchQuestion { questions, waits, with_expiries });
                let answer = self.control.spawn(rondo_host::task(async move {
                    question.decode_answer(&peers.send::<WatchMessage>(node, &question).await?)
                }));
                // An error means that the process is ending.
                answer.await.ok().flatten()
            }
        }
    }

    /// Returns the members, and notes which ones have gone since the last call.
    fn members(&self) -> Vec<NodeId> {
        let Roster { members, departed } = &mut *self.roster.lock();
        if let Some(view) = &self.membership.now().view {
            let before = std::mem::replace(members, view.topology().members().iter().map(|member| member.id).collect());
            let now = SystemClock.now_us();
            departed.extend(before.into_iter().map(|node| (node, now)));
            departed.retain(|node, at| *at + KEPT.as_micros() as u64 > now && !members.contains(node));
        }
        members.clone()
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.membership.now().view.as_ref().is_none_or(|view| view.liveness(node) == Liveness::Down)
    }

    /// Chooses the witnesses anew if the topology or the properties have changed.
    fn follow_witnesses(&self, scope: &Scope, watched: &WatchedBucket) {
        let (Some(view), bucket) = (self.membership.now().view.clone(), self.buckets.get(&scope.bucket)) else {
            return;
        };
        let (basis, mut state) = (Some((view.topology().epoch(), bucket.clone())), watched.state.lock());
        if state.basis != basis {
            // With another `conflict`, reads show other values without any write. Kept changes begin a new period for that.
            if state.feed.is_none() && state.basis.as_ref().is_some_and(|(_, old)| old.conflict != bucket.conflict) {
                watched.report(WatchEvent::new(state.id, String::new(), Object::default()));
            }
            (state.witnesses, state.basis) = (Witnesses::of(&view, scope, &bucket), basis);
        }
    }

    /// Judges the writes of a bucket by its present replicas and properties.
    fn evaluate(&self, scope: &Scope) -> impl Fn(&str, &[NodeId]) -> Visibility {
        let (view, name, mut bucket) =
            (self.membership.now().view.clone(), &scope.bucket, self.buckets.get(&scope.bucket));
        if scope.is_provisional {
            Arc::make_mut(&mut bucket).keep_changes = None;
        }
        move |key, holders| match (&view, Key::new(name, key)) {
            (Some(view), Ok(key)) => Visibility::of(view, &bucket, &key, holders),
            _ => Visibility::Partial,
        }
    }
}

impl WatchEvent {
    fn new(id: u64, key: String, object: Object) -> Self {
        Self { id, key, object, expired_us: None, is_from_feed: false, text: OnceLock::new() }
    }

    /// The same event with another id.
    #[must_use]
    pub fn with_id(&self, id: u64) -> Self {
        Self { id, key: self.key.clone(), object: self.object.clone(), text: OnceLock::new(), ..*self }
    }
}

impl WatchedBucket {
    fn new(members: &[NodeId]) -> Arc<Self> {
        let mut state = WatchState {
            positions: BTreeMap::new(),
            id: 0,
            read_upto: SystemClock.now_us(),
            began: Instant::now(),
            keys: KeyStates::new(CHANGES_MAX),
            losses: BTreeMap::new(),
            used: Instant::now(),
            witnesses: Witnesses::all(1),
            basis: None,
            feed: None,
        };
        state.set_members(members);
        state.advance();
        let (events, progress) = (broadcast::Sender::new(EVENTS_WAITING_MAX), watch::Sender::new(()));
        Arc::new(Self { state: Mutex::new(state), events, progress })
    }

    fn is_used(&self) -> bool {
        let mut state = self.state.lock();
        if self.events.receiver_count() > 0 {
            state.used = Instant::now();
        }
        state.used.elapsed() < UNUSED_MAX
    }

    /// Reports the changes of a node.
    fn take(&self, node: NodeId, page: ChangePage, changes_max: usize, evaluate: VisibilityCheck<'_>) {
        let mut state = self.state.lock();
        let position = state.position(node).upto;
        // Without a client, nothing was promised.
        if page.lacks_some_after(position) && self.events.receiver_count() > 0 {
            state.keys.note_gap(node);
            state.losses.insert(node, page.since.max(position));
            // Other nodes that have lost writes of the same time may have had the same ones.
            let lost =
                state.losses.iter().filter(|(it, upto)| state.witnesses.has(**it) && **upto + SKEW_MAX_US > position);
            if state.feed.is_none() && state.witnesses.has(node) && lost.count() >= state.witnesses.writes_min {
                self.report(WatchEvent::new(state.id, String::new(), Object::default()));
            }
        }
        state.keys.set_max(changes_max);
        let arrival = Arrival { at_us: state.began.elapsed().as_micros() as u64, id: state.read_upto };
        page.changes.iter().for_each(|change| state.keys.add(node, change, arrival, evaluate));
        for (key, object) in state.keys.events(arrival.at_us) {
            // A follower must not get what one lost disk could take back. The read for the event repairs the other replicas first.
            let is_from_feed = state.feed.is_some() && state.keys.is_early(&key);
            self.report(WatchEvent { is_from_feed, ..WatchEvent::new(state.id, key, object) });
        }
        let id = state.id;
        page.changes.iter().filter_map(|change| state.keys.expiries.event(id, change)).for_each(|it| self.report(it));
        // Only now: a client that has got some of these events must get the others too.
        state.positions.insert(node, Position { upto: page.upto, since: Some(page.since), answered: Instant::now() });
        state.advance();
        self.progress.send_replace(());
    }

    /// Without watchers, nothing is sent.
    fn report(&self, event: WatchEvent) {
        let _ = self.events.send(Arc::new(event));
    }
}

impl Position {
    /// What a node writes from now on is unread.
    fn unread() -> Self {
        Self { upto: SystemClock.now_us(), since: None, answered: Instant::now() }
    }

    fn is_in_reach(&self) -> bool {
        self.answered.elapsed() < SILENT_MAX
    }

    fn notes_writes(&self) -> bool {
        self.since.is_some() && self.is_in_reach()
    }
}

impl WatchState {
    /// Forgets nodes that are no members. What a new member has from now on is unread.
    fn set_members(&mut self, members: &[NodeId]) {
        self.positions.retain(|node, _| members.contains(node));
        self.losses.retain(|node, _| members.contains(node));
        let unread = Position::unread();
        for node in members {
            self.positions.entry(*node).or_insert(unread);
        }
    }

    fn position(&self, node: NodeId) -> Position {
        self.positions.get(&node).copied().unwrap_or_else(Position::unread)
    }

    /// The positions of the members that may own keys of the bucket. The others are only asked in case it moves to them.
    fn of_replicas(&self) -> impl Iterator<Item = (&NodeId, &Position)> + Clone {
        self.positions.iter().filter(|(node, _)| self.witnesses.may_own_keys(**node))
    }

    /// Whether all replicas note the writes of the bucket, except those that are down, and a client can go on from here.
    fn has_begun(&self, is_down: impl Fn(NodeId) -> bool) -> bool {
        let up = || self.of_replicas().filter(|(node, _)| !is_down(**node)).map(|(_, position)| position);
        let latest = up().filter_map(|position| position.since).max().unwrap_or_default();
        up().all(|position| position.since.is_some() && position.upto + log::BEGIN_US >= latest)
    }

    /// Lets the id pass the members that have never answered. Otherwise it would stay before the beginning of the others' logs,
    /// and going on from it would be a gap. Call it only without clients: their writes of that time are not read any more.
    fn pass_absent(&mut self) {
        let answered = self.of_replicas().filter(|(_, position)| position.notes_writes());
        let upto = answered.map(|(_, position)| position.upto).min().unwrap_or(0);
        let absent = self.positions.values_mut().filter(|position| position.since.is_none());
        absent.for_each(|position| position.upto = position.upto.max(upto));
        self.advance();
    }

    /// Whether this holds for enough witnesses.
    fn has_enough(&self, holds: impl Fn(&Position) -> bool) -> bool {
        let witnesses = || self.positions.iter().filter(|(node, _)| self.witnesses.has(**node));
        self.witnesses.are_enough(witnesses().filter(|(_, position)| holds(position)).count(), witnesses().count())
    }

    fn advance(&mut self) {
        self.read_upto = self.feed.map_or_else(|| self.lowest(), |feed| feed.id);
        self.id = self.keys.id(self.read_upto);
    }

    /// The stamp up to which all logs were read. A node that has not answered for a long time does not count, because the
    /// others have forgotten by then what it still has. But if such nodes may be the only ones with a write, the id stands
    /// still.
    fn lowest(&self) -> u64 {
        let replicas = self.of_replicas().map(|(_, position)| position);
        let read = replicas.clone().filter(|position| position.answered.elapsed() < KEPT);
        if replicas.count() - read.clone().count() >= self.witnesses.writes_min {
            return self.read_upto;
        }
        read.map(|position| position.upto).min().unwrap_or(self.read_upto)
    }
}

#[cfg(test)]
mod tests;
