//! Drives anti-entropy: starts rounds with other nodes when they are due, and responds to the rounds of other nodes.
//!
//! In a *round* (or *exchange*), two nodes that share keys compare their Merkle trees and send each other what differs.
//! The crate `rondo_antientropy` has the state machines, and this module provides the I/O.
//!
//! This file has the shared state, and starts three kinds of round:
//!
//! | Kind | Started by | Purpose |
//! |---|---|---|
//! | scheduled | [`AntiEntropy::run`] | Routine repair. It may leave some differences to the next round. |
//! | complete | `run_complete_round` | Gets all that the peer has in some partitions, for reaping and backups. |
//! | refill | `refill_from` | A complete round for a node that may have lost rows. |
//!
//! Each passes its state machine to `run_round` in a submodule, which runs it to the end. Other submodules respond to
//! the rounds of peers.
//!
//! All threads of a node share one [`AntiEntropy`]. Its rounds run on the control thread, and their disk reads on
//! blocking threads.

mod answers;
mod backlogs;
mod large_repairs;
mod metrics;
mod omissions;
mod push;
mod regions;
mod registers;
mod rounds;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::schedule::{CatchUpMethod, PeerSyncStatus};
use rondo_antientropy::{
    AntiEntropyOptions, AntiEntropyRequest, Backlogs, PairState, Refill, RepairRound, RoundOutcome, Schedule,
};
use rondo_ring::{Epoch, Liveness, NodeId, PartitionId, ReplicationFactor, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{PartitionSyncStatus, Store};
use tokio::sync::Notify;

use crate::background::pace::BackgroundThrottle;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::control::PeerControl;
use crate::membership::Membership;
use crate::request::drive::Driver;
use crate::time::Clock;

pub(crate) use backlogs::BacklogReport;
use large_repairs::LargeRepairs;
use turns::JobLimits;

/// How often the members and their liveness are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest sleep of the scheduling loop.
const SLEEP_MIN: Duration = Duration::from_millis(1);
/// How often the latencies of client requests are passed to the [`BackgroundThrottle`].
const LATENCY_INTERVAL: Duration = Duration::from_secs(1);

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
    /// Decides when the next round with each peer is due.
    schedule: Mutex<Schedule>,
    /// Tracks which replicas are behind, that is, up but missing writes. The cluster status and drains use this.
    backlogs: Mutex<Backlogs>,
    /// Detects the peers with which much data is moving, so that other rounds do not send the same rows.
    large_repairs: LargeRepairs,
    /// The throttle of all background work on this node. It pauses between batches of rows, and for longer when client
    /// latencies rise.
    pub(crate) pace: Arc<BackgroundThrottle>,
    /// Wakes the scheduling loop when a round becomes due earlier than planned.
    schedule_changed: Notify,
    totals: ExchangeTotals,
    /// Limits the disk reads and rounds that this node runs at the same time for each peer.
    pub(super) job_limits: JobLimits,
    /// The number of rounds that are moving data.
    moving_rounds: AtomicUsize,
    /// What the last [`run_complete_round`](Self::run_complete_round) with each peer found.
    complete_rounds: Mutex<BTreeMap<NodeId, LastCompleteRound>>,
    /// The runtime of the control thread, which owns all connections for background work.
    pub(crate) control: tokio::runtime::Handle,
    /// Sends requests to the leaders of linearizable keys. A round must not simply copy a version of such a key,
    /// because a majority may never have accepted it. The key's leader decides instead.
    registers: OnceLock<Arc<Driver>>,
}

/// What a complete round leaves for the next one with the same peer.
struct LastCompleteRound {
    /// The hash of the topology's epoch and the buckets' N at that round. `pair_state` is valid only while it lasts.
    configuration: u64,
    /// Where the next round begins, and the differences that it can ignore because only one node stores those keys.
    pair_state: PairState,
}

/// Totals since the process started, for the exchanges that either side began. The sizes count only message bodies.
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
    /// Sync status with each node that shares keys with this one. Its times count from the start of the process.
    pub peers: Vec<(NodeId, PeerSyncStatus)>,
}

/// The components that an [`AntiEntropy`] needs.
pub(crate) struct AntiEntropyParts {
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
    /// Creates the driver, which is idle until [`run`](Self::run) is called. Call this on the control thread.
    pub(crate) fn new(parts: AntiEntropyParts) -> Arc<Self> {
        let AntiEntropyParts { options, node, store, peers, membership, buckets, clock, latencies } = parts;

        Arc::new(Self {
            schedule: Mutex::new(Schedule::new(node, options.clone())),
            backlogs: Mutex::new(Backlogs::new(node)),
            large_repairs: LargeRepairs::default(),
            pace: Arc::new(BackgroundThrottle::new(&options)),
            options,
            store,
            peers,
            membership,
            buckets,
            clock,
            latencies,
            schedule_changed: Notify::new(),
            totals: ExchangeTotals::default(),
            job_limits: JobLimits::default(),
            moving_rounds: AtomicUsize::new(0),
            complete_rounds: Mutex::default(),
            control: tokio::runtime::Handle::current(),
            registers: OnceLock::new(),
        })
    }

    /// Starts each round when it is due, for as long as the process lives. `worker` shows each round as a job in the
    /// admin API and the metrics.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
        let mut latencies_due_at = Duration::ZERO;

        loop {
            let now = self.clock.now();

            if now >= latencies_due_at {
                latencies_due_at = now + LATENCY_INTERVAL;
                let (bounds, counts) = (self.latencies)();
                self.pace.observe(&bounds, &counts);
            }

            if let Some(view) = self.membership.now().view.clone() {
                self.start_due_rounds(&view, now, &worker);
                // Tells `backlogs` which of the writes that this node has coordinated other replicas still lack.
                self.note_missed_writes(&view);
            }

            let next_round_at = self.schedule.lock().wake_at();
            let pause = match next_round_at {
                Some(at) => at.saturating_sub(now).clamp(SLEEP_MIN, CHECK_INTERVAL),
                None => CHECK_INTERVAL,
            };
            let _ = tokio::time::timeout(pause, self.schedule_changed.notified()).await;
        }
    }

    fn start_due_rounds(self: &Arc<Self>, view: &Arc<View>, now: Duration, worker: &Worker) {
        self.update_peers(view, now);

        let mut schedule = self.schedule.lock();
        // `pair_state` is what the last round with this peer has left for the next, such as where to begin.
        while let Some((peer, pair_state)) = schedule.next(now) {
            let anti_entropy = self.clone();
            let view = view.clone();

            rondo_host::spawn(worker.work(async move {
                // `pair` has the partitions that both nodes should hold, and this node's data.
                let options = anti_entropy.options.clone();
                let outcome =
                    anti_entropy.run_round(&view, peer, move |pair| RepairRound::new(pair, pair_state, &options)).await;
                anti_entropy.on_round_ended(peer, outcome);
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

    /// The largest replication factor of any bucket.
    pub(crate) fn n_max(&self) -> ReplicationFactor {
        self.buckets.n_max()
    }

    /// A number that changes whenever the N of any bucket does.
    pub(crate) fn replication_hash(&self) -> u64 {
        self.buckets.factors_hash()
    }

    /// Tells the schedule which nodes share keys with this one, which of them are alive, how many bytes of hints wait
    /// for each, and how far away they are.
    fn update_peers(&self, view: &Arc<View>, now: Duration) {
        let is_alive = |peer| view.liveness(peer) != Liveness::Down;
        let sharing = nodes_sharing_keys(view, self.buckets.n_max());
        let peers: Vec<_> = sharing.into_iter().map(|peer| (peer, is_alive(peer))).collect();

        // `backlogs` counts a repair as in progress until a round ends it. Rounds run only with peers that are alive,
        // so it must forget the repairs with all other nodes.
        self.backlogs.lock().keep_repairs_with(|peer| peers.contains(&(peer, true)));

        let configuration = self.configuration(view);
        let hints = BTreeMap::from_iter(self.store.hints().counts());

        let mut schedule = self.schedule.lock();
        schedule.set_peers(&peers, configuration, now);
        schedule.set_hints(|peer| hints.get(&peer).map_or(0, |hints| hints.bytes), now);
        schedule.set_distances(view.distances());
    }

    /// Tells the schedule that rows which this node has missed are arriving. `supply` says how: as hints or in a round.
    /// The schedule may then postpone other rounds that would fetch the same rows.
    pub(crate) fn on_rows(&self, supply: CatchUpMethod) {
        self.schedule.lock().on_rows(supply, self.clock.now());
    }

    /// A hash of the topology's epoch and the buckets' N, which together determine the keys that two nodes share.
    fn configuration(&self, view: &View) -> u64 {
        let mut hasher = DefaultHasher::new();
        (view.topology().epoch(), self.buckets.factors_hash()).hash(&mut hasher);
        hasher.finish()
    }

    /// Records the outcome of a scheduled round.
    fn on_round_ended(&self, peer: NodeId, outcome: RoundOutcome) {
        self.totals.exchanges.fetch_add(1, Ordering::Relaxed);

        if outcome.keys_differing > 0 {
            // `reached` only counts events for the simulator.
            reached("exchanges that found differences");
            if outcome.succeeded {
                for _ in 0..outcome.keys_differing {
                    reached("keys repaired by exchanges");
                }
            }

            let keys = outcome.keys_differing;
            // The leaves are those of the Merkle trees.
            let leaves = outcome.leaves;
            tracing::info!(%peer, keys, leaves, succeeded = outcome.succeeded, "keys differed and were exchanged");
        }

        if outcome.succeeded {
            // This ends the backlog with the peer, unless the round has left differences to the next one.
            self.backlogs.lock().on_round_succeeded(peer, !outcome.has_left_differences);
        }

        self.schedule.lock().on_round_ended(peer, outcome, self.clock.now());
        self.schedule_changed.notify_one();
    }

    /// What this node has to refill before its reads count again. `None` before this node serves requests.
    pub(crate) fn pending_refill(&self) -> Option<Refill> {
        let view = self.membership.now().view.clone()?;
        Some(Refill::new(&self.store, &view, self.buckets.n_max()))
    }

    /// Whether other members may have decided on a different topology than this node. That is rare: it can happen after
    /// voters were restored from old disks. A refill has to wait then, because afterwards this node would count in
    /// quorums again, and could complete a majority that competes with theirs (G26).
    pub(crate) fn may_have_forked(&self) -> bool {
        self.membership.now().may_have_forked
    }

    /// If the topology has changed since `followed_epoch`, tells a refill about the partitions that have moved and the
    /// members that were declared lost, and advances `followed_epoch`.
    pub(crate) fn follow_topology(&self, refill: &mut Refill, followed_epoch: &mut Epoch) {
        let published = self.membership.now();

        if let Some(view) = &published.view
            && view.topology().epoch() != *followed_epoch
        {
            *followed_epoch = view.topology().epoch();
            refill.follow(view, self.buckets.n_max());
        }
    }

    /// Fetches from `source` everything that this node lacks in the partitions. Returns how complete the source's own
    /// data is, or `None` if the round failed. Part of the data may have arrived even then.
    pub(crate) async fn refill_from(
        &self,
        source: NodeId,
        partitions: Vec<PartitionId>,
    ) -> Option<PartitionSyncStatus> {
        let view = self.membership.now().view.clone()?;
        // Rare: the partitions are moving, and the source is in another region. Until it has installed the topology
        // with that move, it can acknowledge writes that the refill would miss. In all other cases, this is true.
        if !self.source_has_installed_moves(&view, source, &partitions).await {
            return None;
        }

        let outcome = self.run_round(&view, source, move |pair| RepairRound::refill(pair, partitions)).await;
        self.totals.exchanges.fetch_add(1, Ordering::Relaxed);

        outcome.succeeded.then_some(outcome.sync_status)
    }

    /// Runs a *complete* round with another replica of these partitions. If it succeeds, this node has everything that
    /// the peer had in them. Reaping and backups rely on that. Returns `None` before this node serves requests.
    pub(crate) async fn run_complete_round(&self, peer: NodeId, partitions: Vec<PartitionId>) -> Option<RoundOutcome> {
        let view = self.view()?;
        let configuration = self.configuration(&view);

        // Takes what the last round with this peer has left, unless the topology or some N has changed since.
        let last_round = {
            let mut rounds = self.complete_rounds.lock();
            rounds.retain(|_, round| round.configuration == configuration);
            rounds.remove(&peer)
        };
        let pair_state = last_round.map(|round| round.pair_state).unwrap_or_default();

        let outcome =
            self.run_round(&view, peer, move |pair| RepairRound::complete(pair, pair_state, partitions)).await;

        let this_round = LastCompleteRound { configuration, pair_state: outcome.pair_state.clone() };
        self.complete_rounds.lock().insert(peer, this_round);
        self.totals.exchanges.fetch_add(1, Ordering::Relaxed);

        Some(outcome)
    }

    /// The peers with which a batch of rows has been in flight for a long time.
    pub(crate) fn slow_repairs(&self) -> Vec<NodeId> {
        self.large_repairs.slow_peers(self.clock.now())
    }

    /// Makes an exchange with every node that shares keys with this one due at once. Returns those nodes.
    pub fn begin_all(self: &Arc<Self>) -> Vec<NodeId> {
        let now = self.clock.now();

        // Right after the process has started, the schedule may not know the peers yet.
        if let Some(view) = self.membership.now().view.clone() {
            self.update_peers(&view, now);
        }

        let (all_peers, initiating_peers) = {
            let mut schedule = self.schedule.lock();
            let all_peers: Vec<NodeId> = schedule.sync_statuses().map(|(peer, _)| peer).collect();
            for &peer in &all_peers {
                schedule.expedite(peer, now);
            }
            (all_peers, schedule.initiating_peers())
        };
        self.schedule_changed.notify_one();

        // In each pair, only the node with the smaller id starts exchanges. `initiating_peers` are the live peers with
        // a smaller id than this node, so they have to be asked.
        for peer in initiating_peers {
            let anti_entropy = self.clone();
            rondo_host::spawn(async move { anti_entropy.ask(peer, &AntiEntropyRequest::StartExchange).await });
        }

        all_peers
    }

    /// The status that the API shows.
    pub fn status(&self) -> RepairStatus {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let is_moving_data = self.moving_rounds.load(Ordering::Relaxed) > 0;

        RepairStatus {
            // The untrusted partitions are those that await a refill.
            running: is_moving_data || !self.store.recovery().untrusted().is_empty(),
            exchanges: read(&self.totals.exchanges),
            keys_repaired: read(&self.totals.keys_repaired),
            bytes_sent: read(&self.totals.bytes_sent),
            bytes_received: read(&self.totals.bytes_received),
            peers: self.schedule.lock().sync_statuses().collect(),
        }
    }
}

/// The other nodes that may store some of the keys that this node stores.
fn nodes_sharing_keys(view: &View, n_max: ReplicationFactor) -> BTreeSet<NodeId> {
    let copies_everything = mutant("copies everything");
    let mut nodes = BTreeSet::new();

    for partition in view.partitions().all() {
        let holders = view.holders(partition, n_max);
        if holders.contains(&view.this()) || copies_everything {
            nodes.extend(holders);
        }
    }

    nodes.remove(&view.this());
    nodes
}
