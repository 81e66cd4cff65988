//! Listings: the keys of a bucket in order, each with a summary of its object.

mod names;
mod selection;

use rondo_ring::{Epoch, PartitionId, PartitionSet, Token};

use super::{Inner, StoreError, Stored};
use crate::Key;
use crate::key::check_bucket;
use crate::versions::Object;
use names::{Names, Step};
pub use selection::Selection;

/// The maximum number of names examined for one page, including those of other partitions.
const NAMES_MAX: usize = 16 << 10;
/// The approximate size of one version in a summary.
const SUMMARY_BYTES: usize = 80;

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
    /// The summary of the object ([`Object::summary`]). `None` if the object is damaged here, which is not a vote.
    pub summary: Option<Object>,
}

/// A page of keys, in the order of the listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListPage {
    /// The keys of the requested partitions, except those in `untrusted`.
    pub rows: Vec<Listed>,
    /// The last key that the page covers, which need not be in `rows`. `None` if the page covers the range to its end.
    pub through: Option<String>,
    /// The requested partitions in which this disk may lack writes, also because they have moved on since the listing
    /// was planned. The page does not cover them.
    pub untrusted: PartitionSet,
    /// The keys after which the page leaves out the rest of their folder, in order. Each has a value here, so the folder
    /// exists unless another replica has deleted the key.
    pub skips: Vec<String>,
}

impl Inner {
    pub(super) fn list(
        &self,
        range: &ListRange,
        planned: Epoch,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ListPage, StoreError> {
        if self.serving.get().is_none() {
            return Err(StoreError::NotBegun);
        }
        let names = Names::new(&*self.engine, range);
        if range.keys.is_empty() && names.may_lack_some() {
            return Err(StoreError::Damaged);
        }
        let before = self.uncounted(&range.partitions, planned);
        let mut page = ListPage { rows: Vec::new(), through: None, untrusted: before, skips: Vec::new() };
        if !range.keys.is_empty() {
            page.rows = range.keys.iter().filter_map(|key| self.listed(range, key)).collect();
        } else if check_bucket(&range.bucket).is_ok() {
            self.fill(&mut page, range, names, rows_max, bytes_max)?;
        }
        // A partition that was distrusted or moved meanwhile may have lost rows before they were read.
        self.uncounted(&range.partitions, planned).iter().for_each(|partition| page.untrusted.insert(partition));
        let ListPage { rows, untrusted, .. } = &mut page;
        rows.retain(|row| !untrusted.covers(token_of(range, &row.key)));
        Ok(page)
    }

    fn fill(
        &self,
        page: &mut ListPage,
        range: &ListRange,
        mut names: Names<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        let (selection, now_us) = (&range.selection, self.clock.now_us());
        // A page begins inside a folder if its first keys were deleted elsewhere. So may be the next ones: all are listed.
        let entered = range.after.as_deref().and_then(|after| selection.folder_of(after));
        let (mut looked_at, mut bytes) = (0, 0);
        page.through = loop {
            let key = match names.next().map_err(|error| self.damaged_or(error))? {
                Step::Key(key) => key,
                Step::Stopped(key) => break Some(key),
                Step::End => break None,
            };
            looked_at += 1;
            let row = self.listed(range, &key);
            let summary = row.as_ref().and_then(|row| row.summary.as_ref());
            let is_live = summary.is_some_and(|object| object.live(now_us).next().is_some());
            bytes += row.as_ref().map_or(0, |_| key.len() + SUMMARY_BYTES * summary.map_or(1, |it| it.siblings.len()));
            page.rows.extend(row);
            if page.rows.len() >= rows_max || bytes >= bytes_max || looked_at >= NAMES_MAX {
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

    /// The key with its summary. `None` if its partition was not requested or the object does not exist.
    fn listed(&self, range: &ListRange, key: &str) -> Option<Listed> {
        if !range.partitions.covers(token_of(range, key)) {
            return None;
        }
        let object = match self.read_uncached(&Key::new(&range.bucket, key).ok()?) {
            Stored::Missing => return None,
            Stored::Found(envelope) => Object::decode(&envelope).ok(),
            Stored::Unknown(_) => None,
        };
        Some(Listed { key: key.to_owned(), summary: object.map(Object::summary) })
    }

    /// The partitions among these whose reads do not count, or that have moved on since the listing was planned.
    fn uncounted(&self, partitions: &PartitionSet, planned: Epoch) -> PartitionSet {
        let mut uncounted = PartitionSet::empty(partitions.of());
        let counts = |partition: &PartitionId| {
            let (first, _) = partitions.of().tokens(*partition);
            self.eligibility.covers(first) && self.accepts_read(first, planned)
        };
        partitions.iter().filter(|partition| !counts(partition)).for_each(|partition| uncounted.insert(partition));
        uncounted
    }
}

fn token_of(range: &ListRange, key: &str) -> Token {
    Token::of(range.bucket.as_bytes(), key.as_bytes())
}
