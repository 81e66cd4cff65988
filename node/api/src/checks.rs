//! The health checks of a cluster, each with its name and severity.
//!
//! A check that fails produces an [`Advice`]. `rondo status`, the console and the alerts show it
//! (`docs/guides/alerts.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Defines [`Check`] from entries of the form `Variant = "name", "severity";`. The variants and [`Check::ALL`] have the
/// same order, so a variant's discriminant is its index in that list.
macro_rules! checks {
    ($($(#[$what:meta])* $check:ident = $name:literal, $severity:literal;)*) => {
        /// Something that can be wrong with a cluster or a node.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Check {
            $($(#[$what])* $check,)*
        }

        impl Check {
            /// Every check, with its name and severity.
            pub const ALL: &[(&str, &str)] = &[$(($name, $severity)),*];

            /// The check with this name. `None` if this release has no such check.
            pub fn named(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$check),)*
                    _ => None,
                }
            }
        }
    };
}

checks! {
    /// Some keys have too few replicas for the R or W of their bucket.
    Quorum = "quorum", "critical";

    /// A member is down, or does not answer.
    Member = "member", "warning";

    /// The StatefulSet has no pods for members that have data, a broken pod blocks a rollout, or a pod lacks a
    /// permission.
    Pods = "pods", "warning";

    /// A pod was told to stop, and waits because that would cost some keys their quorum or their only copy.
    Stopping = "stopping", "warning";

    /// A replication factor (N) is above the number of members.
    Owners = "owners", "warning";

    /// A bucket is in only one of several regions, or members are in a region without replica slots.
    Regions = "regions", "warning";

    /// Replicas of the same keys share a machine, or a member runs outside its zone.
    Placement = "placement", "warning";

    /// A member stores more than its share, because its zone is too small.
    Zones = "zones", "info";

    /// A disk has little room left.
    Space = "space", "warning";

    /// A bucket uses most of its quota.
    Quota = "quota", "warning";

    /// A bucket has reached its quota, and refuses writes.
    QuotaReached = "quota_reached", "warning";

    /// A bucket refuses requests, because it is being converted.
    Conversion = "conversion", "warning";

    /// A disk fails, or its data is incomplete.
    Disk = "disk", "warning";

    /// The syncs of a disk are slow.
    SlowDisk = "slow_disk", "warning";

    /// A write or a sync does not return.
    HungDisk = "hung_disk", "warning";

    /// A process keeps stalling: it is starved of CPU, swapped out or paused. Or it responds far more slowly than the
    /// others.
    Stalls = "stalls", "warning";

    /// Large packets are lost on the path to a member, and small ones arrive.
    Network = "network", "warning";

    /// The name of another node does not resolve.
    Names = "names", "warning";

    /// Partitions should move, and do not.
    Move = "move", "warning";

    /// A member answers, but lacks writes that other members have.
    Behind = "behind", "warning";

    /// Hints do not reach a member that is up.
    Hints = "hints", "warning";

    /// Keys stay locked by the intents of transactions that can be neither completed nor undone.
    Intents = "intents", "warning";

    /// Deleted objects stay on the disks.
    Reaping = "reaping", "warning";

    /// A key has very large siblings, or a row that could not be decoded.
    Keys = "keys", "warning";

    /// A clock differs from those of most members.
    Clock = "clock", "warning";

    /// A certificate expires soon, or has expired.
    Certificate = "certificate", "warning";

    /// An access token that is in use expires soon, or has expired.
    Token = "token", "warning";

    /// A node refuses requests for lack of memory.
    Memory = "memory", "warning";

    /// Traces or lines of the log do not reach their reader.
    Export = "export", "warning";

    /// No backup has succeeded yet, the last attempt has failed, or it lacked its encryption.
    Backup = "backup", "warning";

    /// The last backup may have half of a transaction.
    BackupConsistency = "backup_consistency", "warning";

    /// The last backup is too old.
    BackupAge = "backup_age", "warning";

    /// A node is building an index.
    Index = "index", "info";

    /// A data directory still has a folder in which the data of a former member was set aside.
    Aside = "aside", "info";

    /// The nodes run different releases.
    Releases = "releases", "info";

    /// A group (the keys that share a partition key) is far larger than its share.
    Group = "group", "info";
}

impl Check {
    /// The name of this check, as in [`Advice::check`].
    pub fn name(self) -> &'static str {
        let (name, _severity) = Self::ALL[self as usize];
        name
    }

    /// Builds the advice for a failure of this check. Both texts are sentences without a full stop.
    pub fn advice(self, problem: impl Into<String>, remedy: impl Into<String>) -> Advice {
        let (name, severity) = Self::ALL[self as usize];
        Advice { check: name.into(), severity: severity.into(), problem: problem.into(), remedy: remedy.into() }
    }
}

// Nodes also send this type to each other, encoded with postcard, so the order of its fields is a wire format.
/// A problem, and what to do about it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline, extend("additionalProperties" = true))]
pub struct Advice {
    /// The name of the check, as in the metric `rondo_check_failing`. Empty from release 0.1.0.
    #[serde(default)]
    pub check: String,

    /// `critical`, `warning` or `info`.
    #[serde(default)]
    #[schemars(extend("enum" = ["critical", "warning", "info"]))]
    pub severity: String,

    /// What is wrong.
    pub problem: String,

    /// What an operator can do.
    pub remedy: String,
}

impl Advice {
    /// Whether requests of clients fail because of the problem.
    pub fn is_critical(&self) -> bool {
        self.severity == "critical"
    }
}
