//! The manifest of a backup, which is written last (B1).

use std::collections::BTreeMap;

use rondo_api::backup::{FinishedBackup, Gaps, LiveCount, Transactions};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::encryption::Recipients;
use crate::error::Error;
use crate::file::{Checksum, FileInfo};
use crate::name::BackupName;
use crate::plan::Part;

/// The latest format that this release knows. Only a backup that earlier releases would misread has it.
pub(crate) const FORMAT: u32 = 5;
/// The first format with transactions and with grouped buckets.
pub(crate) const TRANSACTIONS_FORMAT: u32 = 4;
/// The first format in which a backup can leave out unchanged partitions.
pub(crate) const SHARING_FORMAT: u32 = 3;
/// The formats for a cluster that can still go back to an earlier release: with encryption, and without.
pub(crate) const ENCRYPTED_FORMAT: u32 = 2;
pub(crate) const PLAIN_FORMAT: u32 = 1;
/// The name of the file.
pub(crate) const FILE: &str = "manifest.json";
/// A file with the same bytes, so that damage to one file does not cost the whole backup.
pub(crate) const COPY: &str = "manifest.copy";
/// The name of the file with the access tokens begins like this, and ends with the run.
pub(crate) const TOKENS: &str = "tokens.";
/// Maximum size of a manifest. That of 65,536 partitions and 100,000 buckets has less.
pub(crate) const BYTES_MAX: u64 = 128 << 20;

/// What a complete backup has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The format of the backup.
    pub format: u32,
    /// The name of the backup, which is also that of its folder.
    pub name: BackupName,
    /// Id of the cluster, 32 hex digits.
    pub cluster: String,
    /// When the backup was complete, RFC 3339. Its name says when it began.
    pub finished: String,
    /// The number of its partitions. From format 3 on, it can be less than the cluster's.
    pub partitions: u16,
    /// The backup that has the rows which this one leaves out. `None`: it has all rows itself.
    pub builds_on: Option<BackupName>,
    /// The public keys to which rows and tokens are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted_to: Option<Recipients>,
    /// The buckets that hold data or have properties.
    pub buckets: BTreeMap<String, BackupBucket>,
    /// All other files, by name.
    pub files: BTreeMap<String, FileInfo>,
    /// The digest of the rows in each of its own indexes, by partition (B5).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: BTreeMap<u16, u64>,
    /// What it lacks, because regions were out of reach or a bucket was lost (B6).
    #[serde(default, skip_serializing_if = "Gaps::is_empty")]
    pub gaps: Gaps,
    /// The number of recoveries that its cluster had gone through at its end (B7).
    #[serde(default)]
    pub recoveries: u16,
    /// What it has of transactions (B8). `None` if the cluster had seen none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactions: Option<Transactions>,
}

/// A bucket in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupBucket {
    /// What it holds.
    #[serde(flatten)]
    pub live: LiveCount,
    /// Its properties, without those that followed the cluster's default.
    pub properties: Map<String, Value>,
}

impl BackupBucket {
    /// The properties that differ from the cluster's defaults. R and W come with their N, without which another cluster
    /// may refuse them.
    pub fn own_properties(properties: &Map<String, Value>, defaults: &Map<String, Value>) -> Map<String, Value> {
        let differs = |name: &str| properties.get(name).is_some_and(|value| defaults.get(name) != Some(value));
        let is_own = |name: &str| differs(name) || name == "n" && (differs("r") || differs("w"));
        properties.iter().filter(|(name, _)| is_own(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

/// The file: the manifest as it stands there, and its checksum.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sealed {
    checksum: Checksum,
    manifest: Box<RawValue>,
}

#[derive(Deserialize)]
struct Format {
    format: u32,
}

impl Manifest {
    /// What all buckets hold.
    pub fn live(&self) -> LiveCount {
        let mut all = LiveCount::default();
        self.buckets.values().for_each(|bucket| all.add(bucket.live));
        all
    }

    /// What the cluster notes of this backup.
    pub fn note(&self, target: String) -> FinishedBackup {
        let (name, started, live) = (self.name.to_string(), self.name.started().to_string(), self.live());
        FinishedBackup { name, target, started, keys: live.keys, bytes: live.bytes }
    }

    /// A sentence that says what the backup lacks. `None` if it lacks nothing.
    pub fn warning(&self) -> Option<String> {
        self.gaps.in_words().map(|what| format!("the backup {} lacks {what}", self.name))
    }

    /// A sentence that says what the backup has of transactions. `None` if the cluster had seen none.
    pub fn of_transactions(&self) -> Option<String> {
        let warning = if self.may_split_transactions() { "warning: " } else { "" };
        self.transactions.map(|kind| format!("{warning}the backup {} {}", self.name, kind.in_words()))
    }

    /// Whether a restore can bring back half of a transaction, even if it restores everything.
    pub fn may_split_transactions(&self) -> bool {
        self.transactions == Some(Transactions::MaybeSplit)
    }

    /// When the backup was complete.
    pub fn finished_at(&self) -> jiff::Timestamp {
        self.finished.parse().unwrap_or_else(|_| self.name.started())
    }

    /// Size of the files in bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.files.values().map(|file| file.bytes).fold(0, u64::saturating_add)
    }

    /// The name of a partition's file, and what it is. `None` if there is none.
    pub(crate) fn file(&self, partition: u16, part: Part) -> Option<(&str, FileInfo)> {
        // The index and the rows of a partition stand side by side, because their names begin with the same text.
        let files = self.files.range(part.file(partition, 0)..).take(2);
        let is_wanted = |name: &str| part.parse(name).is_some_and(|(found, _)| found == partition);
        files.map(|(name, info)| (name.as_str(), *info)).find(|(name, _)| is_wanted(name))
    }

    /// Whether a partition is as it was in the backup that this one builds on.
    pub(crate) fn shares(&self, partition: u16) -> bool {
        self.format >= SHARING_FORMAT && self.builds_on.is_some() && self.file(partition, Part::Index).is_none()
    }

    /// `file` is the file's name in errors.
    pub(crate) fn decode(file: &str, bytes: &[u8]) -> Result<Self, Error> {
        let damaged = |error: serde_json::Error| Error::damaged(file, error.to_string());
        let manifest = unseal(file, bytes)?;
        let Format { format } = serde_json::from_str(manifest.get()).map_err(damaged)?;
        if format > FORMAT {
            return Err(Error::Newer { file: file.into(), found: format, known: FORMAT });
        }
        serde_json::from_str(manifest.get()).map_err(damaged)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        seal(self)
    }
}

/// Encodes a value as JSON with a checksum.
pub(crate) fn seal(value: &impl Serialize) -> Vec<u8> {
    let manifest = serde_json::value::to_raw_value(value).expect("invariant: all keys are texts or numbers");
    let sealed = Sealed { checksum: Checksum::of(manifest.get().as_bytes()), manifest };
    serde_json::to_vec(&sealed).expect("texts are always JSON")
}

/// Returns the JSON of a sealed value. `file` is the file's name in errors.
pub(crate) fn unseal(file: &str, bytes: &[u8]) -> Result<Box<RawValue>, Error> {
    let Sealed { checksum, manifest } =
        serde_json::from_slice(bytes).map_err(|error| Error::damaged(file, error.to_string()))?;
    if Checksum::of(manifest.get().as_bytes()) != checksum {
        return Err(Error::damaged(file, "its checksum does not match"));
    }
    Ok(manifest)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn manifest(name: &str, builds_on: Option<&str>) -> Manifest {
        let properties = Map::from_iter([("ttl".to_owned(), Value::from(60))]);
        let bucket = BackupBucket { live: LiveCount { keys: 2, bytes: 9 }, properties };
        Manifest {
            format: FORMAT,
            name: name.parse().unwrap(),
            cluster: "c".into(),
            finished: "2026-12-22T17:06:00Z".into(),
            partitions: 16,
            encrypted_to: None,
            builds_on: builds_on.map(|name| name.parse().unwrap()),
            buckets: BTreeMap::from([("b".to_owned(), bucket)]),
            files: BTreeMap::from([(Part::Index.file(0, 1), FileInfo::of(b"x"))]),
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
        let names = [(0, 7, Part::Rows), (1, 0, Part::Index), (2, 9, Part::Index), (2, 9, Part::Rows)];
        let files = names.map(|(partition, run, part)| (part.file(partition, run), FileInfo::of(b"")));
        manifest.files.extend(files);
        let run = |partition, part: Part| Some(part.parse(manifest.file(partition, part)?.0)?.1);
        assert_eq!([0, 1, 2, 3].map(|partition| run(partition, Part::Index)), [Some(1), Some(0), Some(9), None]);
        assert_eq!([0, 1, 2, 3].map(|partition| run(partition, Part::Rows)), [Some(7), None, Some(9), None]);
    }

    #[test]
    fn a_later_format_is_not_called_damage() {
        let later = Manifest { format: FORMAT + 1, ..manifest("2026-12-22T17-05-00Z", None) };
        assert!(matches!(Manifest::decode("f", &later.encode()), Err(Error::Newer { found: 6, known: 5, .. })));
    }
}
