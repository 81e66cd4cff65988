//! The manifest of a backup: the JSON file that lists its buckets and its other files.
//!
//! The manifest is written last, so a backup is complete exactly if it has one (B1). It has the checksums of the other
//! files, and is *sealed*: wrapped in an object that has its own checksum (B2). B1 to B8 are invariants in `lib.rs`.
//!
//! An incremental backup *builds on* an earlier one. For each partition, it has up to two files: the rows that earlier
//! backups lack, and an *index* that lists all of the partition's rows, wherever they are stored. If a partition has
//! not changed at all, the backup can have neither file: it *shares* the partition with the backup that it builds on.

use std::collections::BTreeMap;

use rondo_api::backup::{FinishedBackup, Gaps, LiveCount, Transactions};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::encryption::Recipients;
use crate::error::Error;
use crate::file::{Checksum, FileInfo};
use crate::name::BackupName;
use crate::plan::PartitionFile;

// A backup gets the oldest format that can describe it, so that earlier releases can read it if possible.

/// The unencrypted format. It is written while the cluster can still roll back to a release without [`SHARING_FORMAT`].
pub(crate) const PLAIN_FORMAT: u32 = 1;

/// The encrypted counterpart of `PLAIN_FORMAT`.
pub(crate) const ENCRYPTED_FORMAT: u32 = 2;

/// The first format in which a backup can leave out unchanged partitions.
pub(crate) const SHARING_FORMAT: u32 = 3;

/// The first format with transactions and with grouped buckets.
pub(crate) const TRANSACTIONS_FORMAT: u32 = 4;

/// The first format with versions that a conditional restore has written.
pub(crate) const RESTORED_FORMAT: u32 = 5;

/// The latest format that this release can read.
pub(crate) const LATEST_FORMAT: u32 = RESTORED_FORMAT;

/// The name of the manifest's file.
pub(crate) const FILE: &str = "manifest.json";

/// The name of a file with the same bytes, so that damage to one file does not cost the whole backup.
pub(crate) const COPY: &str = "manifest.copy";

/// The start of the name of the file with the access tokens. The rest is the random number of the *run* that wrote it.
/// An interrupted backup can be written by several runs.
pub(crate) const TOKENS_PREFIX: &str = "tokens.";

/// Maximum size of a manifest. It is enough for 65,536 partitions and 100,000 buckets.
pub(crate) const BYTES_MAX: u64 = 128 << 20;

/// The description of a complete backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The format of the backup.
    pub format: u32,

    /// The name of the backup, which is also that of its directory.
    pub name: BackupName,

    /// Id of the cluster, 32 hex digits.
    pub cluster: String,

    /// When the backup was complete, RFC 3339. Its name says when it began.
    pub finished: String,

    /// The number of the backup's partitions. From format 3 on, it can be less than the cluster's.
    pub partitions: u16,

    /// The backup that has the rows which this one leaves out. `None`: it has all rows itself.
    pub builds_on: Option<BackupName>,

    /// The public keys to which rows and access tokens are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted_to: Option<Recipients>,

    /// The buckets that hold data or have properties.
    pub buckets: BTreeMap<String, BackupBucket>,

    /// The files with rows, indexes and access tokens, by name.
    pub files: BTreeMap<String, FileInfo>,

    /// The Merkle root of each partition for which this backup has its own index. A later backup compares it with the
    /// cluster's, to find out whether the partition has changed (B5).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: BTreeMap<u16, u64>,

    /// What the backup lacks, because regions were unreachable or a bucket was lost (B6).
    #[serde(default, skip_serializing_if = "Gaps::is_empty")]
    pub gaps: Gaps,

    /// How often the cluster had given up on lost nodes (`rondo recover`) when the backup ended. Backups from before a
    /// recovery are kept, because they may have keys that it lost (B7).
    #[serde(default)]
    pub recoveries: u16,

    /// Whether each transaction is whole in the backup (B8). `None` if the cluster had seen none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactions: Option<Transactions>,
}

/// A bucket in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupBucket {
    /// The number and size of its live values.
    #[serde(flatten)]
    pub live: LiveCount,

    /// Its properties, without those that followed the cluster's default.
    pub properties: Map<String, Value>,
}

impl BackupBucket {
    /// Returns the properties that differ from the cluster's defaults, and N if R or W is among them.
    pub fn own_properties(properties: &Map<String, Value>, defaults: &Map<String, Value>) -> Map<String, Value> {
        let differs = |name: &str| properties.get(name).is_some_and(|value| defaults.get(name) != Some(value));

        // Keep N with R or W. Otherwise, a restore of W=4 into a cluster whose default is N=3 would be refused.
        let needs_n = differs("r") || differs("w");

        let mut own = Map::new();
        for (name, value) in properties {
            if differs(name) || (name == "n" && needs_n) {
                own.insert(name.clone(), value.clone());
            }
        }
        own
    }
}

/// The content of a sealed file: a JSON value, and the checksum of its exact text.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sealed {
    checksum: Checksum,
    /// The value. Despite the name, it need not be a manifest: the cache of checked files (`ledger.rs`) is sealed too.
    manifest: Box<RawValue>,
}

/// The only field that a manifest has in every format.
#[derive(Deserialize)]
struct Format {
    format: u32,
}

impl Manifest {
    /// The number and size of the live values in all buckets.
    pub fn live(&self) -> LiveCount {
        let mut total = LiveCount::default();
        for bucket in self.buckets.values() {
            total.add(bucket.live);
        }
        total
    }

    /// The record that the cluster keeps of this backup. `target` is the directory or URL in which it is stored.
    pub fn to_finished_backup(&self, target: String) -> FinishedBackup {
        let name = self.name.to_string();
        let started = self.name.started().to_string();
        let live = self.live();
        FinishedBackup { name, target, started, keys: live.keys, bytes: live.bytes }
    }

    /// A sentence that says what the backup lacks. `None` if it lacks nothing.
    pub fn warning(&self) -> Option<String> {
        self.gaps.in_words().map(|what| format!("the backup {} lacks {what}", self.name))
    }

    /// A sentence that says whether each transaction is whole in the backup. `None` if the cluster had seen none.
    pub fn transactions_sentence(&self) -> Option<String> {
        let transactions = self.transactions?;
        let warning = if self.may_split_transactions() { "warning: " } else { "" };
        Some(format!("{warning}the backup {} {}", self.name, transactions.in_words()))
    }

    /// Whether a restore can bring back half of a transaction, even if it restores everything.
    pub fn may_split_transactions(&self) -> bool {
        self.transactions == Some(Transactions::MaybeSplit)
    }

    /// When the backup was complete.
    pub fn finished_at(&self) -> jiff::Timestamp {
        self.finished.parse().unwrap_or_else(|_| self.name.started())
    }

    /// Size of the backup's own files in bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.files.values().map(|file| file.bytes).fold(0, u64::saturating_add)
    }

    /// Returns the name, size and checksum of a partition's file, if the backup has it.
    pub(crate) fn file(&self, partition: u16, kind: PartitionFile) -> Option<(&str, FileInfo)> {
        // Names have the form `p<partition>.<run>.<kind>`, where the run is a random number that is not known here. But
        // the names are sorted, so a partition's files come first from its name with run 0 on. It has at most two.
        for (name, info) in self.files.range(kind.name(partition, 0)..).take(2) {
            if kind.parse(name).is_some_and(|(found, _run)| found == partition) {
                return Some((name, *info));
            }
        }
        None
    }

    /// Whether a partition was left out, because it is the same as in the backup that this one builds on.
    pub(crate) fn shares_partition_with_base(&self, partition: u16) -> bool {
        let can_share = self.format >= SHARING_FORMAT && self.builds_on.is_some();
        can_share && self.file(partition, PartitionFile::Index).is_none()
    }

    /// Verifies and parses the bytes of a manifest. `file` is its name in errors.
    pub(crate) fn decode(file: &str, bytes: &[u8]) -> Result<Self, Error> {
        let damaged = |error: serde_json::Error| Error::damaged(file, error.to_string());
        let json = unseal(file, bytes)?;

        // The format is read first, so that the manifest of a later release is not reported as damaged.
        let Format { format } = serde_json::from_str(json.get()).map_err(damaged)?;
        if format > LATEST_FORMAT {
            return Err(Error::Newer { file: file.into(), found: format, known: LATEST_FORMAT });
        }

        serde_json::from_str(json.get()).map_err(damaged)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        seal(self)
    }
}

/// Encodes a value as JSON with a checksum.
pub(crate) fn seal(value: &impl Serialize) -> Vec<u8> {
    let json = serde_json::value::to_raw_value(value).expect("invariant: all keys are texts or numbers");
    let checksum = Checksum::of(json.get().as_bytes());
    serde_json::to_vec(&Sealed { checksum, manifest: json }).expect("texts are always JSON")
}

/// Verifies the checksum of a sealed file, and returns the JSON of its value. `file` is the file's name in errors.
pub(crate) fn unseal(file: &str, bytes: &[u8]) -> Result<Box<RawValue>, Error> {
    let sealed: Sealed = serde_json::from_slice(bytes).map_err(|error| Error::damaged(file, error.to_string()))?;
    if Checksum::of(sealed.manifest.get().as_bytes()) != sealed.checksum {
        return Err(Error::damaged(file, "its checksum does not match"));
    }
    Ok(sealed.manifest)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn manifest(name: &str, builds_on: Option<&str>) -> Manifest {
        let properties = Map::from_iter([("ttl".to_owned(), Value::from(60))]);
        let bucket = BackupBucket { live: LiveCount { keys: 2, bytes: 9 }, properties };
        Manifest {
            format: LATEST_FORMAT,
            name: name.parse().unwrap(),
            cluster: "c".into(),
            finished: "2026-12-22T17:06:00Z".into(),
            partitions: 16,
            encrypted_to: None,
            builds_on: builds_on.map(|name| name.parse().unwrap()),
            buckets: BTreeMap::from([("b".to_owned(), bucket)]),
            files: BTreeMap::from([(PartitionFile::Index.name(0, 1), FileInfo::of(b"x"))]),
            digests: BTreeMap::from([(0, u64::MAX)]),
            gaps: Gaps::default(),
            recoveries: 0,
            transactions: None,
        }
    }

    #[test]
    fn any_damaged_or_missing_byte_is_found() {
        let manifest = manifest("2026-12-22T17-05-00Z", None);
        let bytes = manifest.encode();
        assert_eq!(Manifest::decode("f", &bytes).unwrap(), manifest);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(matches!(Manifest::decode("f", &damaged), Err(Error::Damaged { .. })), "byte {at}");
            assert!(matches!(Manifest::decode("f", &bytes[..at]), Err(Error::Damaged { .. })), "{at} bytes");
        }
    }

    #[test]
    fn the_files_of_a_partition_are_found_whatever_run_wrote_them() {
        let mut manifest = manifest("2026-12-22T17-05-00Z", None);
        let names = [
            (0, 7, PartitionFile::Rows),
            (1, 0, PartitionFile::Index),
            (2, 9, PartitionFile::Index),
            (2, 9, PartitionFile::Rows),
        ];
        let files = names.map(|(partition, run, part)| (part.name(partition, run), FileInfo::of(b"")));
        manifest.files.extend(files);
        let run = |partition, part: PartitionFile| Some(part.parse(manifest.file(partition, part)?.0)?.1);
        assert_eq!(
            [0, 1, 2, 3].map(|partition| run(partition, PartitionFile::Index)),
            [Some(1), Some(0), Some(9), None]
        );
        assert_eq!([0, 1, 2, 3].map(|partition| run(partition, PartitionFile::Rows)), [Some(7), None, Some(9), None]);
    }

    #[test]
    fn a_later_format_is_not_called_damage() {
        let later = Manifest { format: LATEST_FORMAT + 1, ..manifest("2026-12-22T17-05-00Z", None) };
        assert!(matches!(Manifest::decode("f", &later.encode()), Err(Error::Newer { found: 6, known: 5, .. })));
    }
}
