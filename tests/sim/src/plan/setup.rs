//! What a seed draws before the run: the cluster, its buckets, its clients and its faults.

use std::time::Duration;

use rondo_gossip::upgrade::UpgradeOptions;
use rondo_model::{Kind, Workload};
use rondo_ring::{ClusterVersion, ReplicationFactor};
use rondo_storage::Key;

use crate::history::At;
use crate::plan::faults::{Fault, FaultPlan};
use crate::plan::geography::{Geography, RegionChange};
use crate::plan::incidents::Step;
use crate::plan::members::{MemberChange, MemberPlan};
use crate::plan::transactions::TransactionPlan;

/// The setup of one run.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The name of the kind of run that has drawn this.
    pub kind: &'static str,
    /// The seed that all of this comes from.
    pub seed: u64,
    /// The name of a defect that all nodes have, or an empty one ([`rondo_simulation::mutant`]).
    pub mutant: &'static str,
    /// The name of an invariant whose violation ends the run at once, or an empty one.
    pub ends_with: &'static str,
    /// Whether the report has the events and the logs of the nodes as text.
    pub is_readable: bool,
    /// Number of nodes at the beginning.
    pub nodes: usize,
    /// Number of partitions. There are few, so that most of them have keys.
    pub partitions: u16,
    /// Number of zones, 1 to 3. Nodes are dealt to them in turn.
    pub zones: usize,
    /// The data centres, if there are several.
    pub geography: Option<Geography>,
    /// N with which the cluster is founded.
    pub n: u8,
    /// How often the replicas agree on the rows that can go.
    pub reap_interval: Duration,
    /// How often two replicas compare their data.
    pub compare_interval: Duration,
    /// The room for hints on each node, if it is not the default.
    pub hint_bytes: Option<u64>,
    /// The buckets.
    pub buckets: Vec<BucketPlan>,
    /// Number of clients. Each has one request at a time.
    pub clients: usize,
    /// Mean time between an answer and the next request of a client.
    pub think: Duration,
    /// Writes per thousand requests. A tenth of the other requests are listings.
    pub writes: u64,
    /// The time at which the clients stop writing. `None` in all drawn setups.
    pub writes_until: Option<Duration>,
    /// Deletes per thousand writes.
    pub deletes: u64,
    /// Reads and writes per thousand that use a sloppy quorum.
    pub sloppy: u64,
    /// Acknowledged writes, per thousand, that their client reads next, with the lowest R that must find them.
    pub reads_back: u64,
    /// Whether an operator changes properties and access tokens.
    pub changes_catalogue: bool,
    /// Whether the members disagree about a bucket and a token before their upgrade.
    pub splits_registries: bool,
    /// Whether old disks have begun a second branch of the catalogue before the run.
    pub forks_catalogue: bool,
    /// Number of further buckets that get a property and are reset, one after the other.
    pub resets: u32,
    /// Mean time between two new buckets whose mode changes while a client writes to them.
    pub races: Option<Duration>,
    /// What the clients of the reference model do. They have buckets of their own.
    pub workload: Option<Workload>,
    /// Whether the run goes on until their deleted keys have left the disks. Those remember requests for minutes.
    pub outlasts_receipts: bool,
    /// Whether the buckets of the workload get indexes, which a further client queries.
    pub has_queries: bool,
    /// If these buckets keep their changes, the mean time between two requests of a follower. An operator then also changes the
    /// properties of all followed buckets.
    pub follows_all: Option<Duration>,
    /// The clients of transactions.
    pub transactions: Option<TransactionPlan>,
    /// How far the wall clock of a node is off at most, until it jumps.
    pub clock_error: Duration,
    /// The faults.
    pub plan: FaultPlan,
    /// Faults that meet. A run with these is [left to the advice](crate::advised) of the status. It has a client of its own, and
    /// its `heals_at` counts from the last incident.
    pub incidents: Vec<Step>,
    /// The changes of the members.
    pub members: MemberPlan,
    /// The settings of the new release, if the nodes get one.
    pub upgrade: Option<UpgradeOptions>,
    /// The releases before that upgrade, each as its highest cluster version. The nodes get them in turn.
    pub earlier_releases: &'static [ClusterVersion],
    /// Time at which the faults and the changes end.
    pub heals_at: At,
    /// Time after that in which every partition that can move has moved.
    pub rests_within: Duration,
}

/// A bucket of a run.
#[derive(Clone, Debug, Default)]
pub struct BucketPlan {
    /// Its name.
    pub name: &'static str,
    /// Its first N.
    pub n: u8,
    /// Its keys. There are few, so that clients contend for them.
    pub keys: Vec<Key>,
    /// Whether its keys are registers.
    pub is_linearizable: bool,
    /// Whether their leaders have leases.
    pub leases: bool,
    /// Whether a client watches it.
    pub is_watched: bool,
    /// If it keeps its changes, the mean time between two requests of a client for them.
    pub followed_every: Option<Duration>,
    /// When it gets its properties. `None`: before the clients and the faults begin.
    pub created_at: Option<At>,
    /// The times from which it is to have another N, in order.
    pub resizes: Vec<(At, u8)>,
    /// Whether it has the default N, with which the cluster must be founded. Its resizes then change the default.
    pub has_default_n: bool,
    /// Set during the run, once its first properties were acknowledged.
    pub(crate) exists: bool,
}

pub(crate) fn factor(n: u8) -> ReplicationFactor {
    ReplicationFactor::new(n).expect("1 to 9")
}

impl BucketPlan {
    /// An eventual bucket with this many keys.
    #[must_use]
    pub fn new(name: &'static str, n: u8, keys: usize) -> Self {
        let key = |number| Key::new(name, &format!("k{number}")).expect("a valid key");
        Self { name, n, keys: (0..keys).map(key).collect(), ..Self::default() }
    }

    /// The N that the bucket is to have at this time.
    pub(crate) fn wanted_n(&self, now: At) -> u8 {
        self.resizes.iter().rfind(|(at, _)| *at <= now).map_or(self.n, |(_, n)| *n)
    }
}

impl Setup {
    /// Returns whether the run has planned changes, and no faults. Then no request may fail.
    pub(crate) fn is_calm(&self) -> bool {
        self.plan.is_calm()
            && self.upgrade.is_none()
            && self.members.is_planned()
            && self.is_moving()
            && matches!(self.region_change(), None | Some(RegionChange::Gain | RegionChange::GiveUp(_)))
    }

    pub(crate) fn region_change(&self) -> Option<RegionChange> {
        self.geography?.change
    }

    /// Returns whether all replicas always answer.
    pub(crate) fn is_healthy(&self) -> bool {
        self.plan.is_calm() && self.upgrade.is_none() && !self.is_moving()
    }

    /// Returns whether each node always reaches a majority of the replicas in time. Then no request on a register may fail.
    pub(crate) fn has_only_broken_links(&self) -> bool {
        matches!(self.plan.faults[..], [(Fault::BrokenLink, _)])
    }

    /// Returns whether partitions change hands.
    pub(crate) fn is_moving(&self) -> bool {
        !self.members.changes.is_empty()
            || self.region_change().is_some()
            || self.buckets.iter().any(|bucket| !bucket.resizes.is_empty())
    }

    /// Returns whether any bucket ever has a single replica for each key.
    pub(crate) fn has_only_copies(&self) -> bool {
        self.factors().any(|n| n == 1)
    }

    /// The greatest N that any bucket ever has.
    pub(crate) fn n_max(&self) -> u8 {
        self.factors().fold(1, u8::max)
    }

    fn factors(&self) -> impl Iterator<Item = u8> {
        let all = self.buckets.iter().flat_map(|bucket| bucket.resizes.iter().map(|(_, n)| *n).chain([bucket.n]));
        all.chain([self.n])
    }

    pub(crate) fn bucket(&self, key: &Key) -> &BucketPlan {
        self.buckets.iter().find(|bucket| bucket.name == key.bucket()).expect("the key of a planned bucket")
    }

    /// The keys of the eventual buckets.
    pub(crate) fn keys(&self) -> Vec<Key> {
        self.buckets.iter().filter(|bucket| !bucket.is_linearizable).flat_map(|bucket| bucket.keys.clone()).collect()
    }

    /// The keys of the linearizable buckets.
    pub(crate) fn registers(&self) -> Vec<Key> {
        self.buckets.iter().filter(|bucket| bucket.is_linearizable).flat_map(|bucket| bucket.keys.clone()).collect()
    }

    /// Returns whether any client uses a linearizable bucket.
    pub(crate) fn has_registers(&self) -> bool {
        let mut modelled = self.workload.iter().flat_map(|workload| &workload.buckets);
        self.races.is_some()
            || self.transactions.is_some()
            || !self.registers().is_empty()
            || modelled.any(|bucket| bucket.kind == Kind::Linearizable)
    }

    /// The number of replicas of a key, unless that changes.
    pub(crate) fn fixed_n(&self, key: &Key) -> Option<u8> {
        let bucket = self.bucket(key);
        let may_shrink = self.members.changes.iter().any(|(_, change)| *change == MemberChange::Recover);
        (bucket.resizes.is_empty() && !may_shrink && usize::from(bucket.n) <= self.nodes).then_some(bucket.n)
    }

    /// Returns whether a key is never deleted. Once written, it must be in every listing.
    pub(crate) fn stays(&self, key: &Key) -> bool {
        self.deletes == 0 || self.bucket(key).keys.iter().step_by(3).any(|one| one == key)
    }
}
