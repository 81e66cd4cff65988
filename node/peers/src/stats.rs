//! Statistics of each peer, for the metrics and the failure detector. All workers share them.
//!
//! Connections record their batches of operations and their failures in the peer's [`PeerStats`], without waiting for a
//! lock. Most figures are kept for each *traffic class*: a kind of operation, such as reads or writes.
//! [`PeerStatsTable`] holds the statistics of all peers. A `Now` is a time on this process's monotonic clock.
//!
//! Routing and the health monitor read the resulting [`LivenessEvidence`], and avoid a peer that has an *overdue*
//! batch. A batch is overdue when it has been unanswered for longer than both of these limits:
//!
//! - The fixed `suspect_after` of its class, such as 300 ms for reads.
//! - A multiple of the other nodes' *pace*: the time that they currently take for one [`WorkKind`], which is to respond
//!   or to sync the disk. If all nodes are slow, a slow response is no reason to suspect this peer.
//!
//! Both limits grow by four times the peer's *distance*, which is the round trip time of a far peer and zero for a near
//! one. At a distance of 50 ms, in a cluster that is otherwise quick, a read is overdue after 300 + 4 * 50 = 500 ms.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use rondo_coordinator::{Now, ReplicaError};
use rondo_gossip::health::WorkKind;
use rondo_ring::NodeId;

use super::TrafficClass;
use super::options::PeerOptions;
use super::times::latency::Latency;
use super::times::latency_window::{Latencies, LatencyWindow};
use super::times::pace::{SharedPace, class_of};
use super::times::round_trips::RoundTrips;

/// A batch to a near peer is late after its traffic class's `suspect_after`. A far peer gets this many round trips on
/// top, because a new connection with TLS takes four.
pub(super) const OVERDUE_TRIPS: u32 = 4;

/// Current evidence on whether a peer is alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LivenessEvidence {
    /// When the peer last answered, on any connection.
    pub last_success: Option<Now>,
    /// When a connection, handshake or batch last failed.
    pub last_failure: Option<Now>,
    /// Age of the oldest unanswered batch.
    pub oldest_unanswered: Option<Duration>,
    /// Whether a batch has been unanswered for longer than its traffic class allows, and also for longer than the pace
    /// of the other nodes explains.
    pub overdue: bool,
    /// Whether a batch of reads is overdue. Reads wait for no sync, so a slow disk does not explain this.
    pub reads_overdue: bool,
}

impl LivenessEvidence {
    /// Whether requests should avoid the peer: a batch is overdue, or the peer has failed and not answered since.
    pub fn suspect(&self) -> bool {
        self.overdue || self.has_failed_last()
    }

    /// Whether the peer is suspect for a reason other than a slow disk.
    pub fn is_silent(&self) -> bool {
        self.reads_overdue || self.has_failed_last()
    }

    /// `None` is less than any time, so a peer that has failed and has never responded counts too.
    fn has_failed_last(&self) -> bool {
        self.last_failure > self.last_success
    }
}

/// Counters of one traffic class to one peer, since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClassCounters {
    /// Batches sent.
    pub batches: u64,
    /// Operations in them.
    pub ops: u64,
    /// Bytes of the batches' bodies.
    pub sent_bytes: u64,
    /// Bytes of the answers' bodies.
    pub received_bytes: u64,
    /// Operations that failed with `NotSent`: the peer cannot have begun them.
    pub not_sent: u64,
    /// Operations that failed with `Lost`: the peer may or may not have carried them out.
    pub lost: u64,
    /// Operations answered `TimedOut`.
    pub timed_out: u64,
    /// Connections opened.
    pub connects: u64,
    /// Connection attempts that failed.
    pub connect_failures: u64,
}

#[derive(Debug, Default)]
struct ClassStats {
    batches: AtomicU64,
    ops: AtomicU64,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    not_sent: AtomicU64,
    lost: AtomicU64,
    timed_out: AtomicU64,
    connects: AtomicU64,
    connect_failures: AtomicU64,
    /// When the oldest unanswered batch was sent; 0 if every batch was answered. See `InFlightBatch`.
    waiting_since: AtomicU64,
    /// The recent response times of batches, for their 95th percentile.
    latency: Latency,
    /// The response times of the operations in the last minutes.
    latency_window: LatencyWindow,
}

/// Statistics of one peer. Times in atomics, such as the `last_…` fields, are stored as *stamps*: microseconds since
/// `origin`, plus one, so that 0 means never.
#[derive(Debug)]
pub struct PeerStats {
    origin: Instant,
    last_success: AtomicU64,
    last_failure: AtomicU64,
    /// When the peer last opened a connection to this node. That shows that it is alive, but not that this node can
    /// reach it, so it is kept apart from `last_success`.
    last_inbound_handshake: AtomicU64,
    /// Whether the peer's last message reported that its disk is stuck.
    says_it_is_stuck: AtomicBool,
    classes: [ClassStats; TrafficClass::ALL.len()],
    /// The peer's pace for each [`WorkKind`].
    paces: [SharedPace; 2],
    /// How far away the peer is.
    pub round_trips: RoundTrips,
    /// The bytes that all workers have queued, for each traffic class.
    pub(super) queued_bytes: [AtomicU64; TrafficClass::ALL.len()],
}

impl PeerStats {
    fn new(origin: Instant) -> Self {
        Self {
            origin,
            last_success: AtomicU64::new(0),
            last_failure: AtomicU64::new(0),
            last_inbound_handshake: AtomicU64::new(0),
            says_it_is_stuck: AtomicBool::new(false),
            classes: std::array::from_fn(|_| ClassStats::default()),
            paces: Default::default(),
            round_trips: RoundTrips::default(),
            queued_bytes: Default::default(),
        }
    }

    /// The counters of a traffic class.
    pub fn counters(&self, class: TrafficClass) -> ClassCounters {
        let class = &self.classes[class as usize];
        ClassCounters {
            batches: class.batches.load(Relaxed),
            ops: class.ops.load(Relaxed),
            sent_bytes: class.sent_bytes.load(Relaxed),
            received_bytes: class.received_bytes.load(Relaxed),
            not_sent: class.not_sent.load(Relaxed),
            lost: class.lost.load(Relaxed),
            timed_out: class.timed_out.load(Relaxed),
            connects: class.connects.load(Relaxed),
            connect_failures: class.connect_failures.load(Relaxed),
        }
    }

    pub(super) fn distance(&self) -> Duration {
        self.round_trips.distance()
    }

    /// The current evidence on whether the peer is alive.
    ///
    /// `farthest` returns the greatest distance of all peers. `excused` returns how long a batch may take at the pace
    /// of the other nodes. Both look at all peers, so they are called only for a batch that is already late.
    pub(crate) fn evidence(
        &self,
        options: &PeerOptions,
        farthest: impl Fn() -> Duration,
        excused: impl Fn(TrafficClass) -> Duration,
    ) -> LivenessEvidence {
        let now = self.now();
        let mut evidence = LivenessEvidence {
            last_success: from_stamp(self.last_success.load(Relaxed)),
            last_failure: from_stamp(self.last_failure.load(Relaxed)),
            ..LivenessEvidence::default()
        };

        for class in TrafficClass::ALL {
            let Some(since) = self.waiting_since(class) else { continue };
            let age = now.saturating_sub(since);
            evidence.oldest_unanswered = evidence.oldest_unanswered.max(Some(age));

            // A forwarded write is one that the peer coordinates. Even a near peer may then have to wait for far
            // replicas.
            let distance = || if class.is_forward() { farthest() } else { self.distance() };
            // This is `age > limit + 4 * distance`, written so that `distance` is called only once `limit` has passed.
            let exceeds = |limit: Duration| age >= limit && age - limit > distance() * OVERDUE_TRIPS;
            let is_overdue = exceeds(options.class(class).suspect_after) && exceeds(excused(class));

            evidence.overdue |= is_overdue;
            evidence.reads_overdue |= is_overdue && class == TrafficClass::Read;
        }
        evidence
    }

    /// When the oldest unanswered batch of a class was sent.
    fn waiting_since(&self, class: TrafficClass) -> Option<Now> {
        from_stamp(self.classes[class as usize].waiting_since.load(Relaxed))
    }

    /// The part of `took` that the round trips to a far peer do not explain.
    fn beyond_distance(&self, took: Duration) -> Duration {
        took.saturating_sub(self.distance() * OVERDUE_TRIPS)
    }

    /// How long the oldest unanswered batch of a class has waited, less the allowance for the distance.
    pub(super) fn lateness(&self, class: TrafficClass) -> Option<Duration> {
        let since = self.waiting_since(class)?;
        let waited = self.now().saturating_sub(since);
        Some(self.beyond_distance(waited))
    }

    /// The time that the peer currently takes for this work, including the wait for a batch that is still unanswered.
    pub(super) fn pace(&self, work: WorkKind) -> Option<Duration> {
        // Batches of reads measure the time to respond, and batches of writes the time to sync.
        let class = class_of(work);
        let has_shown_life = self.waiting_since(class).is_some_and(|since| self.was_alive_since(since));
        let measured = self.paces[work as usize].at(self.now());
        let unanswered = self.lateness(class);

        // An unanswered batch counts only if the peer has shown that it is alive since the batch was sent. Otherwise,
        // if B and C were both cut off, the growing wait for B would count as a slow pace and excuse C, and the other
        // way round. Neither would become overdue.
        if has_shown_life { measured.max(unanswered) } else { measured }
    }

    /// The peer's pace for syncs, from answered batches only. Unlike `pace`, it ignores a batch that is still waiting.
    pub(super) fn answered_write_time(&self) -> Duration {
        self.paces[WorkKind::Sync as usize].at(self.now()).unwrap_or_default()
    }

    /// How slow writes have been throughout the last three periods of 200 ms. If the slowest batches of these periods
    /// took 80, 900 and 70 ms, it is 70 ms, so a single stall does not count. `None` if a period has no sample.
    pub(super) fn sustained_write_time(&self) -> Option<Duration> {
        self.paces[WorkKind::Sync as usize].sustained(self.now())
    }

    /// The time that the last batch of this work took.
    pub(super) fn latest_time(&self, work: WorkKind) -> Option<Duration> {
        self.paces[work as usize].latest()
    }

    /// Records the time from sending a batch to its response as a sample of the pace. Ignores classes other than reads
    /// and writes.
    pub(super) fn note_pace(&self, class: TrafficClass, took: Duration) {
        if let Some(work) = WorkKind::ALL.into_iter().find(|work| class_of(*work) == class) {
            self.paces[work as usize].note(self.beyond_distance(took), self.now());
        }
    }

    /// Whether the caller should send a probe, which is an operation sent only to measure the pace. If so, the probe
    /// counts as sent, and other callers get false.
    ///
    /// None is needed while another batch measures this work, or if it was measured or probed lately.
    pub(super) fn claim_probe(&self, work: WorkKind) -> bool {
        self.waiting_since(class_of(work)).is_none() && self.paces[work as usize].claim_probe(self.now())
    }

    /// 95th percentile of the answer times of read batches, queueing included. `None` with too few samples. Costs one
    /// load.
    pub(crate) fn read_p95(&self) -> Option<Duration> {
        self.p95(TrafficClass::Read)
    }

    pub(super) fn p95(&self, class: TrafficClass) -> Option<Duration> {
        self.classes[class as usize].latency.p95()
    }

    /// When the peer last answered, on any connection.
    pub(super) fn answered_at(&self) -> Now {
        from_stamp(self.last_success.load(Relaxed)).unwrap_or_default()
    }

    /// Whether the peer has answered on any connection, or connected to this node, after `since`.
    pub(super) fn was_alive_since(&self, since: Now) -> bool {
        let last = self.last_success.load(Relaxed).max(self.last_inbound_handshake.load(Relaxed));
        from_stamp(last) > Some(since)
    }

    pub(super) fn says_it_is_stuck(&self) -> bool {
        self.says_it_is_stuck.load(Relaxed)
    }

    /// Records that the peer has completed a handshake on a connection to this node.
    pub(super) fn on_greeting(&self) {
        self.last_inbound_handshake.store(stamp(self.now()), Relaxed);
    }

    /// Records that the peer has responded.
    pub(super) fn succeeded(&self) {
        self.last_success.store(stamp(self.now()), Relaxed);
    }

    /// Records that a connection, handshake or batch has failed.
    pub(super) fn failed(&self) {
        self.last_failure.store(stamp(self.now()), Relaxed);
    }

    pub(super) fn connected(&self, class: TrafficClass) {
        self.classes[class as usize].connects.fetch_add(1, Relaxed);
        self.succeeded();
    }

    pub(super) fn connect_failed(&self, class: TrafficClass) {
        self.classes[class as usize].connect_failures.fetch_add(1, Relaxed);
        self.failed();
    }

    pub(super) fn sent(&self, class: TrafficClass, ops: usize, bytes: usize) {
        let class = &self.classes[class as usize];
        class.batches.fetch_add(1, Relaxed);
        class.ops.fetch_add(ops as u64, Relaxed);
        class.sent_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Records the response to a batch. `took` is the time since the first of the operations was queued.
    pub(super) fn answered(&self, class: TrafficClass, ops: usize, bytes: usize, took: Duration) {
        let now = self.now();
        self.last_success.store(stamp(now), Relaxed);

        let class = &self.classes[class as usize];
        class.received_bytes.fetch_add(bytes as u64, Relaxed);
        class.latency.record(took);
        class.latency_window.record(now, took, ops as u32);
    }

    /// Times of a class's operations in the last minutes, queueing included. Unanswered operations do not count.
    pub fn latencies(&self, class: TrafficClass, now: Now) -> Latencies {
        Latencies::of([&self.classes[class as usize].latency_window], now)
    }

    pub(super) fn op_failed(&self, class: TrafficClass, error: ReplicaError) {
        let class = &self.classes[class as usize];
        let counter = match error {
            ReplicaError::NotSent => &class.not_sent,
            ReplicaError::Lost => &class.lost,
            ReplicaError::TimedOut => &class.timed_out,
        };
        counter.fetch_add(1, Relaxed);
    }

    /// The time now, on the clock that [`Self::latencies`] uses.
    pub fn now(&self) -> Now {
        tokio::time::Instant::from_std(self.origin).elapsed()
    }
}

fn stamp(at: Now) -> u64 {
    at.as_micros() as u64 + 1
}

fn from_stamp(stamp: u64) -> Option<Now> {
    stamp.checked_sub(1).map(Duration::from_micros)
}

/// Makes a batch count as unanswered in the peer's [`LivenessEvidence`], until this guard is dropped.
///
/// All batches of a class share one cell, `waiting_since`, which holds the start of the oldest one:
///
/// 1. Batch A is sent, and stores its start in the cell.
/// 2. Batch B is sent. The cell keeps A's start, which is older.
/// 3. A is answered, and clears the cell, although B is still waiting.
///
/// The connection of a waiting batch therefore calls [`Self::refresh`] periodically, which puts B's start into the
/// cell.
pub(super) struct InFlightBatch {
    peer: Arc<PeerStats>,
    class: TrafficClass,
    since: u64,
}

impl InFlightBatch {
    pub(super) fn new(peer: &Arc<PeerStats>, class: TrafficClass) -> Self {
        let waiting = Self { peer: Arc::clone(peer), class, since: stamp(peer.now()) };
        waiting.refresh();
        waiting
    }

    /// Stores this batch's start in the cell, unless the cell holds an older one.
    pub(super) fn refresh(&self) {
        let replace_if_oldest = |held: u64| if held == 0 || held > self.since { Some(self.since) } else { None };
        // An error means that the cell already holds an older batch.
        let _ = self.cell().try_update(Relaxed, Relaxed, replace_if_oldest);
    }

    fn cell(&self) -> &AtomicU64 {
        &self.peer.classes[self.class as usize].waiting_since
    }
}

impl Drop for InFlightBatch {
    fn drop(&mut self) {
        // An error means that the cell holds another batch's start, which must stay.
        let _ = self.cell().compare_exchange(self.since, 0, Relaxed, Relaxed);
    }
}

/// Statistics of the peers that were contacted.
#[derive(Debug)]
pub struct PeerStatsTable {
    origin: Instant,
    peers: ArcSwap<BTreeMap<NodeId, Arc<PeerStats>>>,
}

impl PeerStatsTable {
    pub(super) fn new(origin: Instant) -> Self {
        Self { origin, peers: ArcSwap::default() }
    }

    /// The statistics of a peer, if it was ever contacted.
    pub fn get(&self, node: NodeId) -> Option<Arc<PeerStats>> {
        self.peers.load().get(&node).cloned()
    }

    /// Like [`PeerStats::read_p95`]. Called for every replica of every read, so it avoids the shared reference count.
    pub(crate) fn read_p95(&self, node: NodeId) -> Option<Duration> {
        self.peers.load().get(&node)?.read_p95()
    }

    /// Records whether a peer reports its disk as stuck. This is called for every batch, so it writes to shared memory
    /// only if the flag has changed.
    pub(super) fn note_stuck(&self, node: NodeId, is_stuck: bool) {
        if let Some(peer) = self.peers.load().get(&node)
            && peer.says_it_is_stuck() != is_stuck
        {
            peer.says_it_is_stuck.store(is_stuck, Relaxed);
        }
    }

    /// The greatest distance of any peer.
    pub(super) fn farthest(&self) -> Duration {
        self.peers.load().values().map(|peer| peer.distance()).max().unwrap_or_default()
    }

    /// All peers, in order of node ids.
    pub fn all(&self) -> Arc<BTreeMap<NodeId, Arc<PeerStats>>> {
        self.peers.load_full()
    }

    pub(super) fn retain(&self, is_kept: impl Fn(NodeId) -> bool) {
        self.peers.rcu(|old| {
            let mut new = BTreeMap::clone(old);
            new.retain(|node, _| is_kept(*node));
            new
        });
    }

    /// Returns a peer's statistics, and creates them if necessary.
    pub(super) fn entry(&self, node: NodeId) -> Arc<PeerStats> {
        loop {
            if let Some(entry) = self.get(node) {
                return entry;
            }

            // Another thread may insert its own entry first. The next iteration returns whichever is in the map.
            let fresh = Arc::new(PeerStats::new(self.origin));
            self.peers.rcu(|old| {
                let mut new = BTreeMap::clone(old);
                new.entry(node).or_insert_with(|| Arc::clone(&fresh));
                new
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quick(_: TrafficClass) -> Duration {
        Duration::ZERO
    }

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_batch_is_a_pace_only_if_its_peer_is_there() {
        let (peer, late) =
            (Arc::new(PeerStats::new(tokio::time::Instant::now().into_std())), Duration::from_millis(200));
        let _batch = InFlightBatch::new(&peer, TrafficClass::Write);
        tokio::time::advance(late).await;
        assert_eq!(peer.pace(WorkKind::Sync), None);
        peer.succeeded();
        assert_eq!(WorkKind::ALL.map(|work| peer.pace(work)), [None, Some(late)]);
    }

    #[test]
    fn the_oldest_waiting_batch_is_what_shows() {
        let health = PeerStatsTable::new(Instant::now());
        let peer = health.entry(NodeId(1));
        let options = PeerOptions::default();
        assert_eq!(peer.evidence(&options, Duration::default, quick).oldest_unanswered, None);
        let first = InFlightBatch::new(&peer, TrafficClass::Read);
        let second = InFlightBatch { peer: Arc::clone(&peer), class: TrafficClass::Read, since: first.since + 1_000 };
        second.refresh();
        let held = || peer.classes[TrafficClass::Read as usize].waiting_since.load(Relaxed);
        assert_eq!(held(), first.since);
        let since = second.since;
        drop(first);
        assert_eq!(held(), 0);
        second.refresh();
        assert_eq!(held(), since);
        drop(second);
        assert_eq!(peer.evidence(&options, Duration::default, quick).oldest_unanswered, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_that_needs_a_far_node_is_overdue_later() {
        let ms = Duration::from_millis;
        for (class, distance, limit) in
            [(TrafficClass::Write, 0, 300), (TrafficClass::Write, 300, 1_500), (TrafficClass::Forward, 0, 2_200)]
        {
            let peer = Arc::new(PeerStats::new(tokio::time::Instant::now().into_std()));
            peer.round_trips.note(ms(distance));
            let _batch = InFlightBatch::new(&peer, class);
            for (time, is_overdue) in [(limit, false), (1, true)] {
                tokio::time::advance(ms(time)).await;
                assert_eq!(peer.evidence(&PeerOptions::default(), || ms(300), quick).overdue, is_overdue, "{class}");
                assert!(!peer.evidence(&PeerOptions::default(), || ms(300), |_| ms(3_000)).overdue, "all are slow");
            }
        }
    }

    #[test]
    fn a_failure_makes_suspect_until_the_next_success() {
        let options = PeerOptions::default();
        let origin = Instant::now().checked_sub(Duration::from_secs(9)).unwrap();
        let peer = PeerStats::new(origin);
        assert!(!peer.evidence(&options, Duration::default, quick).suspect());
        peer.connect_failed(TrafficClass::Write);
        assert!(peer.evidence(&options, Duration::default, quick).suspect());
        peer.answered(TrafficClass::Read, 1, 10, Duration::from_millis(1));
        assert!(!peer.evidence(&options, Duration::default, quick).suspect());
        peer.classes[TrafficClass::Write as usize].waiting_since.store(stamp(Duration::from_secs(8)), Relaxed);
        assert!(peer.evidence(&options, Duration::default, quick).overdue);
    }
}
