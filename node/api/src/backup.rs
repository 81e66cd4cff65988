//! What `rondo backup` and the nodes tell each other (docs/decisions/0037-backups.md).

mod late;
mod marks;
mod snapshot;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use late::Late;
pub use marks::{Hold, Marks, MarksRequest, Transactions};
pub use snapshot::{Snapshot, SnapshotAnswer, SnapshotRequest};

/// Media type of a [`PageRequest`] and a [`Page`].
pub const PAGE_TYPE: &str = "application/vnd.rondo.backup";

/// A row of an earlier backup: its token and the digest of its envelope. A row with the same two is the same row,
/// except with a probability of 2⁻¹²⁸.
pub type RowId = (u64, u64);

/// `POST /v1/admin/backup/{partition}`: asks for the next rows of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    /// The replica that has sent the previous page. `None`: a replica that first fetches what the others have.
    pub source: Option<u128>,
    /// The page begins behind this row key. Empty: at the beginning of the partition.
    pub after: Bytes,
    /// Rows that an earlier backup has, sorted. They are named in the page, and not sent again.
    pub known: Vec<RowId>,
    /// The last token that `known` covers; `None`: it covers the rest of the partition. The page ends there.
    pub known_upto: Option<u64>,
    /// The [regions to do without](Gaps::absent_regions). They follow the other fields, where earlier releases ignore them.
    #[serde(skip)]
    pub without: Vec<String>,
    /// The id of the [`Snapshot`] from which to take the keys of linearizable buckets. It follows the regions.
    #[serde(skip)]
    pub snapshot: Option<u64>,
}

impl PageRequest {
    /// Maximum number of [`known`](Self::known) rows.
    pub const KNOWN_MAX: usize = 4_096;
    /// Maximum length of [`after`](Self::after). No row key is as long.
    const AFTER_BYTES_MAX: usize = 2_048;

    /// Encodes the request of a client.
    pub fn encode(&self) -> Vec<u8> {
        encode(&(self, &self.without, self.snapshot))
    }

    /// Decodes the request of a client. It reads the lengths first, because a row takes up to eight times its encoding.
    pub fn decode_bounded(bytes: &[u8]) -> Option<Self> {
        let (_source, after, known): (Option<u128>, &[u8], usize) = postcard::from_bytes(bytes).ok()?;
        let is_bounded = after.len() <= Self::AFTER_BYTES_MAX && known <= Self::KNOWN_MAX;
        let (request, without, rest) = is_bounded.then(|| decode_with_regions(bytes))??;
        Some(Self { without, snapshot: decode(rest).flatten(), ..request })
    }
}

/// `POST /v1/admin/backup/survey`: asks replicas to catch up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SurveyRequest {
    /// The partitions.
    pub partitions: Range<u16>,
    /// As in a [`PageRequest`].
    pub without: Vec<String>,
}

impl SurveyRequest {
    /// Decodes the request of a client.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode_with_regions(bytes).map(|(partitions, without, _)| Self { partitions, without })
    }
}

/// Decodes a request and the names of regions behind it, and returns the remaining bytes. That of an earlier release has no names.
fn decode_with_regions<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, Vec<String>, &[u8])> {
    /// Maximum size of the names.
    const BYTES_MAX: usize = 4 << 10;
    match postcard::take_from_bytes(bytes).ok()? {
        (request, []) => Some((request, Vec::new(), &[])),
        (_, rest) if rest.len() > BYTES_MAX => None,
        (request, rest) => postcard::take_from_bytes(rest).ok().map(|(names, rest)| (request, names, rest)),
    }
}

/// What a backup lacks, because regions are out of reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "BackupGaps", extend("additionalProperties" = true))]
pub struct Gaps {
    /// The regions whose members are not asked.
    pub absent_regions: Vec<String>,
    /// The regions whose latest writes may be missing.
    pub latest_writes_of: Vec<String>,
    /// The buckets that are missing, because all their replicas are in absent regions.
    pub buckets: Vec<String>,
    /// Whether further buckets may be missing, whose names only the absent regions know.
    pub unknown_buckets: bool,
}

impl Gaps {
    /// Whether nothing is missing.
    pub fn is_empty(&self) -> bool {
        self.latest_writes_of.is_empty() && !self.lacks_buckets()
    }

    /// Whether whole buckets may be missing.
    pub fn lacks_buckets(&self) -> bool {
        !self.buckets.is_empty() || self.unknown_buckets
    }

    /// What is missing, as the object of "lacks". `None` if nothing is.
    pub fn in_words(&self) -> Option<String> {
        let named = |what: &str, names: &[String]| match names {
            [] => None,
            [name] => Some(format!("{what} {name}")),
            _ => Some(format!("{what}s {}", names.join(", "))),
        };
        let unknown =
            self.unknown_buckets.then(|| format!("every bucket that is only in {}", self.absent_regions.join(", ")));
        let parts =
            [named("the bucket", &self.buckets), unknown, named("the latest writes of region", &self.latest_writes_of)];
        (!self.is_empty()).then(|| Vec::from_iter(parts.into_iter().flatten()).join(", and "))
    }
}

/// Rows of a partition, in the order of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The replica that has sent the page.
    pub source: u128,
    /// All rows from the beginning of the page to its end.
    pub rows: Vec<PageRow>,
    /// The `after` of the next page. `None`: the partition has no further rows.
    pub next: Option<Bytes>,
    /// What the rows hold, by bucket.
    pub buckets: BTreeMap<String, LiveCount>,
    /// What the rows add to the partition's Merkle root. It follows the other fields, where earlier releases ignore it.
    #[serde(skip)]
    pub digest: Option<u64>,
    /// Whether a row is the committed primary of a transaction, whose other keys may lack their new versions. It follows the digest.
    #[serde(skip)]
    pub has_commit: bool,
    /// Whether its keys of linearizable buckets are from the [snapshot](PageRequest::snapshot) that was asked for. It comes last.
    #[serde(skip)]
    pub is_from_snapshot: bool,
}

impl Page {
    /// Encodes the page with its digest.
    pub fn encode(&self) -> Vec<u8> {
        // Other pages keep the bytes of earlier releases.
        match (self.has_commit, self.is_from_snapshot) {
            (has_commit, true) => encode(&(self, self.digest, has_commit, true)),
            (true, false) => encode(&(self, self.digest, true)),
            (false, false) => encode(&(self, self.digest)),
        }
    }

    /// Decodes a page. That of an earlier release has no digest.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (page, rest) = postcard::take_from_bytes(bytes).ok()?;
        let (digest, rest) = postcard::take_from_bytes(rest).unwrap_or((None, &[][..]));
        let (has_commit, rest) = postcard::take_from_bytes(rest).unwrap_or((false, &[][..]));
        Some(Self { digest, has_commit, is_from_snapshot: decode(rest).unwrap_or_default(), ..page })
    }
}

/// The first cluster version that has surveys.
pub const SURVEYS_SINCE: u8 = 8;

/// `POST /v1/admin/backup/survey` takes a range of partitions. For each, it returns this, or `None` if no replica has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Surveyed {
    /// A replica that has every write which a majority had acknowledged before the request.
    pub source: u128,
    /// The Merkle root of its rows, which is 0 only without rows. `None` while its tree is built.
    pub digest: Option<u64>,
}

/// `POST /v1/admin/backup/finding`: what only a client with access to the backups can know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupFinding {
    /// `restored`: the data is from another cluster's backup. `foreign`: a backup was refused, because its place is another
    /// cluster's. `plain`: a backup without encryption was written beside encrypted ones. `inconsistent`: the last backup may have half of a
    /// transaction.
    pub finding: Finding,
}

/// The kind of a finding about backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
#[allow(missing_docs, reason = "the field that has this type describes the variants")]
pub enum Finding {
    Restored,
    Foreign,
    Plain,
    Inconsistent,
}

/// A row of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PageRow {
    /// One of [`PageRequest::known`].
    Known(RowId),
    /// Row key and envelope, as they are stored, but without an intent.
    New(Bytes, Bytes),
}

/// Live values, without those that were deleted or have expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveCount {
    /// Keys with a live value.
    pub keys: u64,
    /// Size of all live values in bytes.
    pub bytes: u64,
}

impl LiveCount {
    /// Adds another count. It may come from a file, so the sums stop at their maximum.
    pub fn add(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// `GET /v1/admin/backup/definitions`: what a backup has beside the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupDefinitions", extend("additionalProperties" = true))]
pub struct Definitions {
    /// The properties that are set or differ from the cluster's defaults, of each bucket that has some.
    pub buckets: BTreeMap<String, Map<String, Value>>,
    /// The access tokens. Absent if the node is of a release that does not tell them.
    #[schemars(with = "Vec<SavedToken>")]
    pub tokens: Option<Vec<SavedToken>>,
    /// What a backup would lack that began now. Only in a cluster with regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Gaps>,
    /// The number of recoveries that the cluster has gone through.
    #[serde(default)]
    pub recoveries: u16,
}

/// An access token without its text. `POST /v1/admin/tokens` takes it back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
pub struct SavedToken {
    /// The name of the token.
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    pub name: String,
    /// The hash of its text, 64 hex digits.
    #[schemars(pattern("^[0-9a-f]{64}$"))]
    pub hash: String,
    /// What it allows, and until when. Only nodes read this.
    #[schemars(extend("type" = "object", "additionalProperties" = true))]
    pub grant: Value,
}

/// `POST /v1/admin/backup`: a complete backup, which the cluster notes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("example" = {"name": "2026-12-22T17-05-00Z", "target": "s3://my-bucket/rondo", "started": "2026-12-22T17:05:00Z", "keys": 1204, "bytes": 3145728}))]
pub struct FinishedBackup {
    /// Name of the backup in its folder.
    #[schemars(length(max = 1000))]
    pub name: String,
    /// The folder, or `s3://bucket/prefix`. Empty for a client that may not make backups.
    #[schemars(length(max = 1000))]
    pub target: String,
    /// When it began, RFC 3339. It has every value that was acknowledged before.
    #[schemars(extend("format" = "date-time"))]
    pub started: String,
    /// Keys with a live value.
    pub keys: u64,
    /// Size of all live values in bytes.
    pub bytes: u64,
}

impl FinishedBackup {
    /// When it began, in seconds since 1970. `None` if [`started`](Self::started) is not a time.
    pub fn started_seconds(&self) -> Option<u64> {
        let started: Timestamp = self.started.parse().ok()?;
        started.as_second().try_into().ok()
    }
}

/// `GET /v1/admin/backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastBackup {
    /// The last complete backup. `null` if the cluster knows of none.
    pub last: Option<FinishedBackup>,
}

/// `GET /v1/admin/backups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupList {
    /// The node's `backup_target`. `null` if it has none.
    pub target: Option<String>,
    /// Whether the node writes a backup.
    pub running: bool,
    /// Why the last backup of the node is incomplete, or why the target cannot be read.
    pub failure: Option<String>,
    /// The last backups in the target, the newest one first.
    pub backups: Vec<ListedBackup>,
}

/// A backup in a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedBackup {
    /// Name of the backup in its folder.
    pub name: String,
    /// When it began, RFC 3339.
    #[schemars(extend("format" = "date-time"))]
    pub started: String,
    /// `complete`, `incomplete` or `unreadable`.
    #[schemars(extend("enum" = ["complete", "incomplete", "unreadable"]))]
    pub state: String,
    /// Keys with a live value. `null` unless it is complete.
    pub keys: Option<u64>,
    /// Size of its files. `null` unless it is complete.
    pub stored_bytes: Option<u64>,
    /// What it lacks, because regions were out of reach, as text for people. Absent if it lacks nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks: Option<String>,
    /// `whole`: it is consistent. `maybe-split`: it may have half of a transaction. Absent if the cluster had
    /// seen no transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Transactions")]
    pub transactions: Option<Transactions>,
}

/// Encodes a [`PageRequest`] or a [`Page`].
pub fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    postcard::to_vec(message).expect("writing to a vector cannot fail")
}

/// Decodes a [`PageRequest`] or a [`Page`]. `None` if the bytes are not one of this release.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_a_limited_number_of_rows() {
        let request = |rows| PageRequest {
            source: Some(7),
            after: "a".into(),
            known: vec![(1, 2); rows],
            ..PageRequest::default()
        };
        let [full, more] = [PageRequest::KNOWN_MAX, PageRequest::KNOWN_MAX + 1].map(request);
        assert_eq!(PageRequest::decode_bounded(&encode(&full)), Some(full));
        assert_eq!(PageRequest::decode_bounded(&encode(&more)), None);
    }

    #[test]
    fn the_regions_to_do_without_follow_what_earlier_releases_send() {
        let (partitions, without) = (3..9, vec!["eu".to_owned()]);
        let page = PageRequest { without: without.clone(), snapshot: Some(7), ..PageRequest::default() };
        assert_eq!(PageRequest::decode_bounded(&page.encode()), Some(page));
        let survey = SurveyRequest { partitions: partitions.clone(), without };
        assert_eq!(
            SurveyRequest::decode(&encode(&partitions)),
            Some(SurveyRequest { without: vec![], ..survey.clone() })
        );
        assert_eq!(
            (decode(&encode(&survey)), SurveyRequest::decode(&encode(&survey))),
            (Some(partitions), Some(survey))
        );
    }

    #[test]
    fn a_page_comes_back_as_it_was() {
        let rows = vec![PageRow::Known((1, u64::MAX)), PageRow::New(Bytes::from("key"), Bytes::from("envelope"))];
        let buckets = BTreeMap::from([("b".to_owned(), LiveCount { keys: 2, bytes: 9 })]);
        let earlier = Page { source: u128::MAX, rows, next: Some(Bytes::new()), buckets, ..Page::default() };
        let page = Page { digest: Some(7), has_commit: true, is_from_snapshot: true, ..earlier.clone() };
        let earlier = Some(earlier);
        assert_eq!([decode(&page.encode()), Page::decode(&encode(&page))], [earlier.clone(), earlier]);
        assert_eq!(Page::decode(&page.encode()), Some(page));
        assert_eq!(decode::<Page>(b""), None);
    }
}
