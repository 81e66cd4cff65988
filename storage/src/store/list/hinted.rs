//! Lists the hints that a fallback holds for one group (the keys that share a partition key), so that a sloppy listing
//! of that group can count the fallback in place of a replica.
//!
//! Hints are not sorted by key, and have no secondary indexes. But the hints of a group are stored next to each other,
//! so each page goes through all of them and picks the first ones in the order of the listing.
//!
//! A *position* is a key, or in a *search* (an index query) the encoded values of the indexed fields followed by the
//! key.

use std::collections::BTreeSet;

use rondo_ring::{KeyGroup, PartitionCount, PartitionSet};

use super::reader::SizedRow;
use super::{ListPage, ListRange};
use crate::Key;
use crate::engine::Order;
use crate::store::{Hints, Store, StoreError};

/// A fallback with more hints than this in a group's range of tokens refuses to list them, because each page would
/// occupy a thread for seconds.
const HINTS_MAX: usize = 256 << 10;

impl Hints<'_> {
    /// Like [`Store::list`], for the hints of one group. Unless the listing is a search, the page also has the keys
    /// whose hints are deletes.
    pub fn list(&self, range: &ListRange, rows_max: usize, bytes_max: usize) -> Result<ListPage, StoreError> {
        let mut page = ListPage::empty(PartitionSet::empty(range.partitions.of()));

        // Keys that are requested by name are not limited in number.
        let has_requested_keys = !range.keys.is_empty();
        let positions = if has_requested_keys { range.keys.clone() } else { self.first_positions(range, rows_max)? };
        let rows_max = if has_requested_keys { usize::MAX } else { rows_max };

        let mut page_bytes = 0;
        for (examined, position) in (1..).zip(positions) {
            // Below, `stored` merges the key's hints for all nodes, and `row_at` turns the result into a row of the
            // page.
            let Ok(key) = Key::new(&range.bucket, range.selection.key_of(&position)) else { continue };
            if let Some(SizedRow { row, bytes }) = range.row_at(&position, self.stored(&key).stored, None) {
                page.rows.push(row);
                page_bytes += bytes;
            }

            // The page is full. `through` is the position after which the next page continues.
            if examined >= rows_max || page_bytes >= bytes_max {
                page.through = Some(position);
                break;
            }
        }
        Ok(page)
    }

    /// The first `count` positions in the range, in the order of the listing.
    fn first_positions(&self, range: &ListRange, count: usize) -> Result<Vec<String>, StoreError> {
        let ListRange { bucket, selection, after, .. } = range;

        // If the prefix names no group, the listing may be a range of keys that ends within one.
        let group = selection.group(bucket).or_else(|| KeyGroup::of_prefix(bucket, selection.end.as_deref()?));
        let Some(group) = group else { return Ok(Vec::new()) };

        // A group lies in one partition however finely the ring is divided. The finest division gives the smallest
        // range of tokens to search.
        let finest = PartitionCount::new(PartitionCount::MAX).expect("the maximum is allowed");
        let group_tokens = finest.tokens(group.partition(finest));

        let is_in_range = |position: &String| {
            let is_after_start = after.as_ref().is_none_or(|after| selection.order.compare(position, after).is_gt());
            is_after_start && !selection.ends_before(position)
        };

        let mut first = BTreeSet::new();
        self.visit_keys(group_tokens, HINTS_MAX, |key| {
            if key.group() == Some(group) && key.key().starts_with(&selection.prefix) {
                first.extend(self.positions_of(range, key).into_iter().filter(is_in_range));
            }

            // Positions that cannot be in the page are dropped at once, which limits the memory.
            while first.len() > count.max(1) {
                match selection.order {
                    Order::Ascending => first.pop_last(),
                    Order::Descending => first.pop_first(),
                };
            }
        })?;

        let mut first = Vec::from_iter(first);
        first.sort_by(|one, other| selection.order.compare(one, other));
        Ok(first)
    }

    /// The positions that a key would have on a replica that had stored its hints. Like a replica's index, this covers
    /// every version, because a merge with another replica's row may show any of them (X1).
    fn positions_of(&self, range: &ListRange, key: &Key) -> Vec<String> {
        let Some(search) = &range.selection.search else { return vec![key.key().to_owned()] };
        let Some(object) = Store::decode(&self.stored(key).stored) else { return Vec::new() };

        // The terms are the encoded values of the indexed fields.
        let (all_terms, _) = search.positions_of(&object, range.selection.order);
        all_terms.into_iter().map(|terms| terms + key.key()).collect()
    }
}
