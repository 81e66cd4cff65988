//! Words the sentence that tells an operator what is wrong, for each [`Problem`] in a health report.
//!
//! A sentence has no full stop, because callers join it with other text, such as the remedy. It is written for an
//! [`Audience`], the client that asks, and leaves out the names of the buckets, keys and access tokens that this client
//! may not see.
//!
//! The main function is one table, with the problems in about the order of their declaration. Names are hidden in two
//! ways. A problem about a key, an index, a group or an access token is replaced as a whole, before the table. A
//! problem that names only buckets is reworded in its own row.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use rondo_antientropy::ReapingDelay;
use rondo_antientropy::transfer::TransferObstacle;
use rondo_api::Behind;
use rondo_ring::regions::{region_of, zone_within};
use rondo_storage::store::StoreStatus;
use rondo_text::counted;

use super::{
    Absence, Audience, BucketSet, Certificate, FullAudience, HIDDEN_BUCKET, MoveBlocker, Problem, ReplicaCapacity,
    Shortage,
};

/// The number of buckets that one sentence about quorums names.
const BUCKETS_MAX: usize = 5;

impl Problem {
    /// What is wrong, without the names that the audience may not know.
    pub(crate) fn sentence(&self, audience: &dyn Audience) -> String {
        // A problem about a key, an index, a group or an access token that the audience may not know gets a fixed
        // sentence without any names.
        if let Some(subject) = self.hidden_subject(audience) {
            return subject.placeholder().into();
        }

        let is_hidden = |bucket: &str| !audience.sees_bucket(bucket);

        match self {
            Self::Absent { member, why, .. } => format!("{member} {why}"),
            Self::NoReport { member } => format!("{member} is not responding"),
            Self::AwaitsRefill { member } => format!("{member} is waiting for a refill"),
            Self::UnderReplicated => "some partitions are not fully replicated yet".into(),
            // For example: "3 of 256 partitions of bucket carts cannot be written in eu". No `sites` means everywhere.
            Self::NoQuorum { buckets, shortage, failing, partitions, sites } => {
                let partitions = counted(partitions, "partition", "partitions");
                let buckets = bucket_set_in_words(buckets, audience);
                let verb = if *shortage == Shortage::Readers { "read" } else { "written" };
                let place = if sites.is_empty() { String::new() } else { format!(" in {}", sites.join(", ")) };
                format!("{failing} of {partitions} of {buckets} cannot be {verb}{place}")
            }
            Self::BucketLost { bucket } => {
                let bucket = if is_hidden(bucket) { "a bucket".into() } else { format!("bucket {bucket}") };
                format!("{bucket} refuses requests: some of its keys lost a majority of their replicas in a recovery")
            }
            Self::BucketConverting { bucket, .. } if is_hidden(bucket) => {
                "a bucket refuses requests while it is being converted".into()
            }
            Self::BucketConverting { bucket, copied, written, waits_for } => {
                let progress = conversion_progress_in_words(*copied, *written);
                let wait = match waits_for {
                    Some(holdup) => format!(", and it waits for {}", holdup.in_words()),
                    None => String::new(),
                };
                format!("bucket {bucket} refuses requests while it is being converted: {progress}{wait}")
            }
            // `room` is the most replicas that a key can have, and prints as "2 members" or "2 replica slots".
            Self::DefaultNTooHigh { n, room } => format!("n is {n}, but the cluster has only {room}"),
            Self::BucketNTooHigh { bucket, room, .. } if is_hidden(bucket) => {
                format!("{HIDDEN_BUCKET} wants more replicas, but the cluster has only {room}")
            }
            Self::BucketNTooHigh { bucket, n, is_linearizable, room } => {
                let kind = if *is_linearizable { "linearizable " } else { "" };
                format!("{kind}bucket {bucket} has n={n}, but the cluster has only {room}")
            }
            Self::ReapingDelayed { member, delay } => {
                format!("deleted objects stay on disk: {}", delay_in_words(member, *delay))
            }
            Self::MixedReleases { releases } => format!("the nodes run different releases: {}", releases.join(", ")),

            Self::RegionDown { region } => format!("region {region} is unreachable"),
            Self::LinkDown { one, other } => format!("the link between {one} and {other} is down"),
            Self::RegionTooSmall { region, members, slots } => {
                let slots = counted(slots, "replica slot", "replica slots");
                format!("region {region} has members for only {members} of its {slots}")
            }
            Self::RegionLags { region, seconds_max } => format!("region {region} lags by more than {seconds_max} s"),
            Self::RegionUnused { region, members } => {
                format!("region {region} has no replica slots, so nothing is stored on {}", members.join(", "))
            }
            Self::OnlyOneRegion { region, buckets, .. } => {
                let mut names = shown_names(buckets, audience);
                if names.len() < buckets.len() {
                    names.push("buckets that this access token may not see");
                }
                format!("only region {region} has replicas of {}", names.join(", "))
            }
            Self::ZonesUneven { n, member, zone, percent, fair_percent, .. } => format!(
                "the zones are uneven: with N = {n}, {member} in {} stores {percent} % of the keys instead of \
                 {fair_percent} %",
                zone_in_words(zone)
            ),
            Self::OutsideItsZone { member, actual, placed } => {
                format!("{member} runs in zone {actual}, but its replicas are placed for zone {placed}")
            }
            Self::SharedMachine { machine, members } => {
                format!("machine {machine} has several replicas of the same keys, on {}", members.join(", "))
            }

            Self::DiskAlmostFull { member, .. } => format!("the disk of {member} is almost full"),
            Self::DiskFull { member } => format!("the disk of {member} has a problem: {}", StoreStatus::DISK_FULL),
            // `missing` is a member and the disk space that it lacks.
            Self::RepairsPaused { missing } => format!(
                "{} has paused repairs and hints to keep disk space for clients: it needs at least {} more",
                missing.member,
                bytes_in_words(missing.bytes)
            ),
            Self::NoSpaceToTakeOver { missing, down } => format!(
                "{} lacks about {} of disk space to take over from {}",
                missing.member,
                bytes_in_words(missing.bytes),
                down.join(", ")
            ),
            Self::DiskFailed { member } => format!("the disk of {member} has a problem: writes to it fail"),
            Self::DiskTrouble { member, trouble } => format!("the disk of {member} has a problem: {trouble}"),
            Self::DiskHung { member, wait } => {
                format!(
                    "the disk of {member} hangs: a read, write or sync has not returned for {}",
                    time_in_words(*wait)
                )
            }
            Self::DiskSlow { member, sync } => {
                format!("the disk of {member} is slow: syncs take {}", time_in_words(*sync))
            }
            Self::DiskSlower { member, sync } => format!(
                "the disk of {member} is slow: syncs take {}, so other replicas coordinate its writes",
                time_in_words(*sync)
            ),
            Self::AllDisksSlow => "the disks of all members are slow, so writes are slow too".into(),
            Self::Stalls { member, percent } => {
                format!("the process of {member} keeps stalling: it gets no CPU for {percent} % of the time")
            }
            Self::AskedToStepDown { member } => {
                format!("{member} responds far more slowly than its peers, so other replicas coordinate its writes")
            }
            Self::Isolated { member } | Self::NarrowPath { peer: member } => {
                format!("large packets to or from {member} are lost, although small ones arrive")
            }
            Self::LowMemory { member } => format!("{member} is low on memory and refuses requests"),
            Self::WrongClock { member, error_us } => {
                let seconds = (*error_us as f64 / 1e6).abs();
                let side = if *error_us > 0 { "ahead of" } else { "behind" };
                format!("the clock of {member} is {seconds:.0} s {side} the other members")
            }
            Self::Unresolved { host, error } => format!("{host} does not resolve: {error}"),
            Self::TracesLost { member } => format!("{member} cannot export its traces"),
            Self::LogStalled { member } => format!("the program that reads the log of {member} has stalled"),
            Self::DataSetAside { member, folder } => {
                format!("the data directory of {member} contains {folder}, which holds the data of a former member")
            }

            Self::NoLongerMember => "the node that you asked is no longer a member".into(),
            Self::VotesStuck { member, .. } => {
                format!("no member can be replaced: {member} has an old disk, and too few voters are left")
            }
            Self::Behind { member, behind } => format!("{member} is behind: {}", backlog_in_words(behind)),
            Self::HintsStuck { member, target } => {
                format!("hints on {member} are stuck: {target} is up, but does not accept them")
            }
            Self::MoveStuck { member, why } => format!("a move is stuck: {}", blocker_in_words(member, why)),
            Self::IntentsStuck { member, keys } => {
                let keys = counted(keys, "key", "keys");
                format!("transactions are stuck in {keys} on {member}; requests for those keys may be rejected")
            }
            Self::DocumentsKept { member, documents, bytes, down } => {
                let documents = counted(documents, "expired document", "expired documents");
                format!("{member} keeps {documents} ({:.1} MB) while {down} is down", *bytes as f64 / 1e6)
            }

            // Releases up to 0.5.0 parse the next four sentences, so keep their form. Those releases take the word
            // after the last " in bucket " as the bucket, and use it to decide who may see the sentence.
            Self::LargeKey { member, bucket, key, mebibytes } => {
                format!("the versions of key {key:?} in bucket {bucket} take more than {mebibytes} MiB on {member}")
            }
            Self::DamagedKey { member, bucket, key } => {
                format!("key {key:?} in bucket {bucket} was damaged on {member}, and no other replica has sent a copy")
            }
            Self::IndexUnfinished { member, bucket, fields, percent } => {
                format!("{member} has built {percent} % of the index of {} in bucket {bucket}", fields.join(", "))
            }
            Self::LargeGroup { member, bucket, group, keys, bytes } => {
                let size = format!("about {} and {:.0} MB", counted(keys, "key", "keys"), *bytes as f64 / 1e6);
                format!("group {group:?} in bucket {bucket} has {size} on {member}, far more than its share")
            }

            Self::QuotaNear { bucket, .. } if is_hidden(bucket) => format!("{HIDDEN_BUCKET} is close to its quota"),
            Self::QuotaNear { bucket, quota_bytes, percent } => {
                format!("bucket {bucket} uses {percent} % of its quota of {}", bytes_in_words(*quota_bytes))
            }
            Self::QuotaReached { bucket, .. } if is_hidden(bucket) => {
                format!("{HIDDEN_BUCKET} has reached its quota, and refuses writes")
            }
            Self::QuotaReached { bucket, quota_bytes } => {
                format!("bucket {bucket} has reached its quota of {}, and refuses writes", bytes_in_words(*quota_bytes))
            }

            Self::BackupFailed { member } => format!("the last backup by {member} failed"),
            Self::NoBackup => "no backup has ever succeeded".into(),
            Self::NoBackupSinceRestore => {
                "the data is from another cluster's backup, and this cluster has none yet".into()
            }
            Self::BackupOld { hours } => format!("the last backup is {} old", counted(hours, "hour", "hours")),
            Self::BackupInconsistent { backup } => {
                format!("the last backup, {backup}, is not consistent: it may contain half of a transaction")
            }
            Self::BackupLocationForeign => {
                "a backup was refused, because its location belongs to another cluster".into()
            }
            Self::BackupUnencrypted => {
                "the last backup is not encrypted, although others in the same location are".into()
            }

            Self::TokenExpires { token, at_s, has_expired } => {
                format!("the access token {token} is in use, and {}", expiry_in_words(*at_s, *has_expired))
            }
            Self::CertificateExpires { member, certificate, at_s, has_expired } => {
                format!("the {certificate} of {member} {}", expiry_in_words(*at_s, *has_expired))
            }

            Self::PodWaits { pod, reason, .. } => format!("{pod} is waiting to stop: {reason}"),
            Self::RolloutBlocked { pods, .. } => {
                format!("the rollout is blocked by pods that are down and not updated: {}", pods.join(", "))
            }
            Self::PodsMissing { description, .. } => description.clone(),
            Self::PodForbidden { error } => format!("Kubernetes rejected a request: {error}"),

            // A problem that a member of another release has sent as text.
            Self::Worded { advice, .. } => advice.problem.clone(),
        }
    }
}

/// The sentence with all its names, for the log.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence(&FullAudience))
    }
}

/// What follows the name of the member.
impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removed => "was removed",
            Self::Down => "is down",
            Self::Failing => "is not responding",
        })
    }
}

impl fmt::Display for ReplicaCapacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Self::Members(members) => counted(members, "member", "members"),
            Self::Slots(slots) => counted(slots, "replica slot", "replica slots"),
        })
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Authority => "CA certificate",
            Self::Client => "certificate",
            Self::Peer => "peer certificate",
        })
    }
}

/// The names of those buckets that the audience may know.
fn shown_names<'a>(buckets: &'a [String], audience: &dyn Audience) -> Vec<&'a str> {
    buckets.iter().map(String::as_str).filter(|name| audience.sees_bucket(name)).collect()
}

fn bucket_set_in_words(buckets: &BucketSet, audience: &dyn Audience) -> String {
    let BucketSet::Named(names) = buckets else { return "buckets with the default N, R and W".into() };
    let names = shown_names(names, audience);

    match names.len() {
        0 => "another bucket".into(),
        1 => format!("bucket {}", names[0]),
        2..=BUCKETS_MAX => format!("buckets {}", names.join(", ")),
        all => format!("buckets {} and {} more", names[..BUCKETS_MAX].join(", "), all - BUCKETS_MAX),
    }
}

/// A conversion first copies the bucket's keys aside, and then writes them back. `written` is `None` until then.
fn conversion_progress_in_words(copied: u64, written: Option<u64>) -> String {
    match written {
        Some(written) => format!("{written} of {copied} keys are written back"),
        None => format!("{copied} keys are copied"),
    }
}

/// Why a member keeps deleted objects from being reaped.
pub(crate) fn delay_in_words(member: &str, delay: ReapingDelay) -> String {
    match delay {
        ReapingDelay::NoAnswer => format!("{member} is not responding"),
        ReapingDelay::Hint => format!("{member} is waiting for a replica to catch up"),
        ReapingDelay::Configuration => format!("{member} has not learned of a configuration change yet"),
        ReapingDelay::Incomplete => format!("{member} may be missing writes, or is still reading its disk"),
        ReapingDelay::Round => format!("{member} could not compare its data with another replica"),
        ReapingDelay::Restarted => format!("{member} has just started"),
        ReapingDelay::NotJoined => format!("{member} could not record what the replicas agreed on"),
    }
}

/// Which writes a member lacks, and whether it is catching up.
fn backlog_in_words(behind: &Behind) -> String {
    let writes = match behind.writes {
        // 0 means that the number is unknown.
        0 => "writes".into(),
        writes => format!("at least {}", counted(writes, "write", "writes")),
    };
    let size = match behind.hint_bytes {
        0 => String::new(),
        bytes => format!(" ({} of hints)", bytes_in_words(bytes)),
    };
    let trend = if behind.catching_up { "is catching up" } else { "is not catching up" };

    format!("it lacks {writes}{size} from the last {} s, and {trend}", behind.oldest_seconds.max(1))
}

/// Why a move of partitions is stuck. `this` is the name of the member that reports it.
fn blocker_in_words(this: &str, blocker: &MoveBlocker) -> String {
    match blocker {
        MoveBlocker::Copy { obstacle, peer } => {
            let peer = peer.as_deref().unwrap_or("another replica");
            match obstacle {
                TransferObstacle::NoAnswer => format!("{peer} is not responding to {this}"),
                TransferObstacle::NotInstalled => format!("{peer} has not applied the change yet"),
                TransferObstacle::Recovering => format!("{peer} is waiting for its own refill, or has damaged rows"),
                TransferObstacle::Disk => format!("{this} cannot read or write its disk"),
            }
        }
        MoveBlocker::NoSpace { missing_bytes } => format!(
            "{this} has paused its copies to keep disk space for clients, and lacks about {} to finish",
            bytes_in_words(*missing_bytes)
        ),
        MoveBlocker::Down { member } => format!("no partitions are moving, and {member} is down"),
        MoveBlocker::Unknown { minutes } => format!("no partition has moved for {minutes} minutes"),
    }
}

fn expiry_in_words(at_s: i64, has_expired: bool) -> String {
    let verb = if has_expired { "expired" } else { "expires" };
    match Timestamp::from_second(at_s) {
        Ok(time) => format!("{verb} at {time}"),
        Err(_) => verb.into(),
    }
}

/// In a cluster with regions, the full name of a zone includes its region. This names the two separately.
pub(super) fn zone_in_words(zone: &str) -> String {
    match region_of(zone) {
        Some(region) => format!("zone {} of region {region}", zone_within(zone)),
        None => format!("zone {zone}"),
    }
}

fn time_in_words(time: Duration) -> String {
    match time.as_secs() {
        0 => format!("{} ms", time.as_millis()),
        _ => format!("{:.1} s", time.as_secs_f64()),
    }
}

/// A size in decimal units, such as "1.5 GB".
pub(crate) fn bytes_in_words(bytes: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    match units.into_iter().find(|(unit, _)| bytes as f64 >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit),
        None => format!("{bytes} B"),
    }
}
