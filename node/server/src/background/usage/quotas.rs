//! Enforces the quotas of buckets (docs/internals/catalogue.md#quotas).
//!
//! A bucket's keys are spread over many nodes, and a write cannot wait to ask them all. So each node keeps an estimate
//! of the bucket's size, and a write only compares that with the quota, in [`Quotas::admit`].
//!
//! Each store tracks the sizes of the buckets with a quota, for its own partitions (`store.sizes()`). Twice a second,
//! every node runs a *round*: it asks one replica of each partition for the sizes that have changed, and adds them up
//! in its [`QuotaLedger`]. The sums, in `Quotas::sizes`, are the estimates.
//!
//! Say a bucket has a quota of 100 MB, and the last round found 92 MB. Writes are admitted. Once this node has admitted
//! 1 MB, an eighth of the remaining room, the next round begins early. When a round finds 100 MB or more, writes are
//! refused. So a bucket can exceed its quota by what is written between two rounds.
//!
//! When a bucket gets a quota, the store does not know the size of the rows that it already has. A second loop,
//! `count_existing_rows`, makes the store count those rows. If no bucket has a quota, both loops wait.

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

use crate::background::pace::BackgroundThrottle;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::control::{ControlMessage, PeerControl};
use crate::membership::Membership;
use crate::time::Clock;
use ledger::QuotaLedger;

/// The longest and the shortest pause between two rounds.
const INTERVAL: Duration = Duration::from_millis(500);
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// A round begins early once this node has admitted writes for `1 / ROOM_PARTS` of a bucket's remaining room.
const ROOM_PARTS: u64 = 8;
/// The pause before the count of existing rows continues, if it has to wait for writes that are in progress.
const WRITE_PAUSE: Duration = Duration::from_millis(2);
/// The interval at which a node checks whether the store has rows to count.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The control message that requests the sizes of the buckets with a quota. It exists from cluster version 10 on.
pub(crate) struct SizesMessage;

impl ControlMessage for SizesMessage {
    const TAG: u8 = 24;
    type Request = SizesRequest;
    type Response = SizesResponse;
}

/// Asks a member what the buckets hold in some partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SizesRequest {
    /// A [`PartitionSet`] as a bitmap, in 64-bit words.
    partitions: Vec<u64>,
    /// The cursor (`next`) from the member's previous report, to get only the sizes that have changed since. 0 asks for
    /// all sizes.
    since: u64,
}

/// A member's response to a [`SizesRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SizesResponse {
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

/// The size of one bucket in the whole cluster.
#[derive(Debug, Default)]
struct BucketSize {
    /// The sum from the last round.
    bytes: u64,
    /// The bytes of the writes that this node has admitted since the last round began.
    admitted: AtomicU64,
}

/// What this node knows of the sizes of the buckets with a quota.
pub struct Quotas {
    store: Arc<Store>,
    buckets: Arc<Buckets>,
    /// The sizes in the whole cluster, by bucket name. `store.sizes()` covers only this disk.
    sizes: RwLock<BTreeMap<String, BucketSize>>,
    /// Makes the next round begin early.
    early_round: Notify,
}

impl Quotas {
    pub(super) fn new(store: Arc<Store>, buckets: Arc<Buckets>) -> Self {
        Self { store, buckets, sizes: RwLock::default(), early_round: Notify::new() }
    }

    /// Admits a write of about this many bytes. If the bucket has reached its quota, fails with the bucket's size.
    pub fn admit(&self, bucket: &str, quota: NonZeroU64, bytes: u64) -> Result<(), u64> {
        let sizes = self.sizes.read();
        // Until a round has found the bucket's size, every write is admitted.
        let Some(size) = sizes.get(bucket) else { return Ok(()) };

        let room = quota.get().saturating_sub(size.bytes);
        if room == 0 {
            return Err(size.bytes);
        }

        // Admitted bytes never cause a refusal, because a write may only replace a value of the same size. They just
        // bring forward the next round, which finds the real size.
        let admitted = size.admitted.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if admitted >= room / ROOM_PARTS {
            self.early_round.notify_one();
        }

        Ok(())
    }

    /// The size of a bucket in bytes. `None` if it has no quota, and before the first round.
    pub fn used(&self, bucket: &str) -> Option<u64> {
        self.buckets.get(bucket).quota?;
        self.sizes.read().get(bucket).map(|size| size.bytes)
    }

    /// All buckets with a quota, the fullest one first.
    pub fn fullest(&self) -> Vec<QuotaUse> {
        let mut all = Vec::new();
        for (name, size) in self.sizes.read().iter() {
            if let Some(quota) = self.buckets.get(name).quota {
                all.push(QuotaUse { bucket: name.clone(), used: size.bytes, quota });
            }
        }

        all.sort_by(|one, other| other.ratio().total_cmp(&one.ratio()));
        all
    }

    /// Responds to a request from this node or another. Returns `None` if its set of partitions is invalid.
    pub(crate) fn answer(
        &self,
        view: &View,
        SizesRequest { partitions, since }: SizesRequest,
    ) -> Option<SizesResponse> {
        let partitions = PartitionSet::from_words(view.partitions(), partitions)?;

        // A partition is untrusted while this disk may be missing some of its writes.
        let untrusted = self.store.recovery().untrusted();
        let is_incomplete = untrusted.into_iter().any(|partition| partitions.contains(partition));

        Some(SizesResponse { report: self.store.sizes().report(&partitions, since), is_incomplete })
    }

    /// Lets the store count the rows that were there before it began to track their bucket's size, one page at a time.
    /// Runs for as long as the process lives. `pace` slows the work down for the sake of clients, and `worker` records
    /// how it goes.
    pub(super) async fn count_existing_rows(&self, pace: &BackgroundThrottle, worker: &Worker) {
        let mut changes = self.buckets.quota_changes();

        loop {
            self.wait_for_quotas(&mut changes).await;

            let store = self.store.clone();
            // `count` does one step of the counting. It returns the state of that work, not a number.
            let step = worker.work(spawn_blocking(move || store.sizes().count())).await;

            match step.expect("invariant: the store does not panic") {
                // A page is counted. Pause if clients would be slowed down. `ZERO` says that no peer asks for a pause.
                Ok(Rebuild::Advanced) => pace.before_page(Duration::ZERO).await,
                Ok(Rebuild::Waiting) => sleep(WRITE_PAUSE).await,
                Ok(Rebuild::Finished) => {
                    let _ = timeout(COUNT_INTERVAL, changes.changed()).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "bucket sizes will be counted again later");
                    worker.failed("the rows of a partition could not be counted");
                    sleep(COUNT_INTERVAL).await;
                }
            }
        }
    }

    /// Collects the sizes from the members in one round after another, for as long as the process lives.
    pub(super) async fn collect_sizes(&self, membership: &Membership, peers: &Arc<PeerControl>, clock: Clock) {
        let mut changes = self.buckets.quota_changes();
        let mut ledger = QuotaLedger::default();

        loop {
            let has_no_quotas = self.store.sizes().is_empty();
            if has_no_quotas {
                self.sizes.write().clear();
                ledger = QuotaLedger::default();
                self.wait_for_quotas(&mut changes).await;
            }

            // There is no view until this node knows its cluster.
            let view = membership.now().view.clone();
            let has_new_sizes = match view {
                Some(view) => self.round(&view, &mut ledger, peers, clock).await,
                None => false,
            };

            // Always pause for `INTERVAL_MIN`. After a successful round, even one in which no size has changed, also
            // wait for the rest of `INTERVAL`, unless `admit` asks for an early round.
            sleep(INTERVAL_MIN).await;
            if has_new_sizes {
                let _ = timeout(INTERVAL - INTERVAL_MIN, self.early_round.notified()).await;
            }
        }
    }

    /// Returns once some bucket has a quota, which is when `store.sizes()` is not empty.
    async fn wait_for_quotas(&self, changes: &mut watch::Receiver<()>) {
        while self.store.sizes().is_empty() {
            changes.changed().await.expect("invariant: this holds the sender");
        }
    }

    /// Asks the members for their sizes, and stores the sums. Returns false, and stores nothing, if a member has failed
    /// and other replicas have to be asked in its place.
    async fn round(&self, view: &View, ledger: &mut QuotaLedger, peers: &Arc<PeerControl>, clock: Clock) -> bool {
        for size in self.sizes.read().values() {
            size.admitted.store(0, Ordering::Relaxed);
        }

        // The ledger picks one replica for each partition, and returns one request for each node that it has picked.
        let mut questions = ledger.plan(view, clock.now());
        let own_answer = questions.remove(&view.this()).map(|request| (view.this(), self.answer(view, request)));
        let requests = peers.ask_each(questions.keys().copied(), |peers, node: NodeId| {
            let request = questions[&node].clone();
            async move { (node, peers.send::<SizesMessage>(node, &request).await) }
        });
        let answers = requests.join_all().await.into_iter().chain(own_answer);

        // If a partition's second replica reports in place of the first, it has none of the keys of a bucket with N=1.
        // The ledger needs each bucket's N to notice that, so that the bucket does not seem to shrink.
        let n_of_bucket = |name: &str| self.buckets.get(name).n.get();
        let Some(totals) = ledger.add_up(answers, clock.now(), n_of_bucket) else { return false };

        let mut sizes = self.sizes.write();
        // With `is_whole`, the totals name every bucket. Otherwise they have only the buckets whose size has changed.
        if totals.is_whole {
            sizes.retain(|name, _| totals.sizes.contains_key(name));
        }
        for (name, bytes) in totals.sizes {
            sizes.entry(name).or_default().bytes = bytes;
        }

        true
    }
}
