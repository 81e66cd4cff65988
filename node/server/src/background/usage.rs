//! Counts the keys and bytes in each bucket.
//!
//! Nothing is counted until a client asks, so a write costs nothing extra. The node that was asked then requests a
//! *count* from every member, and adds the counts up ([`UsageCounter::of_cluster`]). Each member counts the partitions
//! that it *leads*, which here means only that it is their first live replica. So every partition is counted once.
//!
//! For example, n1 and n2 count 64 of 192 partitions each, and find 1,000 keys together. n3 does not respond. The
//! result is scaled to 1,500 keys, and marked as incomplete.
//!
//! The submodules read the disk:
//!
//! - `count` reads the rows for one count, and estimates the rest if there are too many.
//! - `survey` samples the first rows of every small slice of the ring. That gives better estimates for grouped buckets,
//!   whose keys do not spread evenly over partitions. Each count begins with such a *survey*. Surveys also run alone
//!   (`survey_if_due`), to find groups that are far too large.
//! - `largest` names the largest buckets while a disk is almost full.
//! - [`quotas`] measures the buckets with a quota. They are the only ones that are measured all the time.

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

use crate::background::pace::BackgroundThrottle;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::control::messages::SLOW_REQUEST_LIMIT;
use crate::control::{ControlMessage, PeerControl, encode, framed};
use crate::membership::Membership;
use crate::time::Clock;

pub use count::BucketUsage;
use count::{BUCKETS_MAX, CountLimits, PartitionsCount};
use largest::LargestBuckets;
pub use quotas::{QuotaUse, Quotas};
pub(crate) use survey::GroupUsage;
use survey::{Surveyor, UsageSurvey};

/// A count is reused for this many times as long as it took. So counting takes at most a tenth of a core.
const REUSE_FACTOR: u32 = 10;
/// Shortest time for which a count is reused.
const REUSE_MIN: Duration = Duration::from_secs(1);
/// Time limit for a node's count. A count that takes longer continues, and serves the next request.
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

    /// Uses `NodeUsage::encode`, which appends a field that releases before 0.5.0 do not know.
    fn frame_response(usage: NodeUsage) -> Bytes {
        framed(Self::TAG, &usage.encode())
    }

    fn decode_response(payload: Bytes) -> Option<NodeUsage> {
        NodeUsage::decode(&payload)
    }
}

/// One node's count: what the buckets hold in the partitions that it leads.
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
    /// Encodes the struct, and then a list with each bucket's `stored`, the bytes that count towards a quota. Serde
    /// skips that field in `BucketUsage`, because release 0.4.0 does not know it. That release ignores the list.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let stored = Vec::from_iter(self.buckets.values().map(|usage| usage.stored));
        encode(&(self, stored))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut count, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;

        // An earlier release sends no list, and `stored` then stays 0.
        let stored: Vec<u64> = postcard::from_bytes(rest).unwrap_or_default();
        for (usage, stored) in count.buckets.values_mut().zip(stored) {
            usage.stored = stored;
        }

        Some(count)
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
    last_count: Arc<Mutex<LastCount>>,
    last_survey: parking_lot::Mutex<LastSurvey>,
    largest: parking_lot::Mutex<LargestBuckets>,
    quotas: Quotas,
}

#[derive(Debug, Default)]
struct LastSurvey {
    large_groups: Vec<GroupUsage>,
    /// When the next survey is due, on the monotonic clock. `survey_if_due` sets it to `Now::MAX` until its survey has
    /// ended, so that it starts no second one.
    next_at: Now,
}

/// The last count of this node.
#[derive(Debug)]
struct LastCount {
    /// `None` before the first count, and if the last one failed.
    usage: Option<NodeUsage>,
    began: Now,
    /// Until this time, requests get `usage` instead of a new count.
    reused_until: Now,
    /// The partition with which the next count begins. A count may stop at its limits before it has read them all.
    next_partition: PartitionId,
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
        let no_count = LastCount {
            usage: None,
            began: Duration::ZERO,
            reused_until: Duration::ZERO,
            next_partition: PartitionId(0),
        };
        let quotas = Quotas::new(store.clone(), properties.clone());

        Arc::new(Self {
            store,
            properties,
            membership,
            peers,
            clock,
            last_count: Arc::new(Mutex::new(no_count)),
            last_survey: Default::default(),
            largest: Default::default(),
            quotas,
        })
    }

    /// The sizes of the buckets with a quota.
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// Keeps the sizes of the buckets with a quota up to date, for as long as the process lives.
    pub(crate) async fn run_quotas(self: Arc<Self>, pace: Arc<BackgroundThrottle>, worker: Worker) {
        let counting = self.quotas.count_existing_rows(&pace, &worker);
        let collecting = self.quotas.collect_sizes(&self.membership, &self.peers, self.clock);
        tokio::join!(biased; counting, collecting);
    }

    /// The groups in this node's partitions that the last survey found to be far larger than an average partition.
    pub(crate) fn large_groups(&self) -> Vec<GroupUsage> {
        self.last_survey.lock().large_groups.clone()
    }

    /// Begins a survey in the background if one is due.
    pub(crate) fn survey_if_due(self: &Arc<Self>) {
        let mut last_survey = self.last_survey.lock();
        if self.clock.now() < last_survey.next_at {
            return;
        }

        // A survey has a limit in real time, so it would make a simulated run differ from one execution to the next.
        if rondo_simulation::is_running() {
            return;
        }

        last_survey.next_at = Now::MAX;
        let counter = self.clone();
        spawn_blocking(move || {
            counter.survey();
        });
    }

    /// Runs a survey, records its large groups, and schedules the next one. Returns `None` if this disk has no grouped
    /// bucket, or if nothing could be read. Waits for the disk.
    fn survey(&self) -> Option<UsageSurvey> {
        let began = self.clock.now();

        let names = self.store.buckets().names(None, BUCKETS_MAX).unwrap_or_default();
        let has_groups = names.iter().any(|name| KeyGroup::applies_to(name));

        let now_us = self.store.clock().now_us();
        let surveyor = Surveyor { store: &self.store, properties: &self.properties, now_us };
        let survey = match self.led_partitions() {
            Some(partitions) if has_groups => surveyor.run(&partitions, SURVEY_LIMITS),
            _ => None,
        };

        let now = self.clock.now();
        let pause = ((now - began) * SURVEY_PAUSE_FACTOR).max(SURVEY_PAUSE_MIN);
        let large_groups = survey.as_ref().map(UsageSurvey::large_groups).unwrap_or_default();
        *self.last_survey.lock() = LastSurvey { large_groups, next_at: now + pause };

        survey
    }

    /// The partitions that this node counts. `None` until it serves requests.
    fn led_partitions(&self) -> Option<PartitionSet> {
        let view = self.membership.now().view.clone()?;
        Some(led(&view, &self.store.recovery().untrusted()))
    }

    /// Returns what this node's partitions hold. `None` if the count fails or takes too long.
    pub(crate) async fn usage(self: &Arc<Self>) -> Option<NodeUsage> {
        timeout(ANSWER_MAX, self.recent_count()).await.ok()?
    }

    /// Returns the last count if it can still be reused, and makes a new one otherwise.
    async fn recent_count(self: &Arc<Self>) -> Option<NodeUsage> {
        let mut last = self.last_count.clone().lock_owned().await;

        if self.clock.now() >= last.reused_until {
            // The guard moves to the thread, so the lock is held until the count ends, even if the request ends first.
            let counter = self.clone();
            let counting = spawn_blocking(move || {
                counter.recount(&mut last);
                last
            });
            last = counting.await.ok()?;
        }

        let age = self.clock.now().saturating_sub(last.began);
        last.usage.clone().map(|usage| NodeUsage { age, ..usage })
    }

    /// Replaces the last count with a new one. Waits for the disk.
    fn recount(&self, last: &mut LastCount) {
        last.began = self.clock.now();
        last.usage = self.count_from(&mut last.next_partition);

        let now = self.clock.now();
        let duration = now - last.began;
        last.reused_until = now + (duration * REUSE_FACTOR).max(REUSE_MIN);
    }

    /// Counts this node's partitions, beginning with `next_partition`, which it advances for the following count.
    fn count_from(&self, next_partition: &mut PartitionId) -> Option<NodeUsage> {
        let partitions = self.led_partitions()?;
        // Estimates for the grouped buckets. The count uses them only if it cannot read all rows.
        let grouped_estimates = self.survey().unwrap_or_default().buckets;

        let count = PartitionsCount::new(&self.store, &self.properties, self.store.clock().now_us(), &partitions);
        let buckets = count.with_estimates(grouped_estimates).run(next_partition, CountLimits::default())?;

        Some(NodeUsage { partitions: partitions.len() as u16, age: Duration::ZERO, buckets })
    }

    /// Counts what the buckets hold, on all nodes that respond within 5 s. Returns `None` until this node serves
    /// requests.
    pub async fn of_cluster(self: &Arc<Self>) -> Option<ClusterUsage> {
        let view = self.membership.now().view.clone()?;
        let is_down = |node: &NodeId| view.liveness(*node) == Liveness::Down;

        let members = view.topology().members().iter().map(|member| member.id);
        let others = members.filter(|node| *node != view.this() && !is_down(node));
        let requests =
            self.peers.ask_each(others, |peers, node| async move { peers.send::<UsageMessage>(node, &()).await });

        let own_count = self.usage().await;
        let mut counts: Vec<NodeUsage> = requests.join_all().await.into_iter().flatten().collect();
        counts.extend(own_count);

        let buckets_with_properties = self.properties.all().into_iter().map(|(name, _)| name);
        let mut usage = ClusterUsage::sum(counts, view.partitions(), buckets_with_properties);

        // Rare: all replicas of a bucket with a small N are down. Say a partition's replicas are A, B and C, and A is
        // down. B then counts the partition, but lacks the keys of a bucket with N = 1.
        let n_min = self.properties.n_min();
        let has_no_live_replica = |partition| view.placement_of(partition, n_min).read_set().iter().all(is_down);
        if view.partitions().all().any(has_no_live_replica) {
            usage.is_incomplete = true;
        }

        Some(usage)
    }
}

/// The partitions that this node leads: it is their first replica that is not down. That is the same node for buckets
/// of every N. The `untrusted` partitions, in which its disk may lack data, are left out. They must be sorted.
fn led(view: &View, untrusted: &[PartitionId]) -> PartitionSet {
    let mut led = PartitionSet::empty(view.partitions());

    for partition in view.partitions().all() {
        let replicas = view.placement_of(partition, view.topology().n()).read_set();
        let leader = replicas.iter().find(|replica| view.liveness(**replica) != Liveness::Down);
        let is_trusted = untrusted.binary_search(&partition).is_err();

        if leader == Some(&view.this()) && is_trusted {
            led.insert(partition);
        }
    }

    led
}

impl ClusterUsage {
    /// Adds up the counts of the nodes. The `buckets_with_properties` are listed even if they are empty.
    ///
    /// The counts need not cover all partitions: a node may not have responded, or not have noticed yet that another
    /// one is down. They may also contain a partition twice. So they are scaled to the cluster's number of partitions.
    fn sum(
        counts: Vec<NodeUsage>,
        partitions: PartitionCount,
        buckets_with_properties: impl Iterator<Item = String>,
    ) -> Self {
        let counted_partitions: usize = counts.iter().map(|count| usize::from(count.partitions)).sum();
        let all_partitions = usize::from(partitions.get());
        let age = counts.iter().map(|count| count.age).max().unwrap_or_default();

        let mut buckets = BTreeMap::from_iter(buckets_with_properties.map(|name| (name, BucketUsage::default())));
        for (name, usage) in counts.into_iter().flat_map(|count| count.buckets) {
            buckets.entry(name).or_default().add(&usage);
        }

        if counted_partitions > 0 && counted_partitions != all_partitions {
            let factor = all_partitions as f64 / counted_partitions as f64;
            for usage in buckets.values_mut() {
                *usage = usage.scaled(factor);
            }
        }

        // Each node reports only its first `BUCKETS_MAX` buckets by name. So any later ones may be missing here, or
        // have too low counts.
        let is_incomplete = counted_partitions < all_partitions || buckets.len() >= BUCKETS_MAX;
        while buckets.len() > BUCKETS_MAX {
            buckets.pop_last();
        }

        Self { buckets, age, is_incomplete }
    }
}

#[cfg(test)]
mod tests;
