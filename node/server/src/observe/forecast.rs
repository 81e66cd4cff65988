//! Estimates whether the members' disks have room for a move of data (docs/internals/ring.md#disk-space).
//!
//! Data moves when the members change, or when buckets get another N. Plans, the commands that move data, the
//! autoscaler and the status all ask the [`Forecaster`] about such a [`ProposedMove`]. It works in three steps:
//!
//! 1. It asks the members how much data they have, and how much *room*: the bytes that moved data (*copies*) may add to
//!    the disk before it takes the space that is reserved for clients' writes.
//! 2. If buckets differ in their N, it counts their sizes, to know how the data is divided among them.
//! 3. It compares the present layout with the final one (`forecast/growth.rs`), with the proposal and without it.
//!
//! Say a member has 10 GiB of room, and would receive 14 GiB if another member left. It would lack 4 GiB, so the leave
//! is refused. If it lacks those 4 GiB even without the leave, because of an earlier move, the leave is allowed.
//!
//! The estimate can be wrong, so each store also refuses copies once it has no room.

mod growth;
mod own;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::backup::decode;
use rondo_api::reports::{DiskSpace, ReportRequest};
use rondo_coordinator::{Bucket, Now};
use rondo_gossip::NodeInfo;
use rondo_host::spawn_blocking;
use rondo_ring::topology::Change;
use rondo_ring::{NodeId, ReplicationFactor, View};
use rondo_storage::store::{DiskFigures, Store};

use crate::background::backup::name_of;
use crate::background::usage::UsageCounter;
use crate::catalogue::buckets::Buckets;
use crate::catalogue::defaults::Defaults;
use crate::control::PeerControl;
use crate::control::messages::OverviewMessage;
use crate::membership::Membership;
use crate::membership::transfer_table::TransferTable;
use crate::observe::health::is_serving;
use crate::problem::{DoesNotFit, MissingSpace};
use crate::time::Clock;
pub use growth::Growth;
use growth::{BucketClass, PartitionSizes};

/// The approximate space that a key takes in addition to its value.
const KEY_BYTES: u64 = 64;
/// The weight with which each N starts in `weights`. It is above 0, so that the data on the disks is divided evenly
/// among the values of N if the count finds no data.
const EMPTY_WEIGHT: f64 = 1e-6;
/// How long the periodic checks reuse a count of the buckets' sizes. They need only the proportions.
const COUNT_REUSED_FOR: Duration = Duration::from_secs(300);

/// Whether a change is refused if its data does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceCheck {
    /// The change is refused.
    Enforce,
    /// The change begins, and its copies wait for room.
    Ignore,
}

/// A change that would move data.
#[derive(Clone, Debug, Default)]
pub struct ProposedMove {
    /// Changes of the members.
    pub changes: Vec<Change>,
    /// A change of N.
    pub resize: Option<Resize>,
}

/// The buckets that get another N.
#[derive(Clone, Debug)]
pub enum Resize {
    /// The bucket with this name.
    Bucket(String, ReplicationFactor),
    /// All buckets that follow the defaults.
    Defaults(Defaults),
}

impl ProposedMove {
    /// A proposal that changes only the members.
    pub fn of_members(changes: Vec<Change>) -> Self {
        Self { changes, resize: None }
    }

    /// The N that a bucket would have with this proposal.
    fn n_of(&self, name: &str, bucket: &Bucket) -> ReplicationFactor {
        match &self.resize {
            Some(Resize::Bucket(resized, n)) if resized == name => *n,
            Some(Resize::Defaults(defaults)) => defaults.applied_to(bucket.clone()).n,
            _ => bucket.n,
        }
    }
}

/// How old the count of the buckets' sizes may be. Parameters of this type are named `count`, but are not numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CountFreshness {
    /// The buckets are counted now. An operator's command needs this, because a bucket may just have been filled with
    /// data.
    Fresh,
    /// A count from the last few minutes is reused. That is enough for a periodic check.
    Recent,
}

/// What a proposal would do to the disks, together with the moves that are under way or requested.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    pub(crate) members: BTreeMap<NodeId, Growth>,
    /// The members that would lack more room with the proposal than without it. Only they cause a refusal, so a move
    /// that has stalled does not prevent a change that helps.
    worse_off: BTreeSet<NodeId>,
}

impl Forecast {
    /// Refuses the proposal if it leaves any member worse off.
    pub(crate) fn check(&self, view: &View) -> Result<(), DoesNotFit> {
        let mut shortfalls = Vec::new();
        for node in &self.worse_off {
            shortfalls.push(MissingSpace { member: name_of(view, *node), bytes: self.members[node].missing_bytes });
        }
        refuse_if_any(shortfalls)
    }
}

/// Fails if any member lacks room. The error lists those members, sorted by name.
fn refuse_if_any(mut shortfalls: Vec<MissingSpace>) -> Result<(), DoesNotFit> {
    if shortfalls.is_empty() {
        return Ok(());
    }

    shortfalls.sort_by(|one, other| one.member.cmp(&other.member));
    Err(DoesNotFit(shortfalls))
}

/// The size of the keys and values of each bucket, before compression.
type BucketBytes = Arc<BTreeMap<String, u64>>;

/// The components that a [`Forecaster`] needs.
pub(crate) struct ForecasterParts {
    pub(crate) store: Arc<Store>,
    pub(crate) membership: Membership,
    pub(crate) buckets: Arc<Buckets>,
    pub(crate) transfers: Arc<TransferTable>,
    pub(crate) usage: Arc<UsageCounter>,
    pub(crate) peers: Arc<PeerControl>,
    pub(crate) clock: Clock,
}

/// Estimates the room that moves need. Each node has one forecaster.
pub(crate) struct Forecaster {
    parts: ForecasterParts,
    /// The last count of the buckets' sizes, and when it began.
    last_count: Mutex<Option<(Now, BucketBytes)>>,
    /// The last estimate of the room that this node itself lacks.
    outlook: Mutex<own::SpaceOutlook>,
}

impl Forecaster {
    pub(crate) fn new(parts: ForecasterParts) -> Arc<Self> {
        Arc::new(Self { parts, last_count: Mutex::default(), outlook: Mutex::default() })
    }

    /// Refuses a proposal whose data would not fit. To get the figures instead, call `forecast`.
    pub(crate) async fn check(
        &self,
        view: &Arc<View>,
        proposal: ProposedMove,
        count: CountFreshness,
    ) -> Result<(), DoesNotFit> {
        // The nodes of a simulation have no file system.
        if self.parts.store.copy_room_bytes().is_none() {
            return Ok(());
        }

        // A cluster with little data need not count its buckets.
        let disks = self.disks(view).await;
        if have_room_for_any_move(&disks) {
            return Ok(());
        }

        self.estimate(view, disks, proposal, count).await.check(view)
    }

    /// Refuses to write this many bytes to a bucket with this N, if some member lacks the room for its share.
    pub(crate) async fn check_writes(&self, view: &View, bytes: u64, n: ReplicationFactor) -> Result<(), DoesNotFit> {
        // The nodes of a simulation have no file system.
        if self.parts.store.copy_room_bytes().is_none() {
            return Ok(());
        }

        let mut shortfalls = Vec::new();
        for (node, disk) in self.disks(view).await {
            let Some(room_bytes) = disk.room_bytes else { continue };

            // The room is negative if the disk is so full that it already uses the space reserved for clients' writes.
            let room_bytes = u64::try_from(room_bytes).unwrap_or(0);
            let needed_bytes = (bytes as f64 * share_of(view, node, n)) as u64;
            if needed_bytes > room_bytes {
                shortfalls.push(MissingSpace { member: name_of(view, node), bytes: needed_bytes - room_bytes });
            }
        }

        refuse_if_any(shortfalls)
    }

    /// The approximate size of a bucket before compression, counting one replica of each key.
    pub(crate) async fn bytes_of(&self, bucket: &str) -> u64 {
        let sizes = self.bucket_bytes(CountFreshness::Fresh).await;
        sizes.get(bucket).copied().unwrap_or(0)
    }

    /// Estimates what each member would get, give up and lack.
    pub(crate) async fn forecast(&self, view: &Arc<View>, proposal: ProposedMove, count: CountFreshness) -> Forecast {
        let disks = self.disks(view).await;
        self.estimate(view, disks, proposal, count).await
    }

    async fn estimate(
        &self,
        view: &Arc<View>,
        disks: BTreeMap<NodeId, DiskSpace>,
        proposal: ProposedMove,
        count: CountFreshness,
    ) -> Forecast {
        let weights = self.weights(view, &proposal, count).await;
        // The changes of members that were requested at this node earlier, and that the voters have yet to decide.
        let requested = self.parts.membership.requested_changes().await;
        let view = view.clone();

        // Computing the layout of a large cluster takes too long for a worker thread.
        let estimated = spawn_blocking(move || {
            let sizes = PartitionSizes::new(view.topology(), disks, weights);
            compare(&sizes, requested, proposal.changes)
        });
        estimated.await.expect("invariant: the estimate does not panic and is not cancelled")
    }

    /// This node's response to [`ReportRequest::DiskSpace`].
    pub(crate) fn own_disk(&self) -> DiskSpace {
        let engine = self.parts.store.status().engine;
        DiskSpace {
            data_bytes: engine.data_bytes(),
            // This is the part of the data that belongs to partitions that are still being copied.
            arrived_bytes: self.parts.transfers.machine.lock().merged_bytes(),
            room_bytes: self.parts.store.copy_room_bytes(),
        }
    }

    /// The disks of the members that serve. A member that is down is left out, because its figures may be days old.
    async fn disks(&self, view: &View) -> BTreeMap<NodeId, DiskSpace> {
        let infos = self.parts.membership.now().members.clone();
        let others = infos.iter().filter(|info| info.id != view.this() && is_serving(view, info.id));

        let requests = self.parts.peers.ask_each(others.clone().map(|info| info.id), |peers, node| async move {
            let response = peers.send::<OverviewMessage>(node, &ReportRequest::DiskSpace).await?;
            Some((node, decode(&response)?))
        });

        // The figures from gossip remain only for the members that do not respond.
        let mut disks = BTreeMap::from_iter(others.filter_map(|info| Some((info.id, gossiped_disk(info)?))));
        disks.extend(requests.join_all().await.into_iter().flatten());
        disks.insert(view.this(), self.own_disk());
        disks
    }

    /// The relative size of each class of buckets. The disks report only their totals, which these weights divide up.
    ///
    /// A `BucketClass` stands for the buckets that agree in three values of N:
    ///
    /// - `held`: the N with which their data is stored now.
    /// - `requested`: the N in the catalogue. It differs from `held` until an earlier resize has finished.
    /// - `proposed`: the N that they would have with the proposal.
    ///
    /// Say all buckets have N=3, and the proposal gives N=5 to `logs`, which has 1 GiB of 10. The class (3, 3, 5) then
    /// weighs 1 GiB, and the class (3, 3, 3) weighs 9 GiB.
    async fn weights(&self, view: &View, proposal: &ProposedMove, count: CountFreshness) -> BTreeMap<BucketClass, f64> {
        let buckets = &self.parts.buckets;
        // Every N with which some bucket's data is stored now.
        let factors = buckets.in_force();
        let mut weights = BTreeMap::from_iter(factors.iter().map(|n| (BucketClass::unchanged(*n), EMPTY_WEIGHT)));

        // If all buckets have the same N and keep it, one class has all the data, and nothing has to be counted.
        let mut requested_factors = Vec::from_iter(buckets.all().into_iter().map(|(_, bucket)| bucket.n));
        requested_factors.push(buckets.defaults().n);
        let does_any_n_change = proposal.resize.is_some() || requested_factors.iter().any(|n| !factors.contains(n));
        if factors.len() == 1 && !does_any_n_change {
            return weights;
        }

        for (name, bytes) in self.bucket_bytes(count).await.iter() {
            let bucket = buckets.get(name);
            // `first_n` is the N with which the bucket was created. `replication` applies any resize since then.
            let held = view.replication(name, bucket.first_n());
            let class = BucketClass { held, requested: bucket.n, proposed: proposal.n_of(name, &bucket) };
            *weights.entry(class).or_default() += *bytes as f64;
        }
        weights
    }

    /// Counts the size of each bucket in the whole cluster, or reuses the last count if `count` allows it.
    async fn bucket_bytes(&self, count: CountFreshness) -> BucketBytes {
        let now = self.parts.clock.now();
        let last = self.last_count.lock().clone();
        if let Some((counted_at, bytes)) = last
            && count == CountFreshness::Recent
            && now < counted_at + COUNT_REUSED_FOR
        {
            return bytes;
        }

        let mut sizes = BTreeMap::new();
        if let Some(cluster_usage) = self.parts.usage.of_cluster().await {
            for (name, usage) in cluster_usage.buckets {
                // `stored` includes keys and metadata, but releases up to 0.4.0 do not report it.
                let keys_and_values = usage.bytes + usage.keys * KEY_BYTES;
                sizes.insert(name, usage.stored.max(keys_and_values));
            }
        }

        let sizes = Arc::new(sizes);
        *self.last_count.lock() = Some((now, sizes.clone()));
        sizes
    }
}

/// Whether every disk of known size has room for twice the data of the whole cluster. No move gives a member more than
/// all the data, so any move then fits.
fn have_room_for_any_move(disks: &BTreeMap<NodeId, DiskSpace>) -> bool {
    let all_bytes: u64 = disks.values().map(|disk| disk.data_bytes).sum();
    let mut rooms = disks.values().filter_map(|disk| disk.room_bytes);
    rooms.all(|room| u64::try_from(room).is_ok_and(|room| room / 2 >= all_bytes))
}

/// Estimates the growth of the disks twice: with only the changes that were already `requested`, and with the
/// `proposed` changes on top.
fn compare(sizes: &PartitionSizes<'_>, requested: Vec<Change>, proposed: Vec<Change>) -> Forecast {
    let without_proposal = sizes.growth(&requested, |class| class.requested);

    let mut changes = requested;
    // A proposed change replaces an earlier request that it makes obsolete.
    changes.retain(|earlier| !proposed.iter().any(|change| change.supersedes(earlier)));
    changes.extend(proposed);
    let with_proposal = sizes.growth(&changes, |class| class.proposed);

    let mut worse_off = BTreeSet::new();
    for (node, growth) in &with_proposal {
        let missing_anyway = without_proposal.get(node).map_or(0, |growth| growth.missing_bytes);
        if growth.missing_bytes > missing_anyway {
            worse_off.insert(*node);
        }
    }

    Forecast { members: with_proposal, worse_off }
}

/// The fraction of the keys for which a member is a replica, in a bucket with this N.
fn share_of(view: &View, node: NodeId, n: ReplicationFactor) -> f64 {
    let own_partitions =
        view.partitions().all().filter(|partition| view.placement_of(*partition, n).takes_writes(node));
    let present_share = own_partitions.count() as f64 / f64::from(view.partitions().get());

    // The layout may not have this many replicas for each partition yet, so at least an even share is assumed.
    let even_share = f64::from(n.get()) / view.topology().members().len() as f64;
    present_share.max(even_share.min(1.0))
}

/// Estimates a member's disk from the figures that it gossips, assuming the default reserve for clients. This is for a
/// member that does not respond, or runs a release up to 0.5.0. `None` if it has not gossiped its figures yet.
fn gossiped_disk(info: &NodeInfo) -> Option<DiskSpace> {
    let NodeInfo { disk_used_bytes, disk_available_bytes, .. } = *info;
    if disk_used_bytes == 0 && disk_available_bytes == 0 {
        return None;
    }

    let room_bytes = DiskFigures::with_default_reserve(disk_used_bytes, disk_available_bytes).copy_room_bytes(None);
    Some(DiskSpace { data_bytes: disk_used_bytes, arrived_bytes: 0, room_bytes: Some(room_bytes) })
}
