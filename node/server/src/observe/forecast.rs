//! Estimates whether the members have room for a move (docs/decisions/0107-room-for-moves.md).
//!
//! Plans, the commands that move data, the autoscaler and the status all use this estimate. It can be wrong, so each store
//! also limits its copies itself.

mod growth;
mod own;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::backup::decode;
use rondo_api::reports::{DiskSpace, Question};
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
use growth::{BucketClass, Estimate};

/// About what a key takes beside its value.
const KEY_BYTES: u64 = 64;
/// The weight of buckets of which nothing is counted. It is above 0, so that such buckets share the disks evenly.
const EMPTY_WEIGHT: f64 = 1e-6;
/// How long checks that repeat all the time reuse a count of the buckets. They need only its proportions.
const COUNT_REUSED_FOR: Duration = Duration::from_secs(300);

/// Whether a change is refused if its data does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceCheck {
    /// It is refused.
    Enforce,
    /// It begins, and its copies wait for room.
    Ignore,
}

/// Something that would move data.
#[derive(Clone, Debug, Default)]
pub struct Proposal {
    /// Changes of the members.
    pub changes: Vec<Change>,
    /// Another N.
    pub resize: Option<Resize>,
}

/// Buckets get another N.
#[derive(Clone, Debug)]
pub enum Resize {
    /// The bucket with this name.
    Bucket(String, ReplicationFactor),
    /// All that follow the defaults.
    Defaults(Defaults),
}

impl Proposal {
    /// Changes of the members only.
    pub fn of_members(changes: Vec<Change>) -> Self {
        Self { changes, resize: None }
    }

    fn n_of(&self, name: &str, bucket: &Bucket) -> ReplicationFactor {
        match &self.resize {
            Some(Resize::Bucket(resized, n)) if resized == name => *n,
            Some(Resize::Defaults(defaults)) => defaults.applied_to(bucket.clone()).n,
            _ => bucket.n,
        }
    }
}

/// How old the count of the buckets may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Count {
    /// For a command, whose bucket may just have been loaded.
    Fresh,
    /// For a check that repeats.
    Recent,
}

/// What a proposal would do to the disks, together with the moves that are under way or requested.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    pub(crate) members: BTreeMap<NodeId, Growth>,
    /// The members that would lack more room than without the proposal. So a stalled move prevents no change that helps.
    worse_off: BTreeSet<NodeId>,
}

impl Forecast {
    pub(crate) fn check(&self, view: &View) -> Result<(), DoesNotFit> {
        let missing =
            |node: &NodeId| MissingSpace { member: name_of(view, *node), bytes: self.members[node].missing_bytes };
        let mut members = Vec::from_iter(self.worse_off.iter().map(missing));
        members.sort_by(|one, other| one.member.cmp(&other.member));

        if members.is_empty() { Ok(()) } else { Err(DoesNotFit(members)) }
    }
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

/// Makes the estimates. Each node has one.
pub(crate) struct Forecaster {
    parts: ForecasterParts,
    last_count: Mutex<Option<(Now, BucketBytes)>>,
    outlook: Mutex<own::Outlook>,
}

impl Forecaster {
    pub(crate) fn new(parts: ForecasterParts) -> Arc<Self> {
        Arc::new(Self { parts, last_count: Mutex::default(), outlook: Mutex::default() })
    }

    /// Refuses a proposal whose data would not fit.
    pub(crate) async fn check(&self, view: &Arc<View>, proposal: Proposal, count: Count) -> Result<(), DoesNotFit> {
        // The nodes of a simulation have no file system.
        if self.parts.store.copy_room_bytes().is_none() {
            return Ok(());
        }

        // No move gives a member more than all data. That spares small clusters the count of their buckets.
        let disks = self.disks(view).await;
        let all_bytes: u64 = disks.values().map(|disk| disk.data_bytes).sum();
        let mut rooms = disks.values().filter_map(|disk| disk.room_bytes);
        if rooms.all(|room| u64::try_from(room).is_ok_and(|room| room / 2 >= all_bytes)) {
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

        let mut members = Vec::new();
        for (node, disk) in self.disks(view).await {
            let Some(room_bytes) = disk.room_bytes else { continue };
            let needed = (bytes as f64 * share_of(view, node, n)) as u64;
            let missing = needed.saturating_sub(u64::try_from(room_bytes).unwrap_or(0));
            if missing > 0 {
                members.push(MissingSpace { member: name_of(view, node), bytes: missing });
            }
        }
        members.sort_by(|one, other| one.member.cmp(&other.member));

        if members.is_empty() { Ok(()) } else { Err(DoesNotFit(members)) }
    }

    /// About what one replica of each key of a bucket takes, before compression.
    pub(crate) async fn bytes_of(&self, bucket: &str) -> u64 {
        self.bucket_bytes(Count::Fresh).await.get(bucket).copied().unwrap_or(0)
    }

    /// Estimates what each member would get, give up and lack.
    pub(crate) async fn forecast(&self, view: &Arc<View>, proposal: Proposal, count: Count) -> Forecast {
        self.estimate(view, self.disks(view).await, proposal, count).await
    }

    async fn estimate(
        &self,
        view: &Arc<View>,
        disks: BTreeMap<NodeId, DiskSpace>,
        proposal: Proposal,
        count: Count,
    ) -> Forecast {
        let weights = self.weights(view, &proposal, count).await;
        let requested = self.parts.membership.requested_changes().await;
        let view = view.clone();

        // The layout of a large cluster takes too long for a worker.
        let estimated = spawn_blocking(move || {
            let estimate = Estimate::new(view.topology(), disks, weights);
            let before = estimate.growth(&requested, |class| class.requested);

            let mut changes = requested;
            changes.retain(|earlier| !proposal.changes.iter().any(|change| change.supersedes(earlier)));
            changes.extend(proposal.changes);
            let members = estimate.growth(&changes, |class| class.proposed);

            let missing_before = |node| before.get(node).map_or(0, |growth: &Growth| growth.missing_bytes);
            let worse_off = members.iter().filter(|(node, growth)| growth.missing_bytes > missing_before(*node));
            Forecast { worse_off: worse_off.map(|(node, _)| *node).collect(), members }
        });
        estimated.await.expect("invariant: the estimate does not panic and is not cancelled")
    }

    /// This node's answer to [`Question::DiskSpace`].
    pub(crate) fn own_disk(&self) -> DiskSpace {
        let engine = self.parts.store.status().engine;
        DiskSpace {
            data_bytes: engine.data_bytes(),
            arrived_bytes: self.parts.transfers.machine.lock().merged_bytes(),
            room_bytes: self.parts.store.copy_room_bytes(),
        }
    }

    /// The disks of the members that serve. What is known of one that is down may be days old, so it is left out.
    async fn disks(&self, view: &View) -> BTreeMap<NodeId, DiskSpace> {
        let infos = self.parts.membership.now().members.clone();
        let others = infos.iter().filter(|info| info.id != view.this() && is_serving(view, info.id));
        let asked = self.parts.peers.ask_each(others.clone().map(|info| info.id), |peers, node| async move {
            Some((node, decode(&peers.send::<OverviewMessage>(node, &Question::DiskSpace).await?)?))
        });

        let mut disks = BTreeMap::from_iter(others.filter_map(|info| Some((info.id, gossiped_disk(info)?))));
        disks.extend(asked.join_all().await.into_iter().flatten());
        disks.insert(view.this(), self.own_disk());
        disks
    }

    /// How the data is divided among the classes of buckets.
    async fn weights(&self, view: &View, proposal: &Proposal, count: Count) -> BTreeMap<BucketClass, f64> {
        let buckets = &self.parts.buckets;
        let factors = buckets.in_force();
        let mut weights = BTreeMap::from_iter(factors.iter().map(|n| (BucketClass::unchanged(*n), EMPTY_WEIGHT)));

        let mut wanted = buckets.all().into_iter().map(|(_, bucket)| bucket.n).chain([buckets.defaults().n]);
        let are_all_alike = factors.len() == 1 && proposal.resize.is_none() && wanted.all(|n| factors.contains(&n));
        if are_all_alike {
            return weights;
        }

        for (name, bytes) in self.bucket_bytes(count).await.iter() {
            let bucket = buckets.get(name);
            let held = view.replication(name, bucket.first_n());
            let class = BucketClass { held, requested: bucket.n, proposed: proposal.n_of(name, &bucket) };
            *weights.entry(class).or_default() += *bytes as f64;
        }
        weights
    }

    async fn bucket_bytes(&self, count: Count) -> BucketBytes {
        let now = self.parts.clock.now();
        let last = self.last_count.lock().clone();
        if let Some((at, bytes)) = last
            && count == Count::Recent
            && now < at + COUNT_REUSED_FOR
        {
            return bytes;
        }

        let counted = self.parts.usage.of_cluster().await.into_iter().flat_map(|usage| usage.buckets);
        let bytes = counted.map(|(name, held)| (name, held.stored.max(held.bytes + held.keys * KEY_BYTES)));
        let bytes: BucketBytes = Arc::new(bytes.collect());
        *self.last_count.lock() = Some((now, bytes.clone()));
        bytes
    }
}

/// The part of a bucket's keys of which a member is a replica. The table may not have this many replicas yet, so it is at least
/// an even share.
fn share_of(view: &View, node: NodeId, n: ReplicationFactor) -> f64 {
    let owned = view.partitions().all().filter(|partition| view.placement_of(*partition, n).takes_writes(node));
    let present = owned.count() as f64 / f64::from(view.partitions().get());
    let even = f64::from(n.get()) / view.topology().members().len() as f64;
    present.max(even.min(1.0))
}

/// The disk of a member that does not answer, or runs a release up to 0.5.0. `None` if it has not reported it yet.
fn gossiped_disk(info: &NodeInfo) -> Option<DiskSpace> {
    let NodeInfo { disk_used_bytes, disk_available_bytes, .. } = *info;
    if disk_used_bytes == 0 && disk_available_bytes == 0 {
        return None;
    }

    let room_bytes = DiskFigures::with_default_reserve(disk_used_bytes, disk_available_bytes).copy_room_bytes(None);
    Some(DiskSpace { data_bytes: disk_used_bytes, arrived_bytes: 0, room_bytes: Some(room_bytes) })
}
