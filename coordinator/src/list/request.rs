//! The request for one page of a listing, and its answer.
//!
//! A [`ListRequest`] yields one [`ListAnswer`]. A response to a client, such as a count or a stream, can span several
//! of them. There are three kinds of listing, and some fields serve only one:
//!
//! - A plain listing returns keys in byte order. With the delimiter `/`, the keys `a/1`, `a/2` and `b` are shown as the
//!   *folder* `a/` and the item `b`.
//! - A listing *of a group* stays among the keys with one partition key. They all have the same replicas, so it has one
//!   quorum, like a read, and can return values too.
//! - A *query* follows the order of a secondary index. A key that matches is a *hit*. Its *position* in the index
//!   consists of the indexed values, followed by the key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{FirstN, KeyGroup};
use rondo_storage::store::Selection;
use rondo_storage::versions::{Conflict, ETag};

use super::QueryProgress;
use super::position::Position;
use crate::Now;
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;

/// A client's request for a listing.
#[derive(Clone, Debug)]
pub struct ListRequest {
    /// The bucket to list.
    pub bucket: String,
    /// The keys and their order: a prefix, an end, a delimiter and, in a query, the index search. A descending order
    /// needs cluster version 7.
    pub selection: Selection,
    /// Whether to show only the keys that have siblings, and the folders that have such keys.
    pub only_siblings: bool,
    /// The key after which the listing begins.
    pub after: Option<String>,
    /// In a query: what the earlier answers of the same response have shown, so that no key is shown twice.
    pub progress: Option<Arc<QueryProgress>>,
    /// The maximum number of keys and folders in the answer, at least 1.
    pub limit: usize,
    /// The N with which the bucket was created. The listing uses it unless the topology records a later change of N.
    pub n: FirstN,
    /// R: how many replicas of each partition must report.
    pub r: ConsistencyLevel,
    /// Whether the quorum is strict or sloppy. Even in a sloppy one, fallbacks count only in a listing of a
    /// [group](Self::group).
    pub quorum: QuorumKind,
    /// How the bucket resolves concurrent writes. Decides which versions are shown.
    pub conflict: Conflict,
    /// Wall clock in µs since 1970. Decides which versions have expired.
    pub now_us: u64,
    /// The time by which the client is answered.
    pub deadline: Now,
}

/// One page of a bucket's keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListAnswer {
    /// The keys that are in no folder, in order. The page can be short, or even empty, although more keys follow.
    pub items: Vec<ListItem>,
    /// The folders, in order.
    pub folders: Vec<String>,
    /// The key after which to continue, or `None` if there are no more.
    pub next: Option<String>,
    /// Whether any replica has reported a value, even one that is not shown because another replica has its tombstone.
    /// A change of the bucket's properties uses it to check that every replica is empty.
    pub has_met_values: bool,
    /// A key on which a replica has reported a transaction's intent. The transaction may yet give the key a value.
    pub locked: Option<String>,
    /// In a query: whether a replica has reported that the index omits some key, because it exceeds a limit of the
    /// index.
    pub has_skipped: bool,
    /// In a query: the hits that were found, but belong to later pages. The caller passes them to the next request in
    /// `ListRequest::progress`.
    pub waiting: Vec<ListItem>,
    /// In a listing of a group [with values](Selection::with_values): the envelopes on which the replicas agree, by
    /// key. The caller must read the keys that are missing here.
    pub envelopes: BTreeMap<String, Bytes>,
    /// In a listing of a group: the votes on its keys.
    pub votes: Option<ListVotes>,
    /// The [time](ListRequest::now_us) that has decided which versions have expired.
    pub now_us: u64,
}

/// The quorum behind a page. A [`ReadAnswer`](crate::ReadAnswer) tells the same for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListVotes {
    /// Each key in the page has at least this many votes.
    pub acks: u8,
    /// N of the bucket.
    pub n: u8,
    /// Whether a fallback has voted.
    pub sloppy: bool,
}

/// A key with a value, as a listing shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListItem {
    /// The key.
    pub key: String,
    /// The ETag of all its versions.
    pub etag: ETag,
    /// The number of versions.
    pub siblings: usize,
    /// The size of all versions together.
    pub bytes: u64,
    /// When the latest version was written, in µs since 1970.
    pub modified_us: u64,
    /// In a query: its position in the index. Otherwise empty.
    pub position: String,
    /// In a query on a linearizable bucket: true if too few replicas have reported the key's latest version to be sure
    /// that it is committed.
    ///
    /// The item must not be shown as it is. The caller takes it out of the answer, reads the key, checks with
    /// [`hit`](ListRequest::hit) whether the value still matches, and if so puts the result back with
    /// [`place`](ListAnswer::place).
    pub is_unsettled: bool,
}

impl ListRequest {
    /// The group that has all keys of this listing, if there is one.
    pub fn group(&self) -> Option<KeyGroup<'_>> {
        self.selection.group_after(&self.bucket, self.after.as_deref())
    }

    /// Where the scan of the keys starts: after the key `after`, or at the first key.
    pub(super) fn beginning(&self) -> Position {
        match &self.after {
            Some(key) => Position::after(key.clone(), self.selection.order),
            None => Position::Start,
        }
    }
}

impl ListAnswer {
    /// The number of keys and folders.
    pub fn entries(&self) -> usize {
        self.items.len() + self.folders.len()
    }
}
