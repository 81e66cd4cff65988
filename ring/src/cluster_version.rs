//! The cluster version: which formats and features the members may use (docs/guides/upgrading.md).
//!
//! During a rolling upgrade, members run different releases, and a new one must not send or store anything that an old
//! one cannot read. So each new format or feature has a constant here, with the first version that allows it. Several
//! constants share a number if they came with the same release. The topology holds the version that is in force.
//!
//! The constants are a record of features from all over the code, and each comment only names its feature. To see what
//! a version permits in detail, search for the uses of its constant.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ReplicationFactor;

/// The formats and features that every member of a cluster knows. The voters raise it.
///
/// Code that sends or stores something that the previous release cannot read adds a constant here with the number of
/// [`HIGHEST`](Self::HIGHEST), and writes the new form only if `view.cluster_version() >= ClusterVersion::THAT`. It
/// always reads both forms, because the members learn of the decision at different times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterVersion(pub u8);

impl ClusterVersion {
    /// Release 0.1.0. Its messages and files name no version, so this is the default.
    pub const FIRST: Self = Self(6);

    /// Release 0.2.0: topologies have a version, and the event history has upgrades.
    pub const UPGRADES: Self = Self(7);
    /// Release 0.2.0: the voters decide on bucket properties and tokens, and objects have generations.
    pub const CATALOGUE: Self = Self(7);
    /// Release 0.2.0: writes can edit JSON. Buckets of documents need the catalogue.
    pub const DOCUMENTS: Self = Self(7);
    /// Release 0.2.0: versions say whether they are plain overwrites, and can get a new TTL.
    pub const OVERWRITES: Self = Self(7);
    /// Release 0.2.0: replicas list folders, ranges and in reverse, and report values that expire.
    pub const SELECTIONS: Self = Self(7);
    /// Release 0.2.0: tokens can have the scope `backup`.
    pub const BACKUP_SCOPE: Self = Self(7);
    /// Release 0.2.0: the storage engine keeps large values apart from their keys.
    pub const VALUE_TABLES: Self = Self(7);

    /// Release 0.3.0: the formats that keep retried writes, TTLs and documents exact.
    pub const EXACT_WRITES: Self = Self(8);
    /// Release 0.3.0: registers accept increments with bounds, and JSON Patches.
    pub const GUARDED_EDITS: Self = Self(8);
    /// Release 0.3.0: a topology remembers the members that have gone.
    pub const FORMER_MEMBERS: Self = Self(8);
    /// Release 0.3.0: a node that starts asks the members for the time.
    pub const CONFIRMED_TIME: Self = Self(8);
    /// Release 0.3.0: the catalogue remembers the tokens that were revoked or replaced.
    pub const ENDED_TOKENS: Self = Self(8);
    /// Release 0.3.0: members have regions, and a topology has their replica slots.
    pub const REGIONS: Self = Self(8);

    /// Release 0.4.0: the entries of an array in an index name their neighbours, and expired documents have no entries.
    pub const LEAN_INDEXES: Self = Self(9);
    /// Release 0.4.0: an index can have options, and begin with the group of a key.
    pub const INDEX_OPTIONS: Self = Self(9);
    /// Release 0.4.0: replacements and backups continue while a region is unreachable.
    pub const ABSENT_REGIONS: Self = Self(9);
    /// Release 0.4.0: a topology remembers the recoveries that gave up a majority of a partition's replicas.
    pub const LOSSES: Self = Self(9);
    /// Release 0.4.0: a row that moves keeps its position in the change feed.
    pub const ORIGINS: Self = Self(9);
    /// Release 0.4.0: a watch can resume between two changes with the same stamp, and from the field `resume` of an
    /// event.
    pub const EXACT_PLACES: Self = Self(9);
    /// Release 0.4.0: hashes that decide whether a write changes anything have 64 bits.
    pub const LONG_HASHES: Self = Self(9);
    /// Release 0.4.0: receipts name the positions of lines in their batch, and one write can store several versions.
    pub const EXACT_BATCHES: Self = Self(9);
    /// Release 0.4.0: a store notes on disk up to when it has removed receipts with their rows.
    pub const REMOVED_RECEIPTS: Self = Self(9);
    /// Release 0.4.0: replicas confirm a version of a register without getting it again, and show how quick their
    /// disks are. A forwarded request on a register says when it began.
    pub const CONFIRMATIONS: Self = Self(9);
    /// Release 0.4.0: a JSON Patch can compute numbers, a condition can test fields, and a renewal can remove a TTL.
    pub const RICH_UPDATES: Self = Self(9);
    /// Release 0.4.0: a key can have nine replicas, and the regions nine replica slots.
    pub const NINE_COPIES: Self = Self(9);
    /// Release 0.4.0: the catalogue has the default N, R and W, and a resize can change that N.
    pub const CHANGING_DEFAULTS: Self = Self(9);
    /// Release 0.4.0: registers can have the intents of transactions.
    pub const TRANSACTIONS: Self = Self(9);
    /// Release 0.4.0: buckets can have [groups](crate::KeyGroup). Earlier releases treat their rows as damaged.
    pub const GROUPS: Self = Self(9);

    /// Release 0.5.0: a leader can ask replicas with full disks to store a version in their reserve.
    pub const RESERVE_WRITES: Self = Self(10);
    /// Release 0.5.0: a node that keeps stalling is asked to step down.
    pub const STEPPING_DOWN: Self = Self(10);
    /// Release 0.5.0: every member accepts the ETag of a missing key in a condition.
    pub const ABSENT_ETAGS: Self = Self(10);
    /// Release 0.5.0: buckets and the defaults have the property `strict`.
    pub const STRICT_BUCKETS: Self = Self(10);
    /// Release 0.5.0: buckets have the property `quota`, and members tell each other the sizes of such buckets.
    pub const QUOTAS: Self = Self(10);
    /// Release 0.5.0: an access token can be limited to single keys.
    pub const SINGLE_KEY_TOKENS: Self = Self(10);
    /// Release 0.5.0: members tell each other on which machine they run.
    pub const MACHINES: Self = Self(10);
    /// Release 0.5.0: the response to a write says whether it is replayed.
    pub const REPLAYED_ANSWERS: Self = Self(10);
    /// Release 0.5.0: a merge can name the row on which its write was built.
    pub const MERGE_BASES: Self = Self(10);
    /// Release 0.5.0: the event history has deletes of many keys.
    pub const DELETE_EVENTS: Self = Self(10);
    /// Release 0.5.0: a transaction that writes validates its checks by reading, and any of its written keys can
    /// recognise a retry.
    pub const OPTIMISTIC_CHECKS: Self = Self(10);
    /// Release 0.5.0: a version can be marked as written by a conditional restore.
    pub const RESTORED_VERSIONS: Self = Self(10);
    /// Release 0.5.0: members tell each other whether the last backup is consistent.
    pub const BACKUP_CONSISTENCY: Self = Self(10);

    // The constants with the number 11 belong to release 0.6.0.
    /// Members report their problems as values instead of sentences.
    pub const PROBLEMS: Self = Self(11);
    /// A member that is asked for its copy of a key sends only the size of one that is too large.
    pub const BOUNDED_COPIES: Self = Self(11);
    /// A forwarded write says whether it belongs to a restore, which may exceed a node's limit on the size of siblings.
    pub const RESTORED_SIBLINGS: Self = Self(11);
    /// Members check whether packets of full size reach each other.
    pub const FULL_PACKETS: Self = Self(11);
    /// A batch of forwarded writes can be answered in parts.
    pub const PARTIAL_ANSWERS: Self = Self(11);
    /// Batches and their responses say whether the disk of their sender is stuck.
    pub const STUCK_DISKS: Self = Self(11);
    /// The page of a query names the keys that have left its part of the index.
    pub const DEPARTURES: Self = Self(11);
    /// A receipt says whether its fallback may have forgotten an earlier attempt of the request.
    pub const FALLBACK_RECEIPTS: Self = Self(11);
    /// The leader of a register can refuse an increment that would remove the TTL.
    pub const TTL_GUARDS: Self = Self(11);
    /// Replicas that evaluate conditions on the same key wait for each other.
    pub const EVALUATORS: Self = Self(11);
    /// A node that has merged the rows of a repair says how many of them were new.
    pub const CHANGED_ROWS: Self = Self(11);
    /// A bucket with data can be converted to another kind.
    pub const CONVERSIONS: Self = Self(11);
    /// The reference to a large value has the head of its row.
    pub const ROW_HEADS: Self = Self(11);
    /// The topology and the defaults say whether the cluster gives the results of release 0.4.0.
    pub const COMPATIBILITY: Self = Self(11);
    /// The rejection of a retry says whether it holds for all attempts of the write.
    pub const FINAL_REJECTIONS: Self = Self(11);

    /// The lowest version in which this release works. A cluster rises from any version to the highest in one step.
    pub const LOWEST: Self = Self::FIRST;
    /// The highest version that the previous release knows.
    pub const PREVIOUS: Self = Self::QUOTAS;
    /// The highest version that this release knows. All new formats and messages of release 0.6.0 share it.
    pub const HIGHEST: Self = Self(11);

    /// Whether this is the default, [`FIRST`](Self::FIRST), which messages and files leave out.
    pub fn is_first(&self) -> bool {
        *self == Self::FIRST
    }

    /// The most replicas that a key can have.
    pub fn replicas_max(self) -> u8 {
        if self >= Self::NINE_COPIES { ReplicationFactor::MAX } else { ReplicationFactor::EARLIER_MAX }
    }

    /// The format of a data directory in which this version may be used. Earlier releases refuse such a directory.
    /// [`FIRST`](Self::FIRST) has format 1, and each later version adds one.
    pub const fn directory_format(self) -> u32 {
        1 + self.0.saturating_sub(Self::FIRST.0) as u32
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// For `#[serde(with)]`: a field that appears in JSON, but takes no bytes in a binary format.
///
/// A binary format has no room for a further field that earlier releases do not expect. So a message between nodes
/// carries such values separately, at its end.
pub mod only_in_json {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// Writes the value in JSON, and nothing in a binary format.
    pub fn serialize<S: Serializer>(value: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { value.serialize(serializer) } else { serializer.serialize_unit() }
    }

    /// Reads the value from JSON. In a binary format, reads nothing and returns the default.
    pub fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        if deserializer.is_human_readable() {
            return T::deserialize(deserializer);
        }

        <()>::deserialize(deserializer)?;
        Ok(T::default())
    }
}
