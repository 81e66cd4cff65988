//! Drives anti-entropy: the rounds with other nodes, and the answers to their questions. All threads of a node share
//! one [`AntiEntropy`]. Its rounds run on the control thread, and their disk reads on blocking threads.

mod answers;
mod backlogs;
mod large_repairs;
mod metrics;
mod omissions;
mod push;
mod regions;
mod registers;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_antientropy::round::{Action, Event};
use rondo_antientropy::schedule::{PeerSyncStatus as PairStanding, Supply};
use rondo_antientropy::{
    Answer, AntiEntropyOptions, Backlogs, Pair, PairState, Question, Refill, Round, RoundOutcome, Schedule,
};
use rondo_host::spawn_blocking;
use rondo_ring::{Epoch, Liveness, NodeId, PartitionId, ReplicationFactor, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{PartitionSyncStatus, Store};
use tokio::sync::Notify;

use crate::background::merge::{self, Sender};
use crate::background::pace::Pace;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::control::messages::RepairMessage;
use crate::control::{PeerControl, RawPayload};
use crate::membership::Membership;
use crate::request::drive::Driver;
use crate::time::Clock;

pub(crate) use backlogs::BacklogReport;
use large_repairs::LargeRepairs;

/// How often the members and their liveness are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Window in which the latency of client requests is observed.
const WINDOW: Duration = Duration::from_secs(1);

/// Reads the latency histogram of client requests: the upper bounds of its buckets, and their counts since the start.
/// The last bucket has no bound.
pub type ClientLatencies = Box<dyn Fn() -> (Vec<Duration>, Vec<u64>) + Send + Sync>;

/// Anti-entropy of this node.
pub struct AntiEntropy {
    options: AntiEntropyOptions,
    store: Arc<Store>,
    pub(super) peers: Arc<PeerControl>,
    membership: Membership,
    pub(super) buckets: Arc<Buckets>,
    clock: Clock,
    latencies: ClientLatencies,
    schedule: Mutex<Schedule>,
    backlogs: Mutex<Backlogs>,
    large_repairs: LargeRepairs,
    /// The pace of all background work on this node.
    pub(crate) pace: Arc<Pace>,
    /// Notified when an exchange becomes due earlier than planned.
    sooner: Notify,
    totals: ExchangeTotals,
    pub(super) turns: turns::Turns,
    /// Rounds that are moving data.
    moving: AtomicUsize,
    /// What the last complete round with each node found, and the configuration that it belongs to.
    complete_rounds: Mutex<BTreeMap<NodeId, (u64, PairState)>>,
    /// The runtime of background work. All connections for it belong to it.
    pub(crate) control: tokio::runtime::Handle,
    /// Carries out requests on registers.
    registers: OnceLock<Arc<Driver>>,
}

/// Totals since the start, of the exchanges that either side began. Bytes are those of messages, without HTTP heads.
#[derive(Debug, Default)]
struct ExchangeTotals {
    exchanges: AtomicU64,
    keys_repaired: AtomicU64,
    bytes_sent: AtomicU64,
    bytes_received: AtomicU64,
}

/// Progress of anti-entropy, and the sync status of this node.
#[derive(Clone, Debug, Default)]
pub struct RepairStatus {
    /// Whether data is being moved or has to be refilled.
    pub running: bool,
    /// Exchanges, begun by either side.
    pub exchanges: u64,
    /// Keys for which this node received something new.
    pub keys_repaired: u64,
    /// Bytes sent to other nodes.
    pub bytes_sent: u64,
    /// Bytes received from other nodes.
    pub bytes_received: u64,
    /// Sync status with each node that shares keys with this one. Times since the process started.
    pub peers: Vec<(NodeId, PairStanding)>,
}

/// The components that an [`AntiEntropy`] needs.
pub(crate) struct ExchangeParts {
    /// Options of anti-entropy.
    pub(crate) options: AntiEntropyOptions,
    /// Id of this node.
    pub(crate) node: NodeId,
    /// The local store.
    pub(crate) store: Arc<Store>,
    /// Connections to the other nodes.
    pub(crate) peers: Arc<PeerControl>,
    /// The cluster membership.
    pub(crate) membership: Membership,
    /// Bucket properties, for their N.
    pub(crate) buckets: Arc<Buckets>,
    /// The monotonic clock.
    pub(crate) clock: Clock,
    /// Latencies of client requests.
    pub(crate) latencies: ClientLatencies,
}

impl AntiEntropy {
    /// Creates an exchange that is idle until [`run`](Self::run) is called.
    pub(crate) fn new(parts: ExchangeParts) -> Arc<Self> {
        let ExchangeParts { options, node, store, peers, membership, buckets, clock, latencies } = parts;
        Arc::new(Self {
            schedule: Mutex::new(Schedule::new(node, options.clone())),
            backlogs: Mutex::new(Backlogs::new(node)),
            large_repairs: LargeRepairs::default(),
            pace: Arc::new(Pace::new(&options)),
            options,
            store,
            peers,
            membership,
            buckets,
            clock,
            latencies,
            sooner: Notify::new(),
            totals: ExchangeTotals::default(),
            turns: Default::default(),
            moving: AtomicUsize::new(0),
            complete_rounds: Mutex::default(),
            control: tokio::runtime::Handle::current(),
            registers: OnceLock::new(),
        })
    }

    /// Runs for as long as the process lives.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
        let mut window = Duration::ZERO;
        loop {
            let now = self.clock.now();
            if now >= window {
                window = now + WINDOW;
                let (bounds, counts) = (self.latencies)();
                self.pace.observe(&bounds, &counts);
            }
            if let Some(view) = self.membership.now().view.clone() {
                self.begin_due(&view, now, &worker);
                self.note_missed_writes(&view);
            }
            let due =
                self.schedule.lock().wake_at().map_or(CHECK_INTERVAL, |at| at.saturating_sub(now).min(CHECK_INTERVAL));
            let _ = tokio::time::timeout(due.max(Duration::from_millis(1)), self.sooner.notified()).await;
        }
    }

    fn begin_due(self: &Arc<Self>, view: &Arc<View>, now: Duration, worker: &Worker) {
        self.update_peers(view, now);
        let mut schedule = self.schedule.lock();
        while let Some((peer, memory)) = schedule.next(now) {
            let (exchange, view) = (self.clone(), view.clone());
            rondo_host::spawn(worker.work(async move {
                let options = exchange.options.clone();
                let outcome = exchange.round(&view, peer, move |pair| Round::new(pair, memory, &options)).await;
                exchange.on_round_ended(peer, outcome);
            }));
        }
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The view of the topology in force. `None` before this node serves requests.
    pub(crate) fn view(&self) -> Option<Arc<View>> {
        self.membership.now().view.clone()
    }

    /// The largest N of any bucket.
    pub(crate) fn n_max(&self) -> ReplicationFactor {
        self.buckets.n_max()
    }

    /// A number that changes with the N of any bucket.
    pub(crate) fn replication(&self) -> u64 {
        self.buckets.replication()
    }

    /// Updates which nodes share keys with this one, and which are alive.
    fn update_peers(&self, view: &Arc<View>, now: Duration) {
        let others = sharing(view, self.buckets.n_max()).into_iter();
        let peers: Vec<_> = others.map(|id| (id, view.liveness(id) != Liveness::Down)).collect();
        self.backlogs.lock().keep_repairs_with(|peer| peers.contains(&(peer, true)));
        let configuration = self.configuration(view);
        let hints = BTreeMap::from_iter(self.store.hints().counts());

        let mut schedule = self.schedule.lock();
        schedule.set_peers(&peers, configuration, now);
        schedule.set_hints(|peer| hints.get(&peer).map_or(0, |hints| hints.bytes), now);
        schedule.set_distances(view.distances());
    }

    /// See [`Schedule::on_rows`].
    pub(crate) fn on_rows(&self, supply: Supply) {
        self.schedule.lock().on_rows(supply, self.clock.now());
    }

    /// A fingerprint that changes when pairs may share other keys.
    fn configuration(&self, view: &View) -> u64 {
        let mut hasher = DefaultHasher::new();
        (view.topology().epoch(), self.buckets.replication()).hash(&mut hasher);
        hasher.finish()
    }

    fn on_round_ended(&self, peer: NodeId, outcome: RoundOutcome) {
        self.totals.exchanges.fetch_add(1, Ordering::Relaxed);
        if outcome.keys_differing > 0 {
            reached("exchanges that found differences");
            (0..outcome.keys_differing)
                .filter(|_| outcome.succeeded)
                .for_each(|_| reached("keys repaired by exchanges"));
            let (keys, leaves) = (outcome.keys_differing, outcome.leaves);
            tracing::info!(%peer, keys, leaves, succeeded = outcome.succeeded, "keys differed and were exchanged");
        }
        if outcome.succeeded {
            self.backlogs.lock().on_round_succeeded(peer, !outcome.has_left_differences);
        }
        self.schedule.lock().on_round_ended(peer, outcome, self.clock.now());
        self.sooner.notify_one();
    }

    /// What this node has to refill before its reads count again. `None` before this node serves requests.
    pub(crate) fn pending_refill(&self) -> Option<Refill> {
        let view = self.membership.now().view.clone()?;
        Some(Refill::new(&self.store, &view, self.buckets.n_max()))
    }

    /// Whether a refill has to wait. Under a forked topology, it would make this node part of a second majority (G26).
    pub(crate) fn may_have_forked(&self) -> bool {
        self.membership.now().may_have_forked
    }

    /// Lets a refill follow partitions that have changed hands, and members that were declared lost. `known`: the
    /// topology that it follows already.
    pub(crate) fn follow(&self, refill: &mut Refill, known: &mut Epoch) {
        let published = self.membership.now();
        if let Some(view) = published.view.as_ref().filter(|view| view.topology().epoch() != *known) {
            *known = view.topology().epoch();
            refill.follow(view, self.buckets.n_max());
        }
    }

    /// Fetches everything that this node lacks of the partitions from another node. Returns how complete that node's
    /// data is. `None` if it failed; part of the data may have arrived.
    pub(crate) async fn refill_from(
        &self,
        source: NodeId,
        partitions: Vec<PartitionId>,
    ) -> Option<PartitionSyncStatus> {
        let view = self.membership.now().view.clone()?;
        self.knows_moves(&view, source, &partitions).await.then_some(())?;
        let outcome = self.round(&view, source, move |pair| Round::refill(pair, partitions)).await;
        self.totals.exchanges.fetch_add(1, Ordering::Relaxed);
        outcome.succeeded.then_some(outcome.sync_status)
    }

    /// Completes a round with another replica of these partitions. `None` before this node serves requests.
    pub(crate) async fn round_about(&self, peer: NodeId, partitions: Vec<PartitionId>) -> Option<RoundOutcome> {
        let view = self.view()?;
        let configuration = self.configuration(&view);
        let known = {
            let mut rounds = self.complete_rounds.lock();
            rounds.retain(|_, (of, _)| *of == configuration);
            rounds.remove(&peer)
        };
        let pair_state = known.map(|(_, pair_state)| pair_state).unwrap_or_default();
        let outcome = self.round(&view, peer, move |pair| Round::complete(pair, pair_state, partitions)).await;
        self.complete_rounds.lock().insert(peer, (configuration, outcome.pair_state.clone()));
        self.totals.exchanges.fetch_add(1, Ordering::Relaxed);
        Some(outcome)
    }

    async fn round(
        &self,
        view: &Arc<View>,
        peer: NodeId,
        new: impl FnOnce(&Pair<'_>) -> Round + Send + 'static,
    ) -> RoundOutcome {
        let mut event = Event::Begin;
        let mut round = self.on_disk(view, peer, new).await;
        let (mut moving, mut peers_pause) = (None, Duration::ZERO);
        loop {
            if matches!(event, Event::Merged(_) | Event::Answered(Answer::Merged | Answer::Changed(_))) {
                self.backlogs.lock().on_rows_stored(peer, self.clock.now());
            }
            let action;
            let step = move |pair: &Pair<'_>| {
                let action = round.step(event, pair);
                (round, action)
            };
            (round, action) = self.on_disk(view, peer, step).await;
            if let Some(unrepaired) = round.unrepaired() {
                self.backlogs.lock().on_unrepaired(peer, unrepaired, self.clock.now());
            }
            if matches!(action, Action::Merge(_) | Action::Copy(_)) {
                self.on_rows(Supply::Round(peer));
            }
            event = match action {
                Action::Ask(question) => {
                    if question.is_bulk() {
                        moving.get_or_insert_with(|| MovingGuard::begin(&self.moving));
                        self.pace.before_page(peers_pause).await;
                    }
                    match self.ask(peer, &question).await {
                        Some((answer, pause)) => {
                            peers_pause = pause;
                            Event::Answered(answer)
                        }
                        None => Event::Failed,
                    }
                }
                Action::Wait(pause) => {
                    // A round that waits after it has begun to move rows is yielding to another one (A11), so its repair goes on.
                    let _under_way = moving.is_some().then(|| self.large_repairs.begin_page(peer, self.clock.now()));
                    tokio::time::sleep(pause).await;
                    Event::Waited
                }
                Action::Merge(rows) if self.has_given_up_any(view, &rows) => Event::Failed,
                Action::Merge(rows) => self.merge(rows, Sender::Any).await.map_or(Event::Failed, Event::Merged),
                Action::Copy(rows) => self.merge(rows, Sender::Source).await.map_or(Event::Failed, Event::Merged),
                Action::Finish(outcome) => return outcome,
            };
        }
    }

    /// Whether a move has taken one of these rows from this node since that view. It may have removed its copy already.
    fn has_given_up_any(&self, before: &View, rows: &[(Bytes, Bytes)]) -> bool {
        let mut keys = rows.iter().filter_map(|(row, _)| Key::from_row(row.clone()).ok());
        let later = self.view().filter(|view| view.topology().epoch() != before.topology().epoch());
        later.is_some_and(|view| keys.any(|key| !view.may_hold(key.bucket(), key.token())))
    }

    /// Runs work that reads the disk on a blocking thread.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        view: &Arc<View>,
        peer: NodeId,
        work: impl FnOnce(&Pair<'_>) -> T + Send + 'static,
    ) -> T {
        let (store, view, buckets) = (self.store.clone(), view.clone(), self.buckets.clone());
        let worked = spawn_blocking(move || {
            let n = |bucket: &str| buckets.get(bucket).first_n();
            let (n_max, replication) = (buckets.n_max(), buckets.replication());
            work(&Pair { store: &store, view: &view, peer, n: &n, n_max, replication })
        });
        worked.await.expect("invariant: the work does not panic and is not cancelled")
    }

    async fn merge(&self, rows: Vec<(Bytes, Bytes)>, sender: Sender) -> Option<u64> {
        let merged = merge::merge_rows(&self.store, rows, sender, Durability::Fsync).await?;
        let changed = merged.changed + merged.undecided.len() as u64;
        self.settle(merged.undecided).await?;
        self.count_repaired(changed);
        Some(changed)
    }

    /// Returns the answer, and how long the other node wants this one to pause before the next page.
    pub(crate) async fn ask(&self, peer: NodeId, question: &Question) -> Option<(Answer, Duration)> {
        self.note(question);
        let body = RawPayload::from(question.encode());
        self.totals.bytes_sent.fetch_add(body.len() as u64, Ordering::Relaxed);

        let carries_values = LargeRepairs::carries_values(question);
        let _under_way = carries_values.then(|| self.large_repairs.begin_page(peer, self.clock.now()));
        let limit = RepairMessage::time_limit_for(question);
        let answer = self.peers.send_within::<RepairMessage>(peer, &body, limit).await?;

        self.totals.bytes_received.fetch_add(answer.len() as u64, Ordering::Relaxed);
        if carries_values {
            self.large_repairs.note(peer, body.len() + answer.len(), self.clock.now());
        }
        let (pause_ms, answer) = answer.split_first_chunk::<2>()?;
        Some((Answer::decode(answer)?, Duration::from_millis(u16::from_le_bytes(*pause_ms).into())))
    }

    /// The nodes with which a page of a repair has been under way for long.
    pub(crate) fn slow_repairs(&self) -> Vec<NodeId> {
        self.large_repairs.slow_peers(self.clock.now())
    }

    fn note(&self, question: &Question) {
        if question.is_transfer() {
            self.pace.note_transfer();
        }
    }

    /// Begins an exchange with every node that shares keys with this one, or asks it to begin one. Returns these nodes.
    pub fn begin_all(self: &Arc<Self>) -> Vec<NodeId> {
        let now = self.clock.now();
        // Right after the start, the schedule may not have these nodes yet.
        if let Some(view) = self.membership.now().view.clone() {
            self.update_peers(&view, now);
        }
        let (all, others) = {
            let mut schedule = self.schedule.lock();
            let all: Vec<NodeId> = schedule.sync_statuses().map(|(id, _)| id).collect();
            all.iter().for_each(|&id| schedule.expedite(id, now));
            (all, schedule.initiating_peers())
        };
        self.sooner.notify_one();
        for peer in others {
            let exchange = self.clone();
            rondo_host::spawn(async move { exchange.ask(peer, &Question::StartExchange).await });
        }
        all
    }

    /// The status that the API shows.
    pub fn status(&self) -> RepairStatus {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RepairStatus {
            running: self.moving.load(Ordering::Relaxed) > 0 || !self.store.recovery().untrusted().is_empty(),
            exchanges: read(&self.totals.exchanges),
            keys_repaired: read(&self.totals.keys_repaired),
            bytes_sent: read(&self.totals.bytes_sent),
            bytes_received: read(&self.totals.bytes_received),
            peers: self.schedule.lock().sync_statuses().collect(),
        }
    }
}

/// The other nodes that may own some of the keys that this node owns.
fn sharing(view: &View, n_max: ReplicationFactor) -> BTreeSet<NodeId> {
    let holders = (0..view.partitions().get()).map(|partition| view.holders(PartitionId(partition), n_max));
    let shared = holders.filter(|holders| holders.contains(&view.this()) || mutant("copies everything")).flatten();
    shared.filter(|&node| node != view.this()).collect()
}

/// Counts a round as moving data until this is dropped.
struct MovingGuard<'a>(&'a AtomicUsize);

impl<'a> MovingGuard<'a> {
    fn begin(moving: &'a AtomicUsize) -> Self {
        moving.fetch_add(1, Ordering::Relaxed);
        Self(moving)
    }
}

impl Drop for MovingGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
