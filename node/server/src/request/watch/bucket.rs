//! What all watchers of one bucket on this node share: how far each member's log has been read, and the live events.
//!
//! Every member keeps its recent writes in a *log* in memory, under *stamps* that are close to its wall clock.
//! `watch.rs` polls the members, and passes each page of a log to [`WatchedBucket::add_page`]. That turns the page into
//! events, and advances the *id*: the stamp up to which everything has been reported, and from which a client can
//! resume.
//!
//! For example, with three replicas and R=2:
//!
//! 1. The logs have been read up to 100. The next page of n1 reaches 120, and has a write of Ann's.
//! 2. A read could still miss that write, so its event is held back, and the id cannot pass 100.
//! 3. The page of n2 reaches 130, and has the write too. Watchers get the event.
//! 4. The page of n3 reaches 110. That is the least of the three, so the id becomes 110.
//!
//! A held event is sent *early* if it has waited too long, although a read can still miss its write. It is then
//! repeated when further replicas report the write, so that a client which reads the key after each event ends up with
//! the last value.
//!
//! Three sets of nodes appear here, each a part of the one before:
//!
//! | set | nodes | role |
//! |---|---|---|
//! | members | all | They are polled, in case the bucket moves to them. |
//! | replicas | those that may have keys of the bucket | The id waits for their logs. |
//! | *witnesses* | the replicas, except any in other sites that the watch can do without | They decide about gaps. |
//!
//! Every acknowledged write is on at least `writes_min` witnesses, so the watch misses nothing as long as fewer than
//! that lose their logs. Otherwise watchers get a *gap* event.
//!
//! If the bucket has a change feed, the live events still come from the logs, but the id follows a reader of that feed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::Bucket;
use rondo_ring::{Epoch, NodeId};
use rondo_storage::store::WallClock;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

use super::feed::FeedProgress;
use super::keys::{Arrival, VisibilityCheck};
use super::log::{BEGIN_US, ChangePage, KEPT};
use super::{CHANGES_MAX, KeyStates, WatchEvent, Witnesses};
use crate::time::SystemClock;

/// Maximum number of events that wait for the slowest watcher. A watcher that is further behind reads the logs instead.
const EVENTS_WAITING_MAX: usize = 4_096;
/// A member that has not responded for this long is out of reach. It responds each second, even without changes.
const SILENT_MAX: Duration = Duration::from_secs(10);
/// How long a bucket is still watched after its last watcher has gone.
const UNUSED_MAX: Duration = Duration::from_secs(30);
/// Maximum difference between the clocks of two nodes that have lost the same writes, in µs.
const SKEW_MAX_US: u64 = 1_000_000;

/// A watched bucket, or one watched partition of a bucket.
pub(super) struct WatchedBucket {
    pub(super) state: Mutex<WatchState>,
    /// Each watcher has a receiver.
    pub(super) events: broadcast::Sender<Arc<WatchEvent>>,
    /// Signals each response of a member.
    pub(super) progress: watch::Sender<()>,
}

pub(super) struct WatchState {
    /// How far the log of each member has been read.
    positions: BTreeMap<NodeId, LogPosition>,
    /// Everything up to this stamp has been reported. With a change feed, this and `read_upto` are ids of that feed
    /// instead of stamps.
    pub(super) id: u64,
    /// The logs of all replicas have been read up to this stamp. It is ahead of `id` while an event is held back: if a
    /// write at 105 still waits, this may be 110 and `id` 100.
    read_upto: u64,
    /// When this state was created. The time for which an event has been held back is measured from here.
    began: Instant,
    /// The recent writes of each key. It merges the reports of several replicas into one event, which it holds back
    /// until enough of them have the write that reads show it.
    pub(super) keys: KeyStates,
    /// For each member that has lost a part of its log, the stamp at which the latest such part ends.
    losses: BTreeMap<NodeId, u64>,
    /// When the bucket last had a watcher.
    pub(super) last_used: Instant,
    pub(super) witnesses: Witnesses,
    /// The topology and the bucket properties from which the witnesses were chosen.
    pub(super) witnesses_basis: Option<(Epoch, Arc<Bucket>)>,
    /// How far the change feed has been read, if the bucket has one.
    pub(super) feed: Option<FeedProgress>,
}

/// How far the log of one member has been read.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogPosition {
    /// The log has been read up to this stamp.
    pub(super) upto: u64,
    /// The stamp at which the log begins. It is `None` until the member has responded.
    pub(super) since: Option<u64>,
    last_response: Instant,
}

impl WatchedBucket {
    pub(super) fn new(members: &[NodeId]) -> Arc<Self> {
        let mut state = WatchState {
            positions: BTreeMap::new(),
            id: 0,
            read_upto: SystemClock.now_us(),
            began: Instant::now(),
            keys: KeyStates::new(CHANGES_MAX),
            losses: BTreeMap::new(),
            last_used: Instant::now(),
            // Until the witnesses are chosen, all members count, and a write may be on only one of them.
            witnesses: Witnesses::all(1),
            witnesses_basis: None,
            feed: None,
        };
        state.set_members(members);
        state.advance();

        Arc::new(Self {
            state: Mutex::new(state),
            events: broadcast::Sender::new(EVENTS_WAITING_MAX),
            progress: watch::Sender::new(()),
        })
    }

    /// Whether the bucket has a watcher, or had one recently.
    pub(super) fn is_used(&self) -> bool {
        let mut state = self.state.lock();
        if self.has_watchers() {
            state.last_used = Instant::now();
        }
        state.last_used.elapsed() < UNUSED_MAX
    }

    pub(super) fn has_watchers(&self) -> bool {
        self.events.receiver_count() > 0
    }

    /// Reports the changes in a page of a member's log.
    ///
    /// At most `changes_max` changes are remembered. `visibility` tells whether enough replicas have reported a write
    /// that every read shows it.
    pub(super) fn add_page(&self, node: NodeId, page: ChangePage, changes_max: usize, visibility: VisibilityCheck<'_>) {
        let mut state = self.state.lock();

        // Rare: the log has lost changes that were not read yet, for example in a restart. That matters only if there
        // are watchers. This `read_upto` is the position in this one member's log, unlike `state.read_upto`.
        let read_upto = state.position(node).upto;
        if page.lacks_some_after(read_upto) && self.has_watchers() {
            // An event that was sent early is repeated when a further replica reports its write. This member's report
            // may be among the lost changes, so `note_gap` makes those repeats due now.
            state.keys.note_gap(node);
            // The lost part ends where the log now begins. `max` covers a member whose clock was set back.
            state.losses.insert(node, page.since.max(read_upto));
            if state.is_loss_a_gap(node, read_upto) {
                self.report(WatchEvent::gap(state.id));
            }
        }

        state.keys.set_max(changes_max);
        // `keys.add` takes in the writes, and `keys.events` below returns those whose events are due. `arrival.id` is
        // how far the logs were read before this page. While one of its writes is held back, the id cannot pass that,
        // so a client that resumes still gets the write.
        let arrival = Arrival { at_us: state.began.elapsed().as_micros() as u64, id: state.read_upto };
        for change in &page.changes {
            state.keys.add(node, change, arrival, visibility);
        }

        let id = state.id;
        for (key, object) in state.keys.events(arrival.at_us) {
            // The name `is_from_feed` misleads here: the flag makes the watcher read the key before it sends the event,
            // which repairs the other replicas. That is needed if the bucket has a change feed, and the event is
            // *early*, so that too few replicas have reported its write. A client of a feed must not get a write that
            // the loss of one disk could take back.
            let is_from_feed = state.feed.is_some() && state.keys.is_early(&key);
            self.report(WatchEvent { is_from_feed, ..WatchEvent::new(id, key, object) });
        }
        for change in &page.changes {
            // A change can also report that a value has expired, which gets an event of its own.
            if let Some(expiry) = state.keys.expiries.event(id, change) {
                self.report(expiry);
            }
        }

        // The id advances only now, because a client that resumes after some of these events must get the others too.
        let position = LogPosition { upto: page.upto, since: Some(page.since), last_response: Instant::now() };
        state.positions.insert(node, position);
        state.advance();
        self.progress.send_replace(());
    }

    /// Sends an event to the watchers, if there are any.
    pub(super) fn report(&self, event: WatchEvent) {
        let _ = self.events.send(Arc::new(event));
    }
}

impl LogPosition {
    /// The position for a member that has not responded yet. Whatever it writes from now on is unread.
    fn unread() -> Self {
        Self { upto: SystemClock.now_us(), since: None, last_response: Instant::now() }
    }

    pub(super) fn is_in_reach(&self) -> bool {
        self.last_response.elapsed() < SILENT_MAX
    }

    /// Whether the member is known to be logging the writes of the bucket.
    pub(super) fn is_logging(&self) -> bool {
        self.since.is_some() && self.is_in_reach()
    }
}

impl WatchState {
    /// Forgets the nodes that are no longer members, and adds the new members.
    pub(super) fn set_members(&mut self, members: &[NodeId]) {
        self.positions.retain(|node, _| members.contains(node));
        self.losses.retain(|node, _| members.contains(node));

        let unread = LogPosition::unread();
        for node in members {
            self.positions.entry(*node).or_insert(unread);
        }
    }

    pub(super) fn position(&self, node: NodeId) -> LogPosition {
        self.positions.get(&node).copied().unwrap_or_else(LogPosition::unread)
    }

    /// Whether watchers must be told that a member has lost the part of its log after this stamp.
    fn is_loss_a_gap(&self, node: NodeId, lost_after: u64) -> bool {
        // A change feed brings whatever the logs have lost.
        if self.feed.is_some() || !self.witnesses.has(node) {
            return false;
        }

        // Every acknowledged write is on at least `writes_min` *witnesses*, the members that the watch depends on. It
        // is missed only if all of those lose it. So count the witnesses, this one included, whose losses reach into
        // the same time. With a `writes_min` of 2, one lost log is no gap, but two that overlap are.
        let overlaps = |lost_upto: u64| lost_upto + SKEW_MAX_US > lost_after;
        let losers = self.losses.iter().filter(|&(&other, &upto)| self.witnesses.has(other) && overlaps(upto));
        losers.count() >= self.witnesses.writes_min
    }

    /// The positions of the replicas: the members that may have keys of the bucket, whether or not they are witnesses.
    fn replica_positions(&self) -> impl Iterator<Item = (&NodeId, &LogPosition)> + Clone {
        self.positions.iter().filter(|(node, _)| self.witnesses.may_own_keys(**node))
    }

    /// Whether a new watcher can start. All replicas that are not down must be logging the writes of the bucket, and
    /// have been read up to where the newest of their logs begins.
    ///
    /// A member begins its log when it is first polled. If one log begins at 105 while the id is still 100, resuming
    /// from that id would be a gap.
    pub(super) fn has_begun(&self, is_down: impl Fn(NodeId) -> bool) -> bool {
        let up = || self.replica_positions().filter(|(node, _)| !is_down(**node)).map(|(_, position)| position);
        let latest_beginning = up().filter_map(|position| position.since).max().unwrap_or_default();

        // A log that begins up to `BEGIN_US` (0.1 s) after a stamp counts as complete from that stamp on, because no
        // node restarts and loses its log so quickly.
        up().all(|position| position.since.is_some() && position.upto + BEGIN_US >= latest_beginning)
    }

    /// Lets the id pass the members that have never responded. Otherwise it would stay before the beginning of the
    /// other members' logs, and resuming from it would be a gap.
    ///
    /// Call it only while there are no watchers, because the writes that are passed over are never read.
    pub(super) fn pass_absent(&mut self) {
        let logging = self.replica_positions().filter(|(_, position)| position.is_logging());
        let upto = logging.map(|(_, position)| position.upto).min().unwrap_or(0);

        for position in self.positions.values_mut() {
            if position.since.is_none() {
                position.upto = position.upto.max(upto);
            }
        }
        self.advance();
    }

    /// Whether a condition holds for enough witnesses that the watch can go on: half of them, or as many as a read
    /// needs.
    pub(super) fn has_enough(&self, holds: impl Fn(&LogPosition) -> bool) -> bool {
        let witnesses = || self.positions.iter().filter(|(node, _)| self.witnesses.has(**node));
        let matching = witnesses().filter(|(_, position)| holds(position)).count();

        self.witnesses.are_enough(matching, witnesses().count())
    }

    /// Moves the id as far as everything has been read and reported.
    pub(super) fn advance(&mut self) {
        self.read_upto = match self.feed {
            Some(feed) => feed.id,
            None => self.logs_read_upto(),
        };
        // This is `read_upto`, or a stamp before the oldest write that is held back.
        self.id = self.keys.id(self.read_upto);
    }

    /// The stamp up to which all logs have been read.
    fn logs_read_upto(&self) -> u64 {
        // A replica stops holding the id back once it has been silent for as long as logs are kept (`KEPT`). Waiting
        // longer is useless, because a client could not resume from so old an id in the other replicas' logs.
        let replicas = self.replica_positions().map(|(_, position)| position);
        let responsive = replicas.clone().filter(|position| position.last_response.elapsed() < KEPT);

        // But if the silent replicas may be the only ones with a write, the id stands still.
        let silent = replicas.count() - responsive.clone().count();
        if silent >= self.witnesses.writes_min {
            return self.read_upto;
        }

        responsive.map(|position| position.upto).min().unwrap_or(self.read_upto)
    }
}
