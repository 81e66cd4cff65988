//! What the buckets hold. Nothing is counted until a client asks: each node then counts the partitions that it leads,
//! and the node that was asked adds up. So a write costs nothing more.
//!
//! A node with grouped buckets also surveys them from time to time, to find the groups that are far too large. Only the
//! buckets with [`quotas`] are measured all the time.

mod count;
mod largest;
pub(crate) mod quotas;
mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::Now;
use rondo_host::spawn_blocking;
use rondo_ring::{KeyGroup, Liveness, NodeId, PartitionCount, PartitionId, PartitionSet, View};
use rondo_storage::store::Store;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::background::pace::Pace;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::control::messages::SLOW_REQUEST_LIMIT;
use crate::control::{ControlMessage, PeerControl, encode, framed};
use crate::membership::Membership;
use crate::time::Clock;

pub use count::BucketUsage;
use count::{BUCKETS_MAX, Count, CountLimits};
pub use quotas::{QuotaUse, Quotas};
pub(crate) use survey::GroupUsage;
use survey::{Survey, Surveyor};

/// A count is reused for this many times as long as it took. So counting takes at most a tenth of a core.
const REUSE_FACTOR: u32 = 10;
/// Shortest time for which a count is reused.
const REUSE_MIN: Duration = Duration::from_secs(1);
/// Time limit for the answer of a node. A count that takes longer goes on, for the next request.
const ANSWER_MAX: Duration = Duration::from_secs(4);
/// How much a survey of the groups may read.
const SURVEY_LIMITS: CountLimits = CountLimits { rows: 400_000, bytes: 256 << 20, time: Duration::from_secs(1) };
/// The pause after a survey is this many times as long as it took, and at least the minimum.
const SURVEY_PAUSE_FACTOR: u32 = 200;
const SURVEY_PAUSE_MIN: Duration = Duration::from_secs(10);

/// The control message that requests what the buckets hold in the receiver's partitions. A receiver that has no count
/// responds without a payload.
pub(crate) struct UsageMessage;

impl ControlMessage for UsageMessage {
    const TAG: u8 = 10;
    const TIME_LIMIT: Duration = SLOW_REQUEST_LIMIT;
    const CHECKS_RESPONSIVENESS: bool = true;
    type Request = ();
    type Response = NodeUsage;

    /// The stored bytes of the buckets follow the serialised struct, because releases before 0.5.0 do not know them.
    fn frame_response(usage: NodeUsage) -> Bytes {
        framed(Self::TAG, &usage.encode())
    }

    fn decode_response(payload: Bytes) -> Option<NodeUsage> {
        NodeUsage::decode(&payload)
    }
}

/// What the partitions hold that one node leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeUsage {
    /// The number of these partitions.
    partitions: u16,
    /// Time since the count began.
    age: Duration,
    /// All buckets on its disk, by name, with what they hold in these partitions.
    buckets: BTreeMap<String, BucketUsage>,
}

impl NodeUsage {
    /// The stored bytes follow the rest, where release 0.4.0 ignores them.
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(&(self, Vec::from_iter(self.buckets.values().map(|usage| usage.stored))))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut all, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let stored: Vec<u64> = postcard::from_bytes(rest).unwrap_or_default();
        all.buckets.values_mut().zip(stored).for_each(|(usage, stored)| usage.stored = stored);
        Some(all)
    }
}

/// What the buckets of the cluster hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterUsage {
    /// The buckets that hold data or have properties, by name. At most 10,000.
    pub buckets: BTreeMap<String, BucketUsage>,
    /// Time since the oldest count began.
    pub age: Duration,
    /// True if the counts of some partitions are missing, and were estimated from the others, or if buckets are
    /// missing.
    pub is_incomplete: bool,
}

/// Counts the partitions that this node leads. Each node has one counter.
pub struct UsageCounter {
    store: Arc<Store>,
    properties: Arc<Buckets>,
    membership: Membership,
    peers: Arc<PeerControl>,
    clock: Clock,
    /// Locked during a count, so that there is one at a time.
    last: Arc<Mutex<LastCount>>,
    last_survey: parking_lot::Mutex<LastSurvey>,
    largest: parking_lot::Mutex<largest::Largest>,
    quotas: Quotas,
}

#[derive(Debug, Default)]
struct LastSurvey {
    large_groups: Vec<GroupUsage>,
    next_at: Now,
}

/// The last count of this node.
#[derive(Debug)]
struct LastCount {
    /// `None` if it failed.
    usage: Option<NodeUsage>,
    began: Now,
    reused_until: Now,
    /// The partition with which the next count begins.
    next: PartitionId,
}

impl UsageCounter {
    /// Creates a counter that is idle until [`usage`](Self::usage) is called.
    pub(crate) fn new(
        store: Arc<Store>,
        properties: Arc<Buckets>,
        membership: Membership,
        peers: Arc<PeerControl>,
        clock: Clock,
    ) -> Arc<Self> {
        let (began, reused_until) = (Duration::ZERO, Duration::ZERO);
        let last = LastCount { usage: None, began, reused_until, next: PartitionId(0) };
        let (last, last_survey) = (Arc::new(Mutex::new(last)), Default::default());
        let (largest, quotas) = (Default::default(), Quotas::new(store.clone(), properties.clone()));
        Arc::new(Self { store, properties, membership, peers, clock, last, last_survey, largest, quotas })
    }

    /// The sizes of the buckets with a quota.
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// Keeps these sizes up to date, for as long as the process lives.
    pub(crate) async fn run_quotas(self: Arc<Self>, pace: Arc<Pace>, worker: Worker) {
        let Self { quotas, membership, peers, clock, .. } = &*self;
        tokio::join!(biased; quotas.count(&pace, &worker), quotas.collect(membership, peers, *clock));
    }

    /// The groups in this node's partitions that were far larger than their share in the last survey.
    pub(crate) fn large_groups(&self) -> Vec<GroupUsage> {
        self.last_survey.lock().large_groups.clone()
    }

    /// Begins a survey in the background if one is due. Its limit is one of real time, so a simulation has none.
    pub(crate) fn survey_if_due(self: &Arc<Self>) {
        let (mut last, counter) = (self.last_survey.lock(), self.clone());
        if self.clock.now() >= last.next_at && !rondo_simulation::is_running() {
            last.next_at = Now::MAX;
            drop(spawn_blocking(move || drop(counter.survey())));
        }
    }

    /// `None` if this disk has no grouped bucket, or nothing could be read. Waits for the disk.
    fn survey(&self) -> Option<Survey> {
        let began = self.clock.now();
        let names = self.store.buckets().names(None, BUCKETS_MAX).unwrap_or_default();
        let has_groups = names.iter().any(|name| KeyGroup::applies_to(name));
        let surveyor =
            Surveyor { store: &self.store, properties: &self.properties, now_us: self.store.clock().now_us() };
        let survey = self.led().filter(|_| has_groups).and_then(|partitions| surveyor.run(&partitions, SURVEY_LIMITS));
        let (now, large_groups) = (self.clock.now(), survey.iter().flat_map(Survey::large_groups).collect());
        let next_at = now + ((now - began) * SURVEY_PAUSE_FACTOR).max(SURVEY_PAUSE_MIN);
        *self.last_survey.lock() = LastSurvey { large_groups, next_at };
        survey
    }

    fn led(&self) -> Option<PartitionSet> {
        let view = self.membership.now().view.clone()?;
        Some(led(&view, &self.store.recovery().untrusted()))
    }

    /// Returns what this node's partitions hold. `None` if the count fails or takes too long.
    pub(crate) async fn usage(self: &Arc<Self>) -> Option<NodeUsage> {
        timeout(ANSWER_MAX, self.newest()).await.ok()?
    }

    async fn newest(self: &Arc<Self>) -> Option<NodeUsage> {
        let mut last = self.last.clone().lock_owned().await;
        if self.clock.now() >= last.reused_until {
            let counter = self.clone();
            let counting = spawn_blocking(move || {
                counter.count(&mut last);
                // The thread holds the lock until here, even if the request has ended.
                last
            });
            last = counting.await.ok()?;
        }
        let age = self.clock.now().saturating_sub(last.began);
        last.usage.clone().map(|usage| NodeUsage { age, ..usage })
    }

    fn count(&self, last: &mut LastCount) {
        last.began = self.clock.now();
        last.usage = self.count_from(&mut last.next);
        let now = self.clock.now();
        last.reused_until = now + ((now - last.began) * REUSE_FACTOR).max(REUSE_MIN);
    }

    fn count_from(&self, next: &mut PartitionId) -> Option<NodeUsage> {
        let (partitions, estimates) = (self.led()?, self.survey().unwrap_or_default().buckets);
        let count = Count::new(&self.store, &self.properties, self.store.clock().now_us(), &partitions);
        let buckets = count.with_estimates(estimates).run(next, CountLimits::default())?;
        Some(NodeUsage { partitions: partitions.len() as u16, age: Duration::ZERO, buckets })
    }

    /// Counts what the buckets hold, on all nodes that answer within 5 s and are not frozen. `None` until this node serves requests.
    pub async fn of_cluster(self: &Arc<Self>) -> Option<ClusterUsage> {
        let view = self.membership.now().view.clone()?;
        let is_asked = |node: &NodeId| *node != view.this() && view.liveness(*node) != Liveness::Down;
        let others = view.topology().members().iter().map(|member| member.id).filter(is_asked);
        let asked =
            self.peers.ask_each(others, |peers, node| async move { peers.send::<UsageMessage>(node, &()).await });
        let own = self.usage().await;
        let counts = asked.join_all().await.into_iter().chain([own]).flatten().collect();
        let set = self.properties.all().into_iter().map(|(name, _)| name);
        let usage = ClusterUsage::sum(counts, view.partitions(), set);
        // A node that counts a partition in place of its first replicas does not have the buckets with a small N.
        let is_down = |replica: &NodeId| view.liveness(*replica) == Liveness::Down;
        let n_min = self.properties.n_min();
        let lacks_replicas =
            view.partitions().all().any(|it| view.placement_of(it, n_min).read_set().iter().all(is_down));
        Some(ClusterUsage { is_incomplete: usage.is_incomplete || lacks_replicas, ..usage })
    }
}

/// The partitions that this node counts: it is their first replica that is not down, for buckets of every N. It leaves
/// out those in which its disk may lack data, which are `untrusted` and sorted.
fn led(view: &View, untrusted: &[PartitionId]) -> PartitionSet {
    let mut led = PartitionSet::empty(view.partitions());
    for partition in (0..view.partitions().get()).map(PartitionId) {
        let replicas = view.placement_of(partition, view.topology().n()).read_set();
        let leader = replicas.iter().find(|replica| view.liveness(**replica) != Liveness::Down);
        if leader == Some(&view.this()) && untrusted.binary_search(&partition).is_err() {
            led.insert(partition);
        }
    }
    led
}

impl ClusterUsage {
    /// Adds up the counts of the nodes, and adds the buckets whose properties were `set`.
    ///
    /// The counts need not be of all partitions: a node may not have answered, or not have noticed yet that another one
    /// is down. They may also contain a partition twice. So they are scaled to the number of partitions that there are.
    fn sum(counts: Vec<NodeUsage>, partitions: PartitionCount, set: impl Iterator<Item = String>) -> Self {
        let counted: usize = counts.iter().map(|count| usize::from(count.partitions)).sum();
        let partitions = usize::from(partitions.get());
        let age = counts.iter().map(|count| count.age).max().unwrap_or_default();
        let mut buckets: BTreeMap<String, BucketUsage> = set.map(|name| (name, BucketUsage::default())).collect();
        for (name, usage) in counts.into_iter().flat_map(|count| count.buckets) {
            buckets.entry(name).or_default().add(&usage);
        }
        if counted > 0 && counted != partitions {
            let factor = partitions as f64 / counted as f64;
            buckets.values_mut().for_each(|usage| *usage = usage.scaled(factor));
        }
        // Each node leaves out further names. So those after the first ones may be missing or have too low counts.
        let is_incomplete = counted < partitions || buckets.len() >= BUCKETS_MAX;
        while buckets.len() > BUCKETS_MAX {
            buckets.pop_last();
        }
        Self { buckets, age, is_incomplete }
    }
}

#[cfg(test)]
mod tests;
