//! Defines `Problem`, which lists everything that can be wrong with a cluster or a member. `rondo status` shows these
//! problems.
//!
//! The health checks produce [`Problem`]s, and the rules for the cluster's verdict match on them. A problem becomes
//! text only at the end: a *sentence* that says what is wrong (`problem/sentence.rs`), and a *remedy*
//! (`problem/remedy.rs`). The text depends on its reader, the [`Audience`], whose access token may not see every bucket
//! or key. No rule looks at the text.
//!
//! Members send their problems to each other by the names of the variants and fields (`problem/wire.rs`). So a new
//! variant can go anywhere, and a released one must keep its names and its meaning.
//!
//! Three methods say how a problem affects the *verdict*, the overall health of the cluster. Each includes the one
//! before it, except that `is_reason` leaves out `NoQuorum`:
//!
//! | method | meaning | example |
//! |---|---|---|
//! | `stores_nothing` | the member counts for no write quorum | `DiskFull` |
//! | `degrades` | the cluster is not healthy, even if all replicas respond | `LinkDown` |
//! | `is_reason` | the status names it as a cause of bad health | `Absent` |
//!
//! For most problems, such as `BackupOld`, all three are false, and the status only shows advice.

mod remedy;
mod sentence;
mod space;
mod subject;
#[cfg(test)]
mod tests;
mod wire;

use std::time::Duration;

use rondo_antientropy::ReapingDelay;
use rondo_antientropy::transfer::TransferObstacle;
use rondo_api::{Advice, Behind, Check};
use rondo_coordinator::WaitReason;
use serde::{Deserialize, Serialize};

pub(crate) use sentence::{bytes_in_words, delay_in_words};
pub use space::{DoesNotFit, MissingSpace};
pub use subject::{Audience, Subject};
pub(crate) use subject::{FullAudience, HIDDEN_BUCKET};

/// The zone of a node whose settings name none.
pub(crate) const UNSET_ZONE: &str = "default";

/// Something that an operator should look at. Members, regions and buckets are given by their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Problem {
    // Members and quorums, as seen by the node that serves the request for the status.
    /// A member does not serve. `down` has all members that are down, and `way_out` says how to continue without them.
    Absent { member: String, why: Absence, way_out: WayOut, down: Vec<String> },
    /// A member has not responded to the request for its problems.
    NoReport { member: String },
    /// A member is waiting for a refill, so its reads do not count in some partitions, and requests fail.
    AwaitsRefill { member: String },
    /// A member answers, but lacks writes.
    Behind { member: String, behind: Behind },
    /// Some partitions lack a replica, and no other problem says why.
    UnderReplicated,
    /// Requests to these buckets fail in `failing` of all `partitions`, for clients in `sites`. An empty list means all
    /// sites.
    NoQuorum { buckets: BucketSet, shortage: Shortage, failing: usize, partitions: usize, sites: Vec<String> },
    /// `rondo recover`, which continues the cluster without permanently lost members, gave up most replicas of some
    /// keys of a linearizable bucket.
    BucketLost { bucket: String },
    /// A bucket refuses clients during its *conversion* to another mode or N, which copies its keys aside and then
    /// writes them back. `copied` and `written` count the keys of these two steps. `written` is `None` before the
    /// second.
    BucketConverting { bucket: String, copied: u64, written: Option<u64>, waits_for: Option<WaitReason> },
    /// The cluster is too small for the default N.
    DefaultNTooHigh { n: u8, room: ReplicaCapacity },
    /// The cluster is too small for the N of a bucket.
    BucketNTooHigh { bucket: String, n: u8, is_linearizable: bool, room: ReplicaCapacity },
    /// Deleted objects cannot be reaped because of a member.
    ReapingDelayed { member: String, delay: ReapingDelay },
    /// The members run different releases.
    MixedReleases { releases: Vec<String> },

    // Regions and zones.
    /// All members of a region are down.
    RegionDown { region: String },
    /// Two regions are up, but cannot reach each other.
    LinkDown { one: String, other: String },
    /// A region has fewer members than replica slots.
    RegionTooSmall { region: String, members: usize, slots: u8 },
    /// A region is behind by more than this limit.
    RegionLags { region: String, seconds_max: u64 },
    /// These members are in a region without replica slots.
    RegionUnused { region: String, members: Vec<String> },
    /// These buckets have all their replicas in one of several regions.
    OnlyOneRegion { region: String, buckets: Vec<String>, default_n: u8 },
    /// A member stores more than its share, which these new nodes would correct.
    ZonesUneven { n: u8, member: String, zone: String, percent: u32, fair_percent: u32, additions: Vec<NewNodes> },
    /// A member runs in the zone `actual`, but its replicas are placed as if it were in the zone `placed`.
    OutsideItsZone { member: String, actual: String, placed: String },
    /// These members run on one machine, and have replicas of the same keys.
    SharedMachine { machine: String, members: Vec<String> },

    // Disks and processes.
    /// A disk has little room left. Adding the nodes in `relief` would take data from it.
    DiskAlmostFull { member: String, relief: Option<NewNodes> },
    /// A disk refuses writes for lack of space.
    DiskFull { member: String },
    /// A member refuses repairs and keeps no hints, so that clients can have the rest of its disk.
    RepairsPaused { missing: MissingSpace },
    /// A member would have no room for its share of the data if the members that are down were removed.
    NoSpaceToTakeOver { missing: MissingSpace, down: Vec<String> },
    /// The last write to a disk has failed.
    DiskFailed { member: String },
    /// A read, write or sync has not returned for this long.
    DiskHung { member: String, wait: Duration },
    /// Syncs take this long.
    DiskSlow { member: String, sync: Duration },
    /// Like `DiskSlow`, but the member is so much slower than its peers that it lets other replicas coordinate its
    /// writes.
    DiskSlower { member: String, sync: Duration },
    /// Every member has a slow or hung disk.
    AllDisksSlow,
    /// A store accepts writes, but has damaged or incomplete data. `trouble` is the store's own description.
    DiskTrouble { member: String, trouble: String },
    /// A process gets no CPU for this share of the time.
    Stalls { member: String, percent: u8 },
    /// A member is so slow that its peers keep asking it to let other replicas coordinate its writes.
    AskedToStepDown { member: String },
    /// Large packets are lost between a member and all of its peers.
    Isolated { member: String },
    /// Large packets are lost between the member that reports this and one of its peers.
    NarrowPath { peer: String },
    /// A member refuses requests for lack of memory.
    LowMemory { member: String },
    /// A clock is ahead of the others by this much, or behind them if it is negative.
    WrongClock { member: String, error_us: i64 },
    /// The host name of a peer does not resolve.
    Unresolved { host: String, error: String },
    /// The traces of a member do not reach their collector.
    TracesLost { member: String },
    /// The program that reads a member's log has stopped taking lines.
    LogStalled { member: String },
    /// A data directory still has a folder in which the data of a former member was set aside.
    DataSetAside { member: String, folder: String },

    // Work that is stuck.
    /// The node that serves the request for the status has left the cluster, and hands over its last data.
    NoLongerMember,
    /// A member that has started on an old copy of its disk cannot act as a voter again while these members are down.
    VotesStuck { member: String, down: Vec<String> },
    /// `target` is up, but does not accept the hints that `member` keeps for it.
    HintsStuck { member: String, target: String },
    /// Partitions should move, and do not.
    MoveStuck { member: String, why: MoveBlocker },
    /// This many keys still have the intents of unfinished transactions.
    IntentsStuck { member: String, keys: u64 },
    /// A member cannot reap its expired documents while another one is down.
    DocumentsKept { member: String, documents: u64, bytes: u64, down: String },

    // Data.
    /// The versions of a key are very large.
    LargeKey { member: String, bucket: String, key: String, mebibytes: usize },
    /// A key could not be decoded, and has not been repaired.
    DamagedKey { member: String, bucket: String, key: String },
    /// A member is building the index of these fields.
    IndexUnfinished { member: String, bucket: String, fields: Vec<String>, percent: u8 },
    /// A group of keys is far larger than its share.
    LargeGroup { member: String, bucket: String, group: String, keys: u64, bytes: u64 },
    /// A bucket uses most of its quota.
    QuotaNear { bucket: String, quota_bytes: u64, percent: u8 },
    /// A bucket has reached its quota.
    QuotaReached { bucket: String, quota_bytes: u64 },

    // Backups. These name no location, because any client reads them.
    /// The last backup that a member took has failed.
    BackupFailed { member: String },
    /// No backup has ever succeeded.
    NoBackup,
    /// The data was restored from another cluster, and has no backup of its own.
    NoBackupSinceRestore,
    /// The last backup is too old.
    BackupOld { hours: u64 },
    /// The last backup may have half of a transaction.
    BackupInconsistent { backup: String },
    /// A backup was refused, because its location belongs to another cluster.
    BackupLocationForeign,
    /// The last backup is not encrypted, unlike others in its location.
    BackupUnencrypted,

    // Credentials. Times are in seconds since 1970.
    /// An access token that is in use expires soon, or has expired. This names no member, so that the reports of all
    /// members count as one problem.
    TokenExpires { token: String, at_s: i64, has_expired: bool },
    /// A certificate expires soon, or has expired.
    CertificateExpires { member: String, certificate: Certificate, at_s: i64, has_expired: bool },

    // Kubernetes.
    /// A pod was told to stop, and waits.
    PodWaits { pod: String, namespace: String, reason: String },
    /// A rollout waits for pods that are down and still have an old template.
    RolloutBlocked { pods: Vec<String>, namespace: String },
    /// The StatefulSet has no pods for some members. The crate `rondo-kubernetes` describes that.
    PodsMissing { description: String, remedy: String },
    /// A pod lacks a permission.
    PodForbidden { error: String },

    /// A problem from a member of another release, which this release knows only by its text. `subject` says which
    /// readers may see that text. The two flags are what the sender's methods `stores_nothing` and `degrades` have
    /// returned.
    Worded { advice: Advice, subject: Option<Subject>, stores_nothing: bool, degrades: bool },
}

/// Why a member does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Absence {
    /// It was declared lost, and its replicas are being rebuilt.
    Removed,
    /// Gossip has declared it down.
    Down,
    /// It fails the requests of this node.
    Failing,
}

/// How an operator can continue without the members that are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WayOut {
    /// `rondo remove`.
    Remove,
    /// Starting empty nodes with the same names, because too few members would remain, or their disks are too small.
    Replace,
    /// `rondo recover`, because too few voters or regions are left, or because the operator has to confirm a loss.
    Recover,
}

/// Buckets with the same replicas and quorums.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketSet {
    /// Those with the default N, R and W.
    Defaults,
    /// Those with these names.
    Named(Vec<String>),
}

/// Which replicas a partition has too few of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shortage {
    /// Replicas that answer and have the data, so reads fail.
    Readers,
    /// Replicas that answer, so writes fail.
    Writers,
    /// Replicas that can store a write, although enough of them answer.
    Disks,
}

/// The most replicas that a key can have in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaCapacity {
    /// The number of members, in a cluster without regions.
    Members(usize),
    /// The number of replica slots that have a member.
    Slots(usize),
}

/// Nodes that an operator should add.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewNodes {
    /// How many.
    pub count: usize,
    /// The weight of each.
    pub weight: u32,
    /// Their zone, with its region. `None` in a cluster without zones.
    pub zone: Option<String>,
}

/// What holds up a *move*: the copying of partitions to their new replicas after the topology has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum MoveBlocker {
    /// A copy to or from this peer meets an obstacle.
    Copy { obstacle: TransferObstacle, peer: Option<String> },
    /// The disk has reached the limit for copies, and lacks about this much for the rest of the move.
    NoSpace { missing_bytes: u64 },
    /// No copy is under way, and this member is down.
    Down { member: String },
    /// Nothing has moved for this long, without a known cause.
    Unknown { minutes: u64 },
}

/// The certificates of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Certificate {
    /// The certificate of the CA that signs the peer certificates.
    Authority,
    /// The certificate that clients see.
    Client,
    /// The certificate that other nodes see.
    Peer,
}

impl Problem {
    /// The *check* that finds this problem: the category under which the API reports it, and which decides its
    /// severity. `None` for a `Worded` problem whose check only a later release has.
    pub fn check(&self) -> Option<Check> {
        let check = match self {
            Self::NoQuorum { .. } | Self::BucketLost { .. } => Check::Quorum,
            Self::Absent { .. }
            | Self::NoReport { .. }
            | Self::UnderReplicated
            | Self::RegionDown { .. }
            | Self::LinkDown { .. }
            | Self::NoLongerMember
            | Self::VotesStuck { .. } => Check::Member,
            Self::DefaultNTooHigh { .. } | Self::BucketNTooHigh { .. } | Self::RegionTooSmall { .. } => Check::Owners,
            Self::ReapingDelayed { .. } | Self::DocumentsKept { .. } => Check::Reaping,
            Self::Behind { .. } => Check::Behind,
            Self::MixedReleases { .. } => Check::Releases,
            Self::RegionLags { .. } | Self::HintsStuck { .. } => Check::Hints,
            Self::RegionUnused { .. } | Self::OnlyOneRegion { .. } => Check::Regions,
            Self::ZonesUneven { .. } => Check::Zones,
            Self::OutsideItsZone { .. } | Self::SharedMachine { .. } => Check::Placement,
            Self::DiskAlmostFull { .. } | Self::RepairsPaused { .. } | Self::NoSpaceToTakeOver { .. } => Check::Space,
            Self::DiskFull { .. } | Self::DiskFailed { .. } | Self::DiskTrouble { .. } | Self::AwaitsRefill { .. } => {
                Check::Disk
            }
            Self::DiskHung { .. } => Check::HungDisk,
            Self::DiskSlow { .. } | Self::DiskSlower { .. } | Self::AllDisksSlow => Check::SlowDisk,
            Self::Stalls { .. } | Self::AskedToStepDown { .. } => Check::Stalls,
            Self::Isolated { .. } | Self::NarrowPath { .. } => Check::Network,
            Self::LowMemory { .. } => Check::Memory,
            Self::WrongClock { .. } => Check::Clock,
            Self::Unresolved { .. } => Check::Names,
            Self::TracesLost { .. } | Self::LogStalled { .. } => Check::Export,
            Self::DataSetAside { .. } => Check::Aside,
            Self::MoveStuck { .. } => Check::Move,
            Self::IntentsStuck { .. } => Check::Intents,
            Self::LargeKey { .. } | Self::DamagedKey { .. } => Check::Keys,
            Self::IndexUnfinished { .. } => Check::Index,
            Self::LargeGroup { .. } => Check::Group,
            Self::BucketConverting { .. } => Check::Conversion,
            Self::QuotaNear { .. } => Check::Quota,
            Self::QuotaReached { .. } => Check::QuotaReached,
            Self::BackupFailed { .. }
            | Self::NoBackup
            | Self::NoBackupSinceRestore
            | Self::BackupLocationForeign
            | Self::BackupUnencrypted => Check::Backup,
            Self::BackupOld { .. } => Check::BackupAge,
            Self::BackupInconsistent { .. } => Check::BackupConsistency,
            Self::TokenExpires { .. } => Check::Token,
            Self::CertificateExpires { .. } => Check::Certificate,
            Self::PodWaits { .. } => Check::Stopping,
            Self::RolloutBlocked { .. } | Self::PodsMissing { .. } | Self::PodForbidden { .. } => Check::Pods,
            Self::Worded { advice, .. } => return Check::named(&advice.check),
        };
        Some(check)
    }

    /// The name of the check that finds this problem, even if only a later release has that check.
    pub fn check_name(&self) -> &str {
        match self {
            Self::Worded { advice, .. } => &advice.check,
            _ => self.check().map_or("", Check::name),
        }
    }

    /// Whether the member with this problem can store nothing. It then counts for no write quorum.
    ///
    /// A member that is merely slow still counts, because a request that needs it waits for it.
    pub fn stores_nothing(&self) -> bool {
        match self {
            Self::DiskFull { .. } | Self::DiskFailed { .. } | Self::DiskHung { .. } | Self::Isolated { .. } => true,
            Self::Worded { stores_nothing, .. } => *stores_nothing,
            _ => false,
        }
    }

    /// Whether a cluster with this problem is not healthy, even if all replicas answer.
    pub fn degrades(&self) -> bool {
        if self.stores_nothing() {
            return true;
        }

        match self {
            Self::NoQuorum { .. }
            | Self::Behind { .. }
            | Self::BucketLost { .. }
            | Self::BucketConverting { .. }
            | Self::DefaultNTooHigh { .. }
            | Self::BucketNTooHigh { .. }
            | Self::LinkDown { .. }
            | Self::NarrowPath { .. } => true,
            Self::Worded { degrades, .. } => *degrades,
            _ => false,
        }
    }

    /// Whether the status lists this problem among the reasons why a cluster is not healthy.
    pub fn is_reason(&self) -> bool {
        match self {
            // A missing quorum is the effect of other problems, not a cause.
            Self::NoQuorum { .. } => false,
            Self::Absent { .. } | Self::AwaitsRefill { .. } | Self::UnderReplicated => true,
            _ => self.degrades(),
        }
    }

    /// The problem as text, without the names that the audience may not know. The problem itself is never hidden, so that
    /// the verdict is the same for every client.
    pub fn advice(&self, audience: &dyn Audience) -> Advice {
        let problem = self.sentence(audience);
        let remedy = self.remedy(audience);

        if let Self::Worded { advice, .. } = self {
            return Advice { problem, remedy, ..advice.clone() };
        }

        let check = self.check().expect("invariant: only a worded problem can lack a check");
        check.advice(problem, remedy)
    }

    /// The sentence and the remedy in one line, for a reader who may see everything.
    pub fn with_remedy(&self) -> String {
        format!("{self}. {}", self.remedy(&FullAudience))
    }
}
