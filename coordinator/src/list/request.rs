//! What a client asks of a listing, and what it gets.

use std::collections::BTreeMap;

use bytes::Bytes;
use rondo_ring::{FirstN, KeyGroup};
use rondo_simulation::mutant;
use rondo_storage::store::Selection;
use rondo_storage::versions::{Conflict, ETag, Object, Sibling};
use smallvec::SmallVec;

use crate::Now;
use crate::bucket::QuorumKind;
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
    pub n: FirstN,
    /// R: the owners of each partition that must report.
    pub r: ConsistencyLevel,
    /// The nodes that count towards R. Fallbacks do so only within a [group](Self::group).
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
    /// Whether an owner has reported a value. Another owner may have had its tombstone.
    pub has_met_values: bool,
    /// A key of which an owner has reported an intent. Its transaction may yet give it a value.
    pub locked: Option<String>,
    /// In a search: whether an owner has reported that some key exceeds a limit of the index.
    pub has_skipped: bool,
    /// In a search: the items that are registers on which the owners differ, each with its position. A version that no majority
    /// has may never be decided, so the caller must read these keys and judge them [again](ListRequest::item).
    pub unsettled: Vec<(usize, String)>,
    /// In a listing of a group [with values](Selection::with_values): the envelopes on which the owners agree, by key. A read
    /// would have returned the same. The caller reads the other keys.
    pub envelopes: BTreeMap<String, Bytes>,
    /// In a listing of a group: the votes on its keys.
    pub votes: Option<ListVotes>,
}

/// What a [`ReadAnswer`](crate::ReadAnswer) tells of its quorum, for a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListVotes {
    /// The number of votes that each key has at least.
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
}

impl ListRequest {
    /// The group that has all keys of this listing, if there is one.
    pub fn group(&self) -> Option<KeyGroup<'_>> {
        self.selection.group_after(&self.bucket, self.after.as_deref())
    }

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
        let places = self.places_of_differing_documents(&held);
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
            None if places.is_empty() => Some((self.item(position, merged)?, false)),
            None => Some((self.item_among(&places, position, &merged)?, false)),
        }
    }

    /// In a search, if the owners have different copies of a document: the terms of all positions that these have, in order.
    fn places_of_differing_documents(&self, held: &[Object]) -> Vec<String> {
        let Selection { search, order, .. } = &self.selection;
        let differ = || held.iter().any(Object::is_document) && held.iter().any(|row| *row != held[0]);
        let Some(search) = search.as_ref().filter(|_| differ()) else { return Vec::new() };
        let mut places = Vec::from_iter(held.iter().flat_map(|row| search.positions_of(row, *order).0));
        places.sort_by(|one, other| order.compare(one, other));
        places
    }

    /// Like [`item`](Self::item), for the merge of documents with these places. Its own position can be none of them, for example
    /// if each owner has removed the value of the other one. No entry leads there, so it is shown at the first place instead.
    fn item_among(&self, places: &[String], position: &str, merged: &Object) -> Option<ListItem> {
        let search = self.selection.search.as_ref()?;
        let (key, moment) = (search.key_of(position), (self.now_us, self.conflict));
        let judge = |position: Option<&str>| search.judge(merged.clone(), position, self.selection.order, moment);
        let has_own_place = || places.iter().any(|terms| judge(Some(&format!("{terms}{key}"))).is_some());
        let is_displaced = || places[0] == search.terms_in(position) && !has_own_place();
        self.shown(position, &judge(Some(position)).or_else(|| is_displaced().then(|| judge(None))?)?)
    }

    /// Returns what the client is shown of the key at a position. `row` has the form that replicas send. `None` if the key is
    /// deleted or has expired (C5), has too few versions, or is no hit here.
    pub fn item(&self, position: &str, row: Object) -> Option<ListItem> {
        let object = match &self.selection.search {
            Some(search) => search.judge(row, Some(position), self.selection.order, (self.now_us, self.conflict))?,
            None => row,
        };
        self.shown(position, &object)
    }

    fn shown(&self, position: &str, object: &Object) -> Option<ListItem> {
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
