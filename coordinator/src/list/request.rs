//! What a client asks of a listing, and what it gets.

use rondo_ring::ReplicationFactor;
use rondo_storage::store::Selection;
use rondo_storage::versions::{Conflict, ETag, Object, Sibling};
use smallvec::SmallVec;

use crate::Now;
use crate::consistency_level::ConsistencyLevel;

/// A client's request for a listing.
#[derive(Clone, Debug)]
pub struct ListRequest {
    /// The bucket to list.
    pub bucket: String,
    /// The keys and their order. A descending order needs cluster version 7.
    pub selection: Selection,
    /// Whether only keys with several versions count, also for folders.
    pub only_siblings: bool,
    /// The key after which the listing begins.
    pub after: Option<String>,
    /// The maximum number of keys and folders in the answer, at least 1.
    pub limit: usize,
    /// The N with which the bucket began. The topology has it once it was resized.
    pub n: ReplicationFactor,
    /// R: the owners of each partition that must report.
    pub r: ConsistencyLevel,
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
    /// Whether an owner has reported a value. Another owner may have had its tombstone.
    pub has_met_values: bool,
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
}

impl ListRequest {
    /// Returns what the client is shown of a key. `None` if it is deleted or has expired (C5), or has too few versions.
    pub(super) fn item(&self, key: &str, object: &Object) -> Option<ListItem> {
        let live: SmallVec<[&Sibling; 4]> = object.shown(self.now_us, self.conflict).collect();
        let etag = ETag::of(live.iter().map(|sibling| sibling.name()))?;
        let item = ListItem {
            key: key.to_owned(),
            etag,
            siblings: live.len(),
            bytes: live.iter().map(|sibling| sibling.summarized_bytes()).sum(),
            modified_us: live.iter().map(|sibling| sibling.metadata.modified_us).max().unwrap_or(0),
        };
        Some(item).filter(|item| item.siblings > 1 || !self.only_siblings)
    }
}

impl ListAnswer {
    /// The number of keys and folders.
    pub fn entries(&self) -> usize {
        self.items.len() + self.folders.len()
    }
}
