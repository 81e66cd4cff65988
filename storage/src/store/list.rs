//! Listings: the keys of a bucket in order, each with a summary of its object.

mod departed;
mod hinted;
mod names;
mod nominations;
mod reader;
mod selection;

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId, PartitionSet};
use rondo_simulation::{mutant, reached};
use xxhash_rust::xxh3::xxh3_64;

use super::{IndexId, Store, StoreCore, StoreError};
use crate::index::Search;
use crate::key::check_bucket;
use crate::versions::Object;
pub use departed::Departed;
use names::{Step, Walk};
use nominations::Nominations;
use reader::RowReader;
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
    /// The page begins after this key.
    pub after: Option<String>,
    /// The partitions whose keys are listed.
    pub partitions: PartitionSet,
    /// List only these keys, in order, with tombstones. If there are none, list all keys that have a value.
    pub keys: Vec<String>,
}

/// One key of a page. Pages have no keys without a value, because the index of names has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The key.
    pub key: String,
    /// The summary of the object ([`Object::summary`], or [`Search::reduce`]). `None` if the object is damaged here, which is not a vote.
    pub summary: Option<Object>,
    /// The stored row, if the listing is [with values](Selection::with_values) and the row is small.
    pub envelope: Option<Bytes>,
}

/// A page of keys, in the order of the listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListPage {
    /// The keys of the requested partitions, except those in `untrusted`.
    pub rows: Vec<Listed>,
    /// The last key that the page covers, which need not be in `rows`. `None` if the page covers the range to its end, or all
    /// requested keys.
    pub through: Option<String>,
    /// The requested partitions in which this disk may lack writes, also because they have moved on since the listing
    /// was planned. The page does not cover them.
    pub untrusted: PartitionSet,
    /// The keys after which the page leaves out the rest of their folder, in order. Each has a value here, so the folder
    /// exists unless another replica has deleted the key.
    pub skips: Vec<String>,
    /// The state of the index, for a search.
    pub index: Option<IndexState>,
    /// The keys that have left the page, for a search that [looks back](Search::look_back).
    pub departed: Option<Departed>,
}

/// What a replica says of the index that a search goes through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexState {
    /// It is complete. `has_skipped`: whether some key exceeds a limit. Only the first page tells.
    #[allow(missing_docs, reason = "described above")]
    Ready { has_skipped: bool },
    /// This percentage of it is built. The page covers no partition.
    Building(u8),
}

impl ListPage {
    /// A page without rows, which covers its range to the end.
    pub fn empty(untrusted: PartitionSet) -> Self {
        Self { rows: Vec::new(), through: None, untrusted, skips: Vec::new(), index: None, departed: None }
    }

    /// Equal pages have equal digests. Others collide with a probability of 2⁻⁶⁴.
    pub fn digest(&self) -> u64 {
        self.digest_with(|_| None)
    }

    /// `unread` returns the digest of an envelope that belongs into the page, but was not read.
    fn digest_with(&self, unread: impl Fn(&str) -> Option<u64>) -> u64 {
        let text = |text: &String| xxh3_64(text.as_bytes());
        let index = match self.index {
            None => 0,
            Some(IndexState::Ready { has_skipped }) => 1 + u64::from(has_skipped),
            Some(IndexState::Building(percent)) => 3 + u64::from(percent),
        };
        let mut parts = vec![index, self.through.as_ref().map_or(0, text), self.rows.len() as u64];
        for Listed { key, summary, envelope } in &self.rows {
            // The summary follows from the envelope.
            let digest = match envelope {
                Some(envelope) => Object::digest(envelope),
                None => unread(key).or_else(|| Object::digest(&summary.as_ref()?.encode())),
            };
            parts.extend([text(key), digest.unwrap_or(0)]);
        }
        parts.extend(self.untrusted.words());
        parts.extend(self.skips.iter().map(text));
        parts.extend(self.departed.iter().flat_map(|departed| &departed.positions).map(text));
        xxh3_64(&Vec::from_iter(parts.into_iter().flat_map(u64::to_le_bytes)))
    }
}

impl ListRange {
    /// Whether the key at this position is in one of the requested partitions.
    fn covers(&self, position: &str) -> bool {
        self.partitions.covers(self.selection.token_of(&self.bucket, position))
    }

    /// Up to `count` positions whose rows a page will probably read next.
    fn next_to_read<'a>(&self, names: &'a Walk<'_>, count: usize) -> Vec<&'a str> {
        let mut positions = names.upcoming();
        positions.retain(|position| self.covers(position));

        // A page usually needs only the first key of each folder.
        let folder_of = |position: &&'a str| self.selection.folder_of(position);
        positions.dedup_by(|next, last| folder_of(next).is_some() && folder_of(next) == folder_of(last));

        positions.truncate(count);
        positions
    }
}

impl Store {
    /// Returns a page of a bucket's keys in byte order, each with a summary of its object. It contains the keys of the
    /// requested partitions that have a value, even if that has expired, or the requested keys. The page ends at
    /// `rows_max` rows, once it has `bytes_max` bytes, or after many keys of other partitions. It does not cover
    /// partitions that have moved on since the epoch `planned`.
    pub fn list(
        &self,
        range: &ListRange,
        planned: Epoch,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ListPage, StoreError> {
        self.core.list(&mut RowReader::for_page(&self.core, range), planned, rows_max, bytes_max)
    }

    /// Returns the [digest](ListPage::digest) of the page that [`list`](Self::list) would return, without reading large values.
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
    fn list(
        &self,
        reader: &mut RowReader<'_>,
        planned: Epoch,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ListPage, StoreError> {
        if self.serving.get().is_none() {
            return Err(StoreError::NotBegun);
        }

        let range = reader.range;
        let mut page = ListPage::empty(self.uncounted(range, planned));
        match &range.selection.search {
            _ if !range.keys.is_empty() => self.fill_requested(&mut page, reader, bytes_max),
            _ if check_bucket(&range.bucket).is_err() => {}
            Some(search) => self.fill_hits(&mut page, reader, search, rows_max, bytes_max)?,
            None => self.fill(&mut page, reader, rows_max, bytes_max)?,
        }
        // A partition that was distrusted or moved meanwhile may have lost rows before they were read.
        self.uncounted(range, planned).iter().for_each(|partition| page.untrusted.insert(partition));
        let ListPage { rows, untrusted, .. } = &mut page;
        rows.retain(|row| !untrusted.covers(range.selection.token_of(&range.bucket, &row.key)));
        Ok(page)
    }

    /// The answer to a search can end early, because its documents are whole.
    fn fill_requested(&self, page: &mut ListPage, reader: &mut RowReader<'_>, bytes_max: usize) {
        let range = reader.range;
        let mut bytes = 0;

        for (index, key) in range.keys.iter().enumerate() {
            let upcoming = |count| range.keys[index + 1..].iter().take(count).map(String::as_str).collect();
            let Some((row, size)) = reader.read(key, None, upcoming) else { continue };

            bytes += size;
            page.through = (bytes >= bytes_max && range.selection.search.is_some()).then(|| row.key.clone());
            page.rows.push(row);
            if page.through.is_some() {
                break;
            }
        }
    }

    /// Only an index that is complete before and after the page was read has a vote (X5).
    fn fill_hits(
        &self,
        page: &mut ListPage,
        reader: &mut RowReader<'_>,
        search: &Search,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        let range = reader.range;
        let id = IndexId { bucket: range.bucket.clone(), fields: search.fields.clone() };
        let before = self.indexes.check(&id);

        if before.is_ok() || mutant("searches an unfinished index") {
            let began = self.clock.steady();
            self.fill(page, reader, rows_max, bytes_max)?;

            // This comes after the rows, because keys also move while those are read.
            self.add_departed(page, range, search, began, bytes_max);

            let has_skipped = range.after.is_none() && self.has_skipped(range, search)?;
            page.index = Some(IndexState::Ready { has_skipped });
        }

        let was_ready_throughout = before.is_ok() && self.indexes.check(&id) == before;
        if !was_ready_throughout && !mutant("searches an unfinished index") {
            reached("searches of an unfinished index");
            page.untrusted = range.partitions.clone();
            page.index = Some(IndexState::Building(before.err().unwrap_or(0)));
            page.departed = None;
        }
        Ok(())
    }

    fn has_skipped(&self, range: &ListRange, search: &Search) -> Result<bool, StoreError> {
        let selection = range.selection.skipped_by(search);
        let first = Walk::new(&*self.engine, &ListRange { selection, ..range.clone() }).next();
        Ok(first.map_err(|error| self.counters.damaged_or(error))? != Step::End)
    }

    fn fill(
        &self,
        page: &mut ListPage,
        reader: &mut RowReader<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        let range = reader.range;
        let (selection, now_us, mut names) = (&range.selection, self.clock.now_us(), Walk::new(&*self.engine, range));
        if names.may_lack_some() {
            return Err(StoreError::Damaged);
        }
        // A page begins inside a folder if its first keys were deleted elsewhere. So may be the next ones: all are listed.
        let entered = range.after.as_deref().and_then(|after| selection.folder_of(after));
        let (mut looked_at, mut bytes, mut nominations) = (0, 0, Nominations::default());
        if selection.delimiter.is_empty() {
            names.expect(rows_max);
        }

        page.through = loop {
            let key = match names.next().map_err(|error| self.counters.damaged_or(error))? {
                Step::Key(key) => key,
                Step::Stopped(key) => break Some(key),
                Step::End => break None,
            };
            looked_at += 1;
            let rows_left = rows_max.saturating_sub(page.rows.len() + 1);
            let upcoming = |count: usize| range.next_to_read(&names, count.min(rows_left));
            let (row, size) = reader.read(&key, Some(&mut nominations), upcoming).unzip();
            let summary = row.as_ref().and_then(|row| row.summary.as_ref());
            let is_live = summary.is_some_and(|object| object.live(now_us).next().is_some());
            bytes += size.unwrap_or(0);
            page.rows.extend(row);
            if page.rows.len() >= rows_max || bytes >= bytes_max || looked_at >= NAMES_MAX || nominations.is_spent() {
                break Some(key);
            }
            if let Some(folder) = selection.folder_of(&key).filter(|folder| is_live && Some(*folder) != entered) {
                names.jump(&selection.last_in(folder));
                bytes += key.len();
                page.skips.push(key);
            }
        };
        Ok(())
    }

    /// The partitions of the range whose reads do not count, or that have moved on since the listing was planned.
    fn uncounted(&self, range: &ListRange, planned: Epoch) -> PartitionSet {
        let partitions = &range.partitions;
        let mut uncounted = PartitionSet::empty(partitions.of());
        let counts = |partition: &PartitionId| {
            let (first, _) = partitions.of().tokens(*partition);
            self.is_trusted(first, &range.bucket) && self.accepts_read(first, planned)
        };
        partitions.iter().filter(|partition| !counts(partition)).for_each(|partition| uncounted.insert(partition));
        uncounted
    }
}
