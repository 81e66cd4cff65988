//! Reads one page of a listing or an index query from this disk. The coordinator merges the pages of several replicas.
//!
//! Objects are stored in the order of their tokens, so a listing walks the *index of names* instead. That has a row for
//! each key with a value, in byte order. The page gets each key together with a summary of its object.
//!
//! With a delimiter, keys that share the text up to that delimiter form a *folder*, which the client sees as one item.
//! So a page needs only one live key of each folder. For the keys `a/1`, `a/2`, `b` and `c`, the delimiter `/` and a
//! limit of two rows, the page is:
//!
//! ```text
//! rows:    a/1, b
//! skips:   a/1      the rest of its folder was not read
//! through: b        the next page begins after this key
//! ```
//!
//! `StoreCore::list` fills a page in one of three ways:
//!
//! | request | function | where the keys come from |
//! |---|---|---|
//! | a plain listing | `fill_by_walk` | the index of names |
//! | an index query, here called a *search* | `fill_from_index`, then `fill_by_walk` | a secondary index |
//! | given keys, which the coordinator looks up | `fill_with_requested_keys` | `ListRange::keys` |
//!
//! In a search, a *position* takes the place of the key: the encoded values of the indexed fields, followed by the key.
//! In a plain listing, a position is just the key. In all three cases, a `RowReader` loads the object at a position,
//! and turns it into a row of the page.

mod departed;
mod hinted;
mod names;
mod nominations;
mod reader;
mod selection;

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionSet};
use rondo_simulation::{mutant, reached};
use xxhash_rust::xxh3::xxh3_64;

use super::{IndexId, Store, StoreCore, StoreError};
use crate::index::Search;
use crate::key::check_bucket;
use crate::versions::Object;
pub use departed::DepartedKeys;
use names::{MergedRanges, WalkStep};
use nominations::Nominations;
use reader::{RowReader, SizedRow};
pub use selection::Selection;

/// The maximum number of names examined for one page, including those of other partitions.
const NAMES_MAX: usize = 16 << 10;

/// The keys of a bucket to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRange {
    /// The name of the bucket.
    pub bucket: String,
    /// The keys and their order.
    pub selection: Selection,
    /// The page begins after this key or position.
    pub after: Option<String>,
    /// The partitions whose keys are listed.
    pub partitions: PartitionSet,
    /// If this is not empty, the page has only these keys, in this order, including those that are deleted. Otherwise
    /// it has all selected keys that have a value.
    pub keys: Vec<String>,
}

/// One key of a page. A key without a value is listed only on request, because the index of names lacks it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The key, or its position in the index for a query.
    pub key: String,
    /// The summary of the object ([`Object::summary`], or [`Search::reduce`] for a query). `None` if the object is
    /// damaged here. This replica then does not count towards the key's quorum.
    pub summary: Option<Object>,
    /// The stored row, if the listing is [with values](Selection::with_values) and the row is small.
    pub envelope: Option<Bytes>,
}

/// A page of keys, in the order of the listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListPage {
    /// The keys of the requested partitions, except those in `untrusted`.
    pub rows: Vec<Listed>,
    /// The last key that the page covers, which need not be in `rows`. `None` if the page covers the range to its end,
    /// or has all requested keys.
    pub through: Option<String>,
    /// The requested partitions that the page does not cover, because this disk may lack writes in them, or because
    /// they have moved since the listing was planned.
    pub untrusted: PartitionSet,
    /// The keys after which the page leaves out the rest of their folder, in order. Each has a value here, which proves
    /// that the folder exists, unless another replica has a delete of that key.
    pub skips: Vec<String>,
    /// The state of the index, for a search.
    pub index: Option<IndexState>,
    /// For a search, the positions in the page's range from which writes have recently moved a key away. The search
    /// says how far to look back (`Search::look_back`).
    ///
    /// Say a query by ascending score has read up to 50, and Ann's score then falls from 80 to 20. No page has her row.
    /// So the page that covers 80 names her as *departed*, and the coordinator looks her up.
    pub departed: Option<DepartedKeys>,
}

/// The state of the index that a search uses, on the replica that has read the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexState {
    /// The index is complete. `has_skipped` says whether it has left out a key that exceeds one of its limits. That is
    /// checked only for the first page.
    #[allow(missing_docs, reason = "described above")]
    Ready { has_skipped: bool },
    /// This percentage of the index is built. The page covers no partition.
    Building(u8),
}

impl ListPage {
    /// A page without rows, which covers its range to the end.
    pub fn empty(untrusted: PartitionSet) -> Self {
        Self { rows: Vec::new(), through: None, untrusted, skips: Vec::new(), index: None, departed: None }
    }

    /// Equal pages have equal digests. Different pages collide with a probability of 2⁻⁶⁴.
    pub fn digest(&self) -> u64 {
        self.digest_with(|_| None)
    }

    /// `list_digest` must get the same digest as for the full page, although it reads no large values. So for a row
    /// that lacks its envelope for that reason, `unread_digest` supplies the envelope's digest.
    fn digest_with(&self, unread_digest: impl Fn(&str) -> Option<u64>) -> u64 {
        let hash_text = |text: &String| xxh3_64(text.as_bytes());
        let index_state = match self.index {
            None => 0,
            Some(IndexState::Ready { has_skipped }) => 1 + u64::from(has_skipped),
            Some(IndexState::Building(percent)) => 3 + u64::from(percent),
        };
        let mut parts = vec![index_state, self.through.as_ref().map_or(0, hash_text), self.rows.len() as u64];

        for Listed { key, summary, envelope } in &self.rows {
            // The summary is derived from the envelope, so it is hashed only for a row without one.
            let digest = match envelope {
                Some(envelope) => Object::digest(envelope),
                None if let Some(digest) = unread_digest(key) => Some(digest),
                None => summary.as_ref().and_then(|summary| Object::digest(&summary.encode())),
            };
            parts.extend([hash_text(key), digest.unwrap_or(0)]);
        }

        parts.extend(self.untrusted.words());
        parts.extend(self.skips.iter().map(hash_text));
        if let Some(departed) = &self.departed {
            parts.extend(departed.positions.iter().map(hash_text));
        }

        xxh3_64(&Vec::from_iter(parts.into_iter().flat_map(u64::to_le_bytes)))
    }
}

impl ListRange {
    /// Whether the key at this position is in one of the requested partitions.
    fn covers(&self, position: &str) -> bool {
        self.partitions.covers(self.selection.token_of(&self.bucket, position))
    }

    /// Up to `count` positions whose rows a page will probably read next.
    fn next_to_read<'a>(&self, walk: &'a MergedRanges<'_>, count: usize) -> Vec<&'a str> {
        let mut positions = walk.upcoming();
        positions.retain(|position| self.covers(position));

        // A page usually needs only the first key of each folder.
        let folder_of = |position: &&'a str| self.selection.folder_of(position);
        positions.dedup_by(|next, last| folder_of(next).is_some() && folder_of(next) == folder_of(last));

        positions.truncate(count);
        positions
    }
}

impl Store {
    /// Returns a page of a bucket's keys, each with a summary of its object. It has the keys of the requested
    /// partitions that have a value, even an expired one, or else the keys that [`ListRange::keys`] names.
    ///
    /// The page ends at `rows_max` rows, once it has `bytes_max` bytes, or after many keys of other partitions.
    ///
    /// `planned` is the epoch of the topology with which the coordinator chose the replicas. The page does not cover
    /// partitions that have moved since then.
    pub fn list(
        &self,
        range: &ListRange,
        planned: Epoch,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ListPage, StoreError> {
        self.core.list(&mut RowReader::for_page(&self.core, range), planned, rows_max, bytes_max)
    }

    /// Returns the [digest](ListPage::digest) of the page that [`list`](Self::list) would return, without reading
    /// large values. The coordinator compares it with another replica's page.
    pub fn list_digest(
        &self,
        range: &ListRange,
        planned: Epoch,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<u64, StoreError> {
        let mut reader = RowReader::for_digest(&self.core, range);
        let page = self.core.list(&mut reader, planned, rows_max, bytes_max)?;
        Ok(page.digest_with(|key| reader.digest_of_unread(key)))
    }
}

impl StoreCore {
    /// Reads the page of `reader.range`. A bucket with an invalid name has no keys, so its page is empty.
    fn list(
        &self,
        reader: &mut RowReader<'_>,
        planned: Epoch,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ListPage, StoreError> {
        // `serving` is unset while the node starts, until `Store::begin`.
        if self.serving.get().is_none() {
            return Err(StoreError::NotBegun);
        }

        let range = reader.range;
        let mut page = ListPage::empty(self.untrusted_among(range, planned));

        if !range.keys.is_empty() {
            self.fill_with_requested_keys(&mut page, reader, bytes_max);
        } else if check_bucket(&range.bucket).is_ok() {
            match &range.selection.search {
                Some(search) => self.fill_from_index(&mut page, reader, search, rows_max, bytes_max)?,
                None => self.fill_by_walk(&mut page, reader, rows_max, bytes_max)?,
            }
        }

        // Check again. If a partition has moved away or lost data while the page was read, some of its rows may be
        // missing from the page, and the coordinator must not conclude that those keys do not exist.
        for partition in self.untrusted_among(range, planned).iter() {
            page.untrusted.insert(partition);
        }
        page.rows.retain(|row| !page.untrusted.covers(range.selection.token_of(&range.bucket, &row.key)));
        Ok(page)
    }

    /// Adds the rows of [`ListRange::keys`]. A key that has no object here is left out.
    fn fill_with_requested_keys(&self, page: &mut ListPage, reader: &mut RowReader<'_>, bytes_max: usize) {
        let range = reader.range;
        let mut page_bytes = 0;

        for (index, key) in range.keys.iter().enumerate() {
            // The reader calls `upcoming` to learn which rows to prefetch. `None` turns off the filter for outdated
            // index entries, because these keys do not come from an index.
            let upcoming = |count| range.keys[index + 1..].iter().take(count).map(String::as_str).collect();
            let Some(SizedRow { row, bytes }) = reader.read(key, None, upcoming) else { continue };
            page_bytes += bytes;

            // Only the page of a search can end early, because it has whole documents instead of summaries.
            if page_bytes >= bytes_max && range.selection.search.is_some() {
                page.through = Some(row.key.clone());
                page.rows.push(row);
                return;
            }
            page.rows.push(row);
        }
    }

    /// Fills the page of a search, if the index is complete both before and after it is read (X5). Otherwise all
    /// partitions of the page become untrusted, and `list` drops its rows.
    fn fill_from_index(
        &self,
        page: &mut ListPage,
        reader: &mut RowReader<'_>,
        search: &Search,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        let range = reader.range;
        let id = IndexId { bucket: range.bucket.clone(), fields: search.fields.clone() };
        // `Err` has the percentage that is built. `Ok` has a number that changes whenever an index is reset, so two
        // equal results show that the index was not rebuilt in between.
        let readiness = self.indexes.check(&id);

        if mutant("searches an unfinished index") {
            return self.read_index(page, reader, search, rows_max, bytes_max);
        }

        if readiness.is_ok() {
            self.read_index(page, reader, search, rows_max, bytes_max)?;
        }

        let was_ready_throughout = readiness.is_ok() && self.indexes.check(&id) == readiness;
        if !was_ready_throughout {
            reached("searches of an unfinished index");
            let percent_built = readiness.err().unwrap_or(0);
            page.untrusted = range.partitions.clone();
            page.index = Some(IndexState::Building(percent_built));
            page.departed = None;
        }
        Ok(())
    }

    /// Fills the page of a search, on the assumption that the index is complete.
    fn read_index(
        &self,
        page: &mut ListPage,
        reader: &mut RowReader<'_>,
        search: &Search,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        let range = reader.range;
        let began = self.clock.steady();
        self.fill_by_walk(page, reader, rows_max, bytes_max)?;

        // This comes after the walk, so that it includes the keys that were moved during the walk. It can shorten the
        // page, or mark its partitions as untrusted if too little is known about those moves.
        self.add_departed(page, range, search, began, bytes_max);

        let is_first_page = range.after.is_none();
        let has_skipped = is_first_page && self.has_skipped_keys(range, search)?;
        page.index = Some(IndexState::Ready { has_skipped });
        Ok(())
    }

    /// Whether the index has left out any key because it exceeds a limit. The index has a marker entry for each such
    /// key (X4), so this looks for the first marker.
    fn has_skipped_keys(&self, range: &ListRange, search: &Search) -> Result<bool, StoreError> {
        // `skipped_by` selects the markers of this search's index, in place of its ordinary entries.
        let skipped = ListRange { selection: range.selection.skipped_by(search), ..range.clone() };
        let first =
            MergedRanges::new(&*self.engine, &skipped).next().map_err(|error| self.counters.damaged_or(error))?;
        Ok(first != WalkStep::End)
    }

    /// Walks the index of names or a secondary index, and adds rows until the page is full or the range ends.
    fn fill_by_walk(
        &self,
        page: &mut ListPage,
        reader: &mut RowReader<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        let range = reader.range;
        let selection = &range.selection;
        let now_us = self.clock.now_us();

        // The walk yields the positions in order. A search for several values of a field has a range of the index for
        // each value, and the walk merges them.
        let mut walk = MergedRanges::new(&*self.engine, range);
        if walk.is_damaged() {
            return Err(StoreError::Damaged);
        }
        // Without folders the walk never jumps ahead, so it can scan a page's worth of names from the engine at once.
        if selection.delimiter.is_empty() {
            walk.expect_at_least(rows_max);
        }

        // Normally the rest of a folder is skipped after one live key. The exception is `entered_folder`, the folder in
        // the middle of which this page begins. That happens as follows:
        // 1. An earlier page had the live key `a/1`, and skipped the rest of `a/`.
        // 2. Another replica has a delete of `a/1`, so the coordinator asks for the keys after it.
        // 3. `a/2` and the following keys may be deleted there too. Skipping again would cost a round trip for each.
        let entered_folder = range.after.as_deref().and_then(|after| selection.folder_of(after));
        let mut examined = 0;
        let mut page_bytes = 0;
        // `nominations` is a filter that only a search needs. An index entry can be outdated, or be one of many for the
        // same key, as for the elements of an array. The filter lets only a version's first matching entry put its key
        // into the page.
        let mut nominations = Nominations::default();

        page.through = loop {
            let position = match walk.next().map_err(|error| self.counters.damaged_or(error))? {
                WalkStep::Position(position) => position,
                // The walk has examined as many names as it may.
                WalkStep::Stopped(position) => break Some(position),
                WalkStep::End => break None,
            };
            examined += 1;

            let rows_left = rows_max.saturating_sub(page.rows.len() + 1);
            // The reader calls this to learn which rows to prefetch.
            let upcoming = |count: usize| range.next_to_read(&walk, count.min(rows_left));
            let mut is_live = false;
            // There is no row if the key is of another partition or has no object, or if `nominations` rejects it.
            if let Some(SizedRow { row, bytes }) = reader.read(&position, Some(&mut nominations), upcoming) {
                is_live = row.summary.as_ref().is_some_and(|object| object.live(now_us).next().is_some());
                page_bytes += bytes;
                page.rows.push(row);
            }

            let is_full = page.rows.len() >= rows_max || page_bytes >= bytes_max;
            let has_worked_enough = examined >= NAMES_MAX || nominations.has_reached_limit();
            if is_full || has_worked_enough {
                break Some(position);
            }

            // One live key shows that its folder exists, so the rest of the folder need not be read.
            if is_live
                && let Some(folder) = selection.folder_of(&position)
                && Some(folder) != entered_folder
            {
                walk.jump_past(&selection.last_in(folder));
                page_bytes += position.len();
                page.skips.push(position);
            }
        };
        Ok(())
    }

    /// The partitions of the range in which this disk may lack writes, or that have moved since the epoch `planned`.
    fn untrusted_among(&self, range: &ListRange, planned: Epoch) -> PartitionSet {
        // `of` is the number of partitions of the whole ring.
        let partition_count = range.partitions.of();
        let mut untrusted = PartitionSet::empty(partition_count);

        for partition in range.partitions.iter() {
            let (first_token, _) = partition_count.tokens(partition);
            // Both checks hold for a whole partition, so any of its tokens will do.
            if !self.is_trusted(first_token, &range.bucket) || !self.accepts_read(first_token, planned) {
                untrusted.insert(partition);
            }
        }
        untrusted
    }
}
