//! What a client asks of a listing, and what it gets.

use rondo_ring::ReplicationFactor;
use rondo_simulation::mutant;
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
    /// In a search: whether an owner has reported that some key exceeds a limit of the index.
    pub has_skipped: bool,
    /// In a search: the items that are registers on which the owners differ, each with its position. A version that no majority
    /// has may never be decided, so the caller must read these keys and judge them [again](ListRequest::item).
    pub unsettled: Vec<(usize, String)>,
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
    /// Judges a key on what the owners hold of it (X2). Also returns whether it is [unsettled](ListAnswer::unsettled), because
    /// fewer than `majority` hold its last version.
    pub(super) fn judge(
        &self,
        position: &str,
        held: SmallVec<[Object; 3]>,
        majority: usize,
    ) -> Option<(ListItem, bool)> {
        let is_search = self.selection.search.is_some();
        if is_search && mutant("believes the entries of an index") {
            return Some((held.into_iter().find_map(|row| self.item(position, row))?, false));
        }
        let registers =
            Some(&held).filter(|held| is_search && held.iter().any(|row| row.register().is_some())).cloned();
        let merged = held.into_iter().reduce(|mut merged, row| {
            if merged != row {
                merged.merge(row);
            }
            merged
        })?;
        let last = merged.register().map(|version| version.dot);
        let has_last = |row: &&Object| row.register().map(|version| version.dot) == last;
        match registers.filter(|all| all.iter().filter(has_last).count() < majority) {
            Some(all) => Some((all.into_iter().find_map(|row| self.item(position, row))?, true)),
            None => Some((self.item(position, merged)?, false)),
        }
    }

    /// Returns what the client is shown of the key at a position. `row` has the form that replicas send. `None` if the key is
    /// deleted or has expired (C5), has too few versions, or is no hit here.
    pub fn item(&self, position: &str, row: Object) -> Option<ListItem> {
        let object = match &self.selection.search {
            Some(search) => search.judge(row, Some(position), self.selection.order, (self.now_us, self.conflict))?,
            None => row,
        };
        let live: SmallVec<[&Sibling; 4]> = object.shown(self.now_us, self.conflict).collect();
        let etag = ETag::of(live.iter().map(|sibling| sibling.name()))?;
        let item = ListItem {
            key: self.selection.key_of(position).to_owned(),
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
