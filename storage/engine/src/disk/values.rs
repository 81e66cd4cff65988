//! Keeps large values of objects apart from their keys, so that merges do not copy them (WiscKey: Lu and others, 2016;
//! `docs/internals/engine.md#large-values`). This file has the list of the tables with such values, and reads from them.
//!
//! A **value table** is a table with one value in each block. The key's row stays in the *levels*, the ordinary tables
//! of the LSM tree. It holds a [`ValueReference`] to the value, and a **summary**: a short extract, such as the
//! object's digest, that saves many readers from reading the value.
//!
//! A reference names the value's **origin**: the id of the value table to which it was first written. When neighbouring
//! value tables are rewritten without their garbage, the one new table stands for their whole range of origins. So no
//! reference ever has to change:
//!
//! 1. A flush writes the value of `k` to value table 7. The row of `k` gets the origin 7, and the value's block.
//! 2. A read of `k` finds table 7, and reads that block.
//! 3. Tables 7 and 9 are rewritten as table 20, which has the origins `7..=9`.
//! 4. A read of `k` finds table 20 by the origin 7. The value is in another block there, so the read searches for `k`.
//!
//! A rewrite keeps only **live** values, those to which the newest row of their key in the levels refers. A still newer
//! row in a memtable does not make a value garbage, because a crash may lose that row. So a reference in an older row
//! may lead nowhere, but one in the newest row does so only after damage, which is rare ([`LostRange`]).

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::row::{IoMode, ReadError, Row};
use super::table::{BlockHandle, Table, TableInfo};
use crate::{SizeInSummary, ValueOrSummary};

/// Values of this size and more are kept apart. A smaller one would gain little, and cost a second read.
pub(super) const APART_BYTES_MIN: usize = 2 << 10;

/// What a row in the levels has in place of a large value. The value's summary follows it in the row.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct ValueReference {
    /// The id of the value table to which the value was first written.
    pub(super) origin: u64,
    /// The value's block in that table. After a rewrite, the value must be looked up by its key instead.
    pub(super) place: BlockHandle,
}

impl ValueReference {
    pub(super) fn into_row(self, key: Bytes, summary: &[u8]) -> Row {
        let mut value = postcard::to_vec(&self).expect("invariant: writing to a vector cannot fail");
        value.extend_from_slice(summary);
        Row { key, value: Some(value.into()), is_reference: true }
    }

    /// Returns the reference in a row and the summary, or `None` if the row has its own value or is a removal.
    pub(super) fn of(row: &Row) -> Result<Option<(Self, Bytes)>, ReadError> {
        if !row.is_reference {
            return Ok(None);
        }
        let Some(encoded) = &row.value else { return Ok(None) };

        let (reference, summary) = postcard::take_from_bytes(encoded)
            .map_err(|error| ReadError::Damaged(format!("a reference to a value is invalid: {error}")))?;
        Ok(Some((reference, encoded.slice_ref(summary))))
    }
}

/// The keys whose references may lead nowhere, because a compaction has dropped damaged rows.
///
/// Either the value itself was dropped, or the key's newest row was, so that reads find an older row whose value is
/// already gone. For the keys `first..=last`, such a reference means that the key has no value, and is not an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LostRange {
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    /// A table id, not a time. Values with this or a later origin were written after the loss, and are not affected.
    pub(super) before: u64,
}

impl LostRange {
    /// Returns the smallest range that includes both.
    pub(super) fn union(self, other: Option<Self>) -> Self {
        let Some(other) = other else { return self };
        Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
            before: self.before.max(other.before),
        }
    }
}

/// A table that has all live values of a range of origins, and may have garbage.
#[derive(Clone)]
pub(super) struct ValueTable {
    pub(super) origins: RangeInclusive<u64>,
    pub(super) table: Arc<Table>,
}

/// The value tables as they are stored in the manifest, the file that lists the tables in use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ValueList {
    /// Each table with its origins.
    pub(super) tables: Vec<(RangeInclusive<u64>, TableInfo)>,
    /// The stored form of [`Values::lost`]: the keys whose references may lead nowhere after damage.
    pub(super) gap: Option<LostRange>,
}

/// How a flush or a compaction changes the value tables.
#[derive(Default)]
pub(super) struct ValueChange {
    /// The ids of the tables that go.
    pub(super) removed: Vec<u64>,
    pub(super) added: Vec<ValueTable>,
    /// The key range of the damaged objects that were left out.
    pub(super) lost: Option<LostRange>,
}

/// All value tables. A change creates a new list, and readers keep the list that they have.
#[derive(Clone, Default)]
pub(super) struct Values {
    /// In the order of their origins, which do not overlap.
    pub(super) tables: Vec<ValueTable>,
    /// One range that covers all losses so far.
    pub(super) lost: Option<LostRange>,
    /// False until the first value is kept apart. Until then, the files have the format of earlier releases.
    pub(super) is_used: bool,
}

impl Values {
    /// Returns the list for the manifest, or `None` if no value was ever kept apart.
    pub(super) fn list(&self) -> Option<ValueList> {
        if !self.is_used {
            return None;
        }

        let tables = self.tables.iter().map(|values| (values.origins.clone(), values.table.info.clone())).collect();
        Some(ValueList { tables, gap: self.lost.clone() })
    }

    /// Returns the value tables after a change.
    pub(super) fn changed(self: &Arc<Self>, change: &ValueChange) -> Arc<Self> {
        if change.added.is_empty() {
            // Before the first value table there are no references, so lost objects need not be recorded.
            if !self.is_used {
                return Arc::clone(self);
            }
            if change.removed.is_empty() && change.lost.is_none() {
                return Arc::clone(self);
            }
        }

        let kept = self.tables.iter().filter(|values| !change.removed.contains(&values.table.info.id));
        let mut tables: Vec<_> = kept.chain(&change.added).cloned().collect();
        tables.sort_by_key(|values| *values.origins.start());

        // This holds because a rewrite joins only neighbours, and removes the tables that it replaces.
        let are_disjoint = tables.windows(2).all(|pair| pair[0].origins.end() < pair[1].origins.start());
        assert!(are_disjoint, "invariant: one table has all values of an origin");

        let lost = match change.lost.clone() {
            Some(newly_lost) => Some(newly_lost.union(self.lost.clone())),
            None => self.lost.clone(),
        };
        Arc::new(Self { tables, lost, is_used: true })
    }

    /// Returns the approximate length of a row's value without reading it, or `None` if that fails.
    /// `size_in` extracts the length from a summary, if the summary states it. `mode` says whether a read may wait for
    /// the disk.
    pub(super) fn size(&self, row: &Row, size_in: SizeInSummary, mode: IoMode) -> Option<usize> {
        let Some((reference, summary)) = ValueReference::of(row).ok()? else {
            return Some(row.value.as_ref().map_or(0, Bytes::len));
        };
        if let Some(size) = size_in(&summary) {
            return Some(size);
        }

        // The reference has only the compressed length, so the header of the value's block must be read.
        let table = self.table_of(reference)?;
        let was_rewritten = table.info.id != reference.origin;
        let place = if was_rewritten { table.place_of(&row.key, mode).ok().flatten()? } else { reference.place };
        table.size_at(place, mode)
    }

    /// Returns the value of a row, which must be the newest of its key. Returns `None` if the key has no value.
    pub(super) fn read(&self, row: Row, mode: IoMode) -> Result<Option<Bytes>, ReadError> {
        let Some((reference, _)) = ValueReference::of(&row)? else { return Ok(row.value) };

        let value = match self.table_of(reference) {
            Some(table) if table.info.id == reference.origin => {
                Some(table.value_at(&row.key, reference.place, mode)?)
            }
            Some(rewritten) => rewritten.value_of(&row.key, mode)?,
            None => None,
        };

        if value.is_none() && !self.may_be_lost(&row.key, reference) {
            return Err(ReadError::Damaged(format!("a value of table {:x} is missing", reference.origin)));
        }
        Ok(value)
    }

    /// Like [`read`](Self::read), but returns the summary if there is one.
    pub(super) fn summary(&self, row: Row, mode: IoMode) -> Result<Option<ValueOrSummary>, ReadError> {
        // Use the summary only if the value is intact. With the summary of a lost value, this node's Merkle tree would
        // equal those of the other replicas, and they would not send the value again.
        if let Some((reference, summary)) = ValueReference::of(&row)?
            && !summary.is_empty()
            && self.is_presumed_intact(&row.key, reference)
        {
            return Ok(Some(ValueOrSummary::Summary(summary)));
        }

        let value = self.read(row, mode)?;
        Ok(value.map(ValueOrSummary::Value))
    }

    /// Returns the table whose origins include that of the reference: the original table, or its rewritten successor.
    pub(super) fn table_of(&self, reference: ValueReference) -> Option<&Table> {
        let index = self.tables.partition_point(|values| *values.origins.end() < reference.origin);
        let values = self.tables.get(index)?;
        if values.origins.contains(&reference.origin) { Some(&values.table) } else { None }
    }

    /// True if no known damage can have affected the value.
    fn is_presumed_intact(&self, key: &[u8], reference: ValueReference) -> bool {
        if self.may_be_lost(key, reference) {
            return false;
        }
        self.table_of(reference).is_some_and(|table| !table.has_damage())
    }

    /// Whether the key is in the lost range, and its value was written before the loss.
    fn may_be_lost(&self, key: &[u8], reference: ValueReference) -> bool {
        let Some(lost) = &self.lost else { return false };

        let predates_loss = reference.origin < lost.before;
        predates_loss && *lost.first <= *key && *key <= *lost.last
    }
}
