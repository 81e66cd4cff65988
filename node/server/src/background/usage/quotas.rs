//! Enforces the quotas of buckets (docs/decisions/0105-quotas.md).
//!
//! Each store keeps the sizes of these buckets up to date. Twice a second, every node asks one replica of each partition for the sizes
//! that have changed, and adds them up. A write only compares that sum with the quota. Without quotas, nothing runs.

mod ledger;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use rondo_host::spawn_blocking;
use rondo_ring::{NodeId, PartitionSet, View};
use rondo_storage::store::{Rebuild, SizeReport, Store};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::background::pace::Pace;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::control::{ControlMessage, PeerControl};
use crate::membership::Membership;
use crate::time::Clock;
use ledger::Ledger;

/// The longest and the shortest pause between two rounds.
const INTERVAL: Duration = Duration::from_millis(500);
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// A round begins early once this node has admitted this part of the room that a bucket has left.
const ROOM_PARTS: u64 = 8;
/// The pause while a page of the count waits for writes.
const WRITE_PAUSE: Duration = Duration::from_millis(2);
/// The interval at which a node looks whether a count is due.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The control message that requests the sizes of the buckets with a quota. It exists from cluster version 10 on.
pub(crate) struct SizesMessage;

impl ControlMessage for SizesMessage {
    const TAG: u8 = 24;
    type Request = Question;
    type Response = Answer;
}

/// Asks a member what the buckets hold in some partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Question {
    /// The words of a [`PartitionSet`].
    partitions: Vec<u64>,
    since: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Answer {
    report: SizeReport,
    /// Whether the member may lack writes in some of these partitions.
    is_incomplete: bool,
}

/// How much of its quota a bucket uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaUse {
    /// Name of the bucket.
    pub bucket: String,
    /// Its size in bytes.
    pub used: u64,
    /// Its quota in bytes.
    pub quota: NonZeroU64,
}

impl QuotaUse {
    /// 1 or more if the bucket has reached its quota.
    pub fn ratio(&self) -> f64 {
        self.used as f64 / self.quota.get() as f64
    }
}

#[derive(Debug, Default)]
struct Used {
    bytes: u64,
    /// What this node has admitted since the last round began.
    admitted: AtomicU64,
}

/// What this node knows of the sizes of the buckets with a quota.
pub struct Quotas {
    store: Arc<Store>,
    buckets: Arc<Buckets>,
    used: RwLock<BTreeMap<String, Used>>,
    hurry: Notify,
}

impl Quotas {
    pub(super) fn new(store: Arc<Store>, buckets: Arc<Buckets>) -> Self {
        Self { store, buckets, used: RwLock::default(), hurry: Notify::new() }
    }

    /// Admits a write of about this many bytes, or returns the size of a bucket that has reached its quota.
    pub fn admit(&self, bucket: &str, quota: NonZeroU64, bytes: u64) -> Result<(), u64> {
        let all = self.used.read();
        let Some(used) = all.get(bucket) else { return Ok(()) };
        let room = quota.get().saturating_sub(used.bytes);
        if room == 0 {
            return Err(used.bytes);
        }
        // The write may replace a value of the same size, so only a round can tell whether the room is gone.
        if used.admitted.fetch_add(bytes, Ordering::Relaxed) + bytes >= room / ROOM_PARTS {
            self.hurry.notify_one();
        }
        Ok(())
    }

    /// The size of a bucket in bytes. `None` if it has no quota, and before the first round.
    pub fn used(&self, bucket: &str) -> Option<u64> {
        self.buckets.get(bucket).quota.and(self.used.read().get(bucket).map(|used| used.bytes))
    }

    /// All buckets with a quota, the fullest one first.
    pub fn fullest(&self) -> Vec<QuotaUse> {
        let of = |(name, used): (&String, &Used)| {
            Some(QuotaUse { bucket: name.clone(), used: used.bytes, quota: self.buckets.get(name).quota? })
        };
        let mut all = Vec::from_iter(self.used.read().iter().filter_map(of));
        all.sort_by(|one, other| other.ratio().total_cmp(&one.ratio()));
        all
    }

    /// Answers the question of this node or of another one. Returns `None` if this node cannot tell.
    pub(crate) fn answer(&self, view: &View, Question { partitions, since }: Question) -> Option<Answer> {
        let partitions = PartitionSet::from_words(view.partitions(), partitions)?;
        let is_incomplete = self.store.recovery().untrusted().into_iter().any(|it| partitions.contains(it));
        Some(Answer { report: self.store.sizes().report(&partitions, since), is_incomplete })
    }

    /// Lets the store count the rows that it had before, for as long as the process lives.
    pub(super) async fn count(&self, pace: &Pace, worker: &Worker) {
        let mut changes = self.buckets.quota_changes();
        loop {
            self.wait_for_quotas(&mut changes).await;
            let store = self.store.clone();
            let step = worker.work(spawn_blocking(move || store.sizes().count())).await;
            match step.expect("invariant: the store does not panic") {
                Ok(Rebuild::Advanced) => pace.before_page(Duration::ZERO).await,
                Ok(Rebuild::Waiting) => sleep(WRITE_PAUSE).await,
                Ok(Rebuild::Finished) => drop(timeout(COUNT_INTERVAL, changes.changed()).await),
                Err(error) => {
                    tracing::warn!(%error, "bucket sizes will be counted again later");
                    worker.failed("the rows of a partition could not be counted");
                    sleep(COUNT_INTERVAL).await;
                }
            }
        }
    }

    /// Collects the sizes from the members, for as long as the process lives.
    pub(super) async fn collect(&self, membership: &Membership, peers: &Arc<PeerControl>, clock: Clock) {
        let (mut changes, mut ledger) = (self.buckets.quota_changes(), Ledger::default());
        loop {
            if self.store.sizes().is_empty() {
                (*self.used.write(), ledger) = Default::default();
                self.wait_for_quotas(&mut changes).await;
            }
            let view = membership.now().view.clone();
            let is_done = match view {
                Some(view) => self.round(&view, &mut ledger, peers, clock).await,
                None => false,
            };
            sleep(INTERVAL_MIN).await;
            if is_done {
                let _ = timeout(INTERVAL - INTERVAL_MIN, self.hurry.notified()).await;
            }
        }
    }

    async fn wait_for_quotas(&self, changes: &mut watch::Receiver<()>) {
        while self.store.sizes().is_empty() {
            changes.changed().await.expect("invariant: this holds the sender");
        }
    }

    /// Returns false if other replicas have to be asked.
    async fn round(&self, view: &View, ledger: &mut Ledger, peers: &Arc<PeerControl>, clock: Clock) -> bool {
        self.used.read().values().for_each(|used| used.admitted.store(0, Ordering::Relaxed));
        let mut questions = ledger.plan(view, clock.now());
        let own = questions.remove(&view.this()).map(|question| (view.this(), self.answer(view, question)));
        let asked = peers.ask_each(questions.keys().copied(), |peers, node: NodeId| {
            let question = questions[&node].clone();
            async move { (node, peers.send::<SizesMessage>(node, &question).await) }
        });
        let answers = asked.join_all().await.into_iter().chain(own);
        let Some(report) = ledger.add_up(answers, clock.now(), |name| self.buckets.get(name).n.get()) else {
            return false;
        };
        let mut used = self.used.write();
        if report.is_whole {
            used.retain(|name, _| report.sizes.contains_key(name));
        }
        report.sizes.into_iter().for_each(|(name, bytes)| used.entry(name).or_default().bytes = bytes);
        true
    }
}
