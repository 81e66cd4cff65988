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

    /// Release 0.2.0: the topology records the cluster version, and the event history records upgrades.
    pub const UPGRADES: Self = Self(7);
    /// Release 0.2.0: the voters decide on bucket properties and access tokens. Each object records its bucket's
    /// generation.
    pub const CATALOGUE: Self = Self(7);
    /// Release 0.2.0: a write can change part of a JSON value, and a bucket can hold documents.
    pub const DOCUMENTS: Self = Self(7);
    /// Release 0.2.0: a stored version records whether a PUT without a context or a condition wrote it. A value's TTL
    /// can be renewed.
    pub const OVERWRITES: Self = Self(7);
    /// Release 0.2.0: a listing can show folders, cover a range of keys or run in reverse. Replicas report values that
    /// expire.
    pub const SELECTIONS: Self = Self(7);
    /// Release 0.2.0: tokens can have the scope `backup`.
    pub const BACKUP_SCOPE: Self = Self(7);
    /// Release 0.2.0: the storage engine keeps large values in other files than their keys.
    pub const VALUE_TABLES: Self = Self(7);

    /// Release 0.3.0: rows have receipts, by which a retry is recognised. TTLs and documents get formats that merge
    /// concurrent writes exactly.
    pub const EXACT_WRITES: Self = Self(8);
    /// Release 0.3.0: a linearizable key accepts JSON Patches, and increments with a `min` or `max`.
    pub const GUARDED_EDITS: Self = Self(8);
    /// Release 0.3.0: the topology remembers the nodes that are no longer members.
    pub const FORMER_MEMBERS: Self = Self(8);
    /// Release 0.3.0: a node that starts asks the members for the time.
    pub const CONFIRMED_TIME: Self = Self(8);
    /// Release 0.3.0: the catalogue remembers the tokens that were revoked or replaced.
    pub const ENDED_TOKENS: Self = Self(8);
    /// Release 0.3.0: members can be in regions, and the topology assigns replica slots to the regions.
    pub const REGIONS: Self = Self(8);

    /// Release 0.4.0: if an array gives a key several index entries, each names the previous and the next, so that a
    /// query can return the key once. Expired documents have no index entries.
    pub const LEAN_INDEXES: Self = Self(9);
    /// Release 0.4.0: a secondary index can have options, and can be ordered by the key's group first.
    pub const INDEX_OPTIONS: Self = Self(9);
    /// Release 0.4.0: members can be replaced, and backups taken, while a region is unreachable.
    pub const ABSENT_REGIONS: Self = Self(9);
    /// Release 0.4.0: the topology remembers when a recovery from lost members gave up a majority of a partition's
    /// replicas.
    pub const LOSSES: Self = Self(9);
    /// Release 0.4.0: a row that moves to another node keeps its position in the change feed.
    pub const ORIGINS: Self = Self(9);
    /// Release 0.4.0: a watch can resume between two changes that were stored at the same time, and from the field
    /// `resume` of an event.
    pub const EXACT_PLACES: Self = Self(9);
    /// Release 0.4.0: hashes that decide whether a write changes anything have 64 bits.
    pub const LONG_HASHES: Self = Self(9);
    /// Release 0.4.0: a receipt records which operation of a batch it is for, and one write can store several versions.
    pub const EXACT_BATCHES: Self = Self(9);
    /// Release 0.4.0: a store records on disk how recent the receipts in its reaped rows were, so that it knows which
    /// retries it can no longer recognise.
    pub const REMOVED_RECEIPTS: Self = Self(9);
    /// Release 0.4.0: a leader can have replicas confirm a register's version without sending it again. A node can ask
    /// a peer to sync its disk, to time it. A forwarded request on a register says when it began.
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

    /// Release 0.5.0: a register's leader can ask replicas with full disks to use the last of their space, to complete
    /// an unfinished write.
    pub const RESERVE_WRITES: Self = Self(10);
    /// Release 0.5.0: a node that keeps falling silent is asked to let other replicas coordinate writes and lead keys.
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
    /// Release 0.5.0: the response to a write says whether the request was a retry that had already been applied.
    pub const REPLAYED_ANSWERS: Self = Self(10);
    /// Release 0.5.0: a write that is sent to a replica can carry the digest of the coordinator's earlier row. A
    /// replica with the same row does not need to decode the receipts.
    pub const MERGE_BASES: Self = Self(10);
    /// Release 0.5.0: the event history records requests that delete many keys.
    pub const DELETE_EVENTS: Self = Self(10);
    /// Release 0.5.0: a transaction that writes does not lock the keys that it only checks, but reads them again before
    /// it commits. Any of its written keys can recognise a retry.
    pub const OPTIMISTIC_CHECKS: Self = Self(10);
    /// Release 0.5.0: a version can record that a conditional restore wrote it, so that it loses against a concurrent
    /// write.
    pub const RESTORED_VERSIONS: Self = Self(10);
    /// Release 0.5.0: members tell each other whether the last backup is consistent.
    pub const BACKUP_CONSISTENCY: Self = Self(10);

    // The constants with the number 11 belong to release 0.6.0.
    /// Members report their health problems to each other as structured values instead of sentences.
    pub const PROBLEMS: Self = Self(11);
    /// A member that is asked to show its copy of a key sends only the size if the copy is too large.
    pub const BOUNDED_COPIES: Self = Self(11);
    /// A forwarded write says whether it belongs to a restore, which may exceed a node's limit on the size of siblings.
    pub const RESTORED_SIBLINGS: Self = Self(11);
    /// Members check whether packets of full size reach each other.
    pub const FULL_PACKETS: Self = Self(11);
    /// The response to a batch of forwarded writes can leave out those that are still running. Their results follow
    /// later.
    pub const PARTIAL_ANSWERS: Self = Self(11);
    /// Messages between nodes say whether the sender's disk is *stuck*, that is, gets no write done in time.
    pub const STUCK_DISKS: Self = Self(11);
    /// A page of an index query also names the keys that writes have moved out of its part of the index.
    pub const DEPARTURES: Self = Self(11);
    /// A receipt that a fallback writes says whether that node may have forgotten an earlier attempt of the request.
    pub const FALLBACK_RECEIPTS: Self = Self(11);
    /// The leader of a register can refuse an increment that would remove the TTL.
    pub const TTL_GUARDS: Self = Self(11);
    /// If two replicas evaluate conditional writes of the same key at once, one waits for the other.
    pub const EVALUATORS: Self = Self(11);
    /// A node that gets rows from anti-entropy replies how many of them were new to it.
    pub const CHANGED_ROWS: Self = Self(11);
    /// A bucket with data can be converted to another kind.
    pub const CONVERSIONS: Self = Self(11);
    /// Beside the key of a large row, the engine stores the object without its values, so that some requests need not
    /// read them.
    pub const ROW_HEADS: Self = Self(11);
    /// The topology and the bucket defaults record whether requests still behave as in release 0.4.0, for programs that
    /// rely on that.
    pub const COMPATIBILITY: Self = Self(11);
    /// A node that rejects a retry says whether the rejection also holds for the earlier attempts of the write.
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

    /// The format number that a data directory must have before this version is used in it. Releases that do not know
    /// the version refuse that format. [`FIRST`](Self::FIRST) has format 1, and each later version adds one.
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
