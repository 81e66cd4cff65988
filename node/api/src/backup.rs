//! The messages between `rondo backup` and the nodes.
//!
//! A backup reads each partition from one replica, in *pages* of rows: it sends a [`PageRequest`] and gets a [`Page`].
//! A *row* is a key with its *envelope*, the encoded object. A row key begins with the key's token (its hash), so rows
//! are in token order. Before it sends any, the replica *catches up*: it fetches the writes that it lacks from the
//! other replicas.
//!
//! An incremental backup saves work in two ways. It first sends a *survey* ([`SurveyRequest`]), which makes one replica
//! of each partition catch up and report its Merkle root, and skips the partitions whose root is unchanged. In the
//! others, it names the rows that it already has (`known`), so that only new rows are sent in full.
//!
//! These messages are encoded with postcard, which has no field names. A field that a later release has added is
//! therefore marked `#[serde(skip)]` and appended to the encoding by hand, where earlier releases ignore it.
//! `docs/internals/formats.md` describes the format. The submodules hold the messages of the other backup routes.

mod definitions;
mod gaps;
mod late;
mod marks;
mod snapshot;
mod status;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use definitions::{Definitions, SavedToken};
pub use gaps::Gaps;
pub use late::Late;
pub use marks::{Hold, Marks, MarksRequest, Transactions};
pub use snapshot::{Snapshot, SnapshotAnswer, SnapshotRequest};
pub use status::{BackupFinding, BackupList, Finding, FinishedBackup, LastBackup, ListedBackup};

/// Media type of a [`PageRequest`] and a [`Page`].
pub const PAGE_TYPE: &str = "application/vnd.rondo.backup";

/// The first cluster version that has surveys.
pub const SURVEYS_SINCE: u8 = 8;

/// Maximum size of the fields that are appended to a request, most of which is the names of regions.
const APPENDED_BYTES_MAX: usize = 4 << 10;

/// Identifies a row of an earlier backup by the token (hash) of its key and the digest (checksum) of its envelope. Two
/// rows with the same id are equal, except with a probability of 2⁻¹²⁸.
pub type RowId = (u64, u64);

/// `POST /v1/admin/backup/{partition}`: asks for the next rows of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    /// The node id of the replica that has sent the previous page. With `None`, the node chooses a replica, which first
    /// catches up with the others.
    pub source: Option<u128>,

    /// The page begins after this row key. If it is empty, the page begins at the start of the partition.
    pub after: Bytes,

    /// Rows that an earlier backup has, sorted. The page lists only their ids, instead of sending them again.
    pub known: Vec<RowId>,

    /// The last token that `known` covers. With `None`, `known` covers the rest of the partition.
    ///
    /// If the earlier backup has 10,000 rows, `known` has room for only the first 4,096, and this is the token of the
    /// last of those. The page ends there at the latest, because later rows would be sent in full although the backup
    /// has them. The next request lists the next rows.
    pub known_upto: Option<u64>,

    /// The [regions whose members are not contacted](Gaps::absent_regions). This is the first appended field.
    #[serde(skip)]
    pub without: Vec<String>,

    /// The id of the [`Snapshot`] from which to read linearizable buckets, so that no transaction is half included.
    /// This is the second appended field.
    #[serde(skip)]
    pub snapshot: Option<u64>,
}

impl PageRequest {
    /// Maximum number of [`known`](Self::known) rows.
    pub const KNOWN_MAX: usize = 4_096;

    /// Maximum length of [`after`](Self::after). Every row key is shorter.
    const AFTER_BYTES_MAX: usize = 2_048;

    /// Encodes the request, including its appended fields.
    pub fn encode(&self) -> Vec<u8> {
        encode(&(self, &self.without, self.snapshot))
    }

    /// Decodes the request of a client. Returns `None` if it is invalid or exceeds a limit.
    pub fn decode_bounded(bytes: &[u8]) -> Option<Self> {
        // A row id can take 2 bytes in the request but 16 in memory, so the limits are checked before `known` is
        // decoded. This reads only the first fields. A list is encoded with its length in front, so reading `known` as
        // a number gives that length.
        let (_source, after, known_count): (Option<u128>, &[u8], usize) = postcard::from_bytes(bytes).ok()?;
        if after.len() > Self::AFTER_BYTES_MAX || known_count > Self::KNOWN_MAX {
            return None;
        }

        let RequestWithRegions { request, without, rest } = decode_with_regions(bytes)?;
        // The result is `None` both if the field says so and if an earlier release has not sent it.
        let snapshot = decode::<Option<u64>>(rest).flatten();
        Some(Self { without, snapshot, ..request })
    }
}

/// Rows of a partition, in the order of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The replica that has sent the page.
    pub source: u128,

    /// All rows from the beginning of the page to its end.
    pub rows: Vec<PageRow>,

    /// The `after` of the next page. `None` if the partition has no further rows.
    pub next: Option<Bytes>,

    /// The live values in these rows, counted by bucket.
    pub buckets: BTreeMap<String, LiveCount>,

    /// The contribution of these rows to the partition's Merkle root, which is the XOR of the digests of all its pages.
    /// This is the first appended field.
    #[serde(skip)]
    pub digest: Option<u64>,

    /// Whether a row had the intent (pending change) of a transaction that is committed, but may not have been applied
    /// to all of its keys yet. The backup may then contain half of that transaction. This is the second appended field.
    #[serde(skip)]
    pub has_commit: bool,

    /// Whether the keys of linearizable buckets come from the requested [snapshot](PageRequest::snapshot). This is the
    /// third appended field.
    #[serde(skip)]
    pub is_from_snapshot: bool,
}

impl Page {
    /// Encodes the page, including its appended fields. Flags at the end are left out if they are false, so that such a
    /// page has the same bytes as in earlier releases.
    pub fn encode(&self) -> Vec<u8> {
        if self.is_from_snapshot {
            encode(&(self, self.digest, self.has_commit, self.is_from_snapshot))
        } else if self.has_commit {
            encode(&(self, self.digest, self.has_commit))
        } else {
            encode(&(self, self.digest))
        }
    }

    /// Decodes a page. An appended field that is missing, as in a page of an earlier release, gets its default value.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (page, rest) = postcard::take_from_bytes(bytes).ok()?;

        let (digest, rest) = postcard::take_from_bytes(rest).unwrap_or((None, &[][..]));
        let (has_commit, rest) = postcard::take_from_bytes(rest).unwrap_or((false, &[][..]));
        let is_from_snapshot = decode(rest).unwrap_or(false);

        Some(Self { digest, has_commit, is_from_snapshot, ..page })
    }
}

/// A row of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PageRow {
    /// A row that is in [`PageRequest::known`].
    Known(RowId),

    /// The row key and the envelope as they are stored, except that a transaction's intent is removed.
    New(Bytes, Bytes),
}

/// The number and size of live values, which are those that are neither deleted nor expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveCount {
    /// Keys with a live value.
    pub keys: u64,

    /// Size of all live values in bytes.
    pub bytes: u64,
}

impl LiveCount {
    /// Adds another count. The sums saturate, because the count may come from a file and have any value.
    pub fn add(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// `POST /v1/admin/backup/survey`: asks one replica of each partition to catch up with the others. The response has an
/// `Option<PartitionSurvey>` for each partition, which is `None` if no replica has caught up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SurveyRequest {
    /// The partitions.
    pub partitions: Range<u16>,

    /// The regions whose members are not contacted. Earlier releases do not send this field.
    pub without: Vec<String>,
}

impl SurveyRequest {
    /// Decodes the request of a client.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let RequestWithRegions { request: partitions, without, .. } = decode_with_regions(bytes)?;
        Some(Self { partitions, without })
    }
}

/// The result of a [`SurveyRequest`] for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSurvey {
    /// A replica that has every write that a majority had acknowledged before the request.
    pub source: u128,

    /// The Merkle root of that replica's rows, which is 0 only if there are none. `None` while its tree is being built.
    pub digest: Option<u64>,
}

/// A decoded request, and the fields that were appended to it.
struct RequestWithRegions<'a, T> {
    request: T,

    /// The regions whose members are not contacted.
    without: Vec<String>,

    /// The bytes that follow the regions.
    rest: &'a [u8],
}

/// Decodes a request and the names of the regions that are appended to it.
fn decode_with_regions<T: DeserializeOwned>(bytes: &[u8]) -> Option<RequestWithRegions<'_, T>> {
    let (request, appended) = postcard::take_from_bytes(bytes).ok()?;

    // Earlier releases append nothing.
    if appended.is_empty() {
        return Some(RequestWithRegions { request, without: Vec::new(), rest: &[] });
    }
    if appended.len() > APPENDED_BYTES_MAX {
        return None;
    }

    let (without, rest) = postcard::take_from_bytes(appended).ok()?;
    Some(RequestWithRegions { request, without, rest })
}

/// Encodes a message with postcard. This omits the appended fields of a [`PageRequest`] or a [`Page`], which their own
/// `encode` methods include.
pub fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    postcard::to_vec(message).expect("writing to a vector cannot fail")
}

/// Decodes a message with postcard, and ignores any bytes after it. Returns `None` if it is invalid for this release.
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
