//! The page that a fallback gives to a sloppy listing of a group: the hints that it keeps of these keys.
//!
//! Hints have no index of names or of fields. But those of a group lie together, so each page goes through all of them.

use std::collections::BTreeSet;

use rondo_ring::{KeyGroup, PartitionCount, PartitionSet};

use super::{ListPage, ListRange};
use crate::Key;
use crate::engine::Order;
use crate::store::{Hints, Store, StoreError};

/// A fallback with more hints around a group does not vote, because each page would occupy a thread for seconds.
const HINTS_MAX: usize = 256 << 10;

impl Hints<'_> {
    /// Like [`Store::list`], for the hints of one group. The page also has the keys whose hints are deletes, unless it is that of
    /// a search.
    pub fn list(&self, range: &ListRange, rows_max: usize, bytes_max: usize) -> Result<ListPage, StoreError> {
        let mut page = ListPage::empty(PartitionSet::empty(range.partitions.of()));
        let (positions, rows_max) = match range.keys.is_empty() {
            true => (self.first_positions(range, rows_max)?, rows_max),
            false => (range.keys.clone(), usize::MAX),
        };
        let mut bytes = 0;
        for (place, position) in positions.into_iter().enumerate() {
            let Ok(key) = Key::new(&range.bucket, range.selection.key_of(&position)) else { continue };
            let (row, size) = range.row_at(&position, self.stored(&key).stored, None).unzip();
            page.rows.extend(row);
            bytes += size.unwrap_or(0);
            if place + 1 >= rows_max || bytes >= bytes_max {
                page.through = Some(position);
                break;
            }
        }
        Ok(page)
    }

    /// The first positions in the range, in its order.
    fn first_positions(&self, range: &ListRange, count: usize) -> Result<Vec<String>, StoreError> {
        let ListRange { bucket, selection, after, .. } = range;
        let group = selection.group(bucket).or_else(|| KeyGroup::of_prefix(bucket, selection.end.as_deref()?));
        let Some(group) = group else { return Ok(Vec::new()) };
        let finest = PartitionCount::new(PartitionCount::MAX).expect("the maximum is allowed");
        let is_inside = |position: &String| {
            let is_after = after.as_ref().is_none_or(|after| selection.order.compare(position, after).is_gt());
            is_after && !selection.ends_before(position)
        };
        let mut first = BTreeSet::new();
        self.visit_keys(finest.tokens(group.partition(finest)), HINTS_MAX, |key| {
            if key.group() == Some(group) && key.key().starts_with(&selection.prefix) {
                first.extend(self.positions_of(range, key).into_iter().filter(is_inside));
            }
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

    /// The positions that a replica's index would have for the hints of a key (X1).
    fn positions_of(&self, range: &ListRange, key: &Key) -> Vec<String> {
        let Some(search) = &range.selection.search else { return vec![key.key().to_owned()] };
        let Some(object) = Store::decode(&self.stored(key).stored) else { return Vec::new() };
        let (all, _) = search.positions_of(&object, range.selection.order);
        all.into_iter().map(|terms| terms + key.key()).collect()
    }
}
