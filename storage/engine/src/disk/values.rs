//! Large values of objects are kept apart from their keys, so that merges do not copy them (WiscKey: Lu and others, 2016).
//!
//! A **value table** is a table with one value in each block. The row in the levels is a [`Reference`], which names the
//! value's **origin**: the value table that it was first written to. Rewriting neighbouring value tables without their
//! garbage gives one table for all of their origins, so no reference has to change.
//!
//! A value is **live** if the newest row of its key in the levels refers to it. Rows in memtables do not count, because a
//! crash may lose them. A hidden reference may lead nowhere. A visible one does so only in the [`Gap`].

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::row::{IoMode, ReadError, Row};
use super::table::{BlockHandle, Table, TableInfo};
use crate::{Scanned, SizeInSummary};

/// Values of this size and more are kept apart. A smaller one would gain little, and cost a second read.
pub(super) const APART_BYTES_MIN: usize = 2 << 10;

/// What the levels have in place of a large value. The value's summary follows it in the row.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Reference {
    pub(super) origin: u64,
    /// The value's block, as long as the table `origin` exists.
    pub(super) place: BlockHandle,
}

impl Reference {
    pub(super) fn row(self, key: Bytes, summary: &[u8]) -> Row {
        let mut value = postcard::to_vec(&self).expect("invariant: writing to a vector cannot fail");
        value.extend_from_slice(summary);
        Row { key, value: Some(value.into()), is_reference: true }
    }

    /// Returns the reference in a row and the summary, or `None` if the row has a value or is a removal.
    pub(super) fn of(row: &Row) -> Result<Option<(Self, Bytes)>, ReadError> {
        let Some(encoded) = row.value.as_ref().filter(|_| row.is_reference) else { return Ok(None) };
        let (reference, summary) = postcard::take_from_bytes(encoded)
            .map_err(|error| ReadError::Damaged(format!("a reference to a value is invalid: {error}")))?;
        Ok(Some((reference, encoded.slice_ref(summary))))
    }
}

/// The references that may lead nowhere, because damaged rows were given up: either their values, or newer rows that hid
/// them. Such a reference counts as a removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    /// Values with this or a later origin were written after the loss.
    pub(super) before: u64,
}

impl Gap {
    /// Returns the smallest gap that includes both.
    pub(super) fn with(self, other: Option<Self>) -> Self {
        let Some(Self { first, last, before }) = other else { return self };
        Self { first: self.first.min(first), last: self.last.max(last), before: self.before.max(before) }
    }
}

/// A table with the live values of these origins, and garbage.
#[derive(Clone)]
pub(super) struct ValueTable {
    pub(super) origins: RangeInclusive<u64>,
    pub(super) table: Arc<Table>,
}

/// The value tables in a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ValueList {
    pub(super) tables: Vec<(RangeInclusive<u64>, TableInfo)>,
    pub(super) gap: Option<Gap>,
}

/// What a flush or a merge changes.
#[derive(Default)]
pub(super) struct ValueChange {
    /// The numbers of the tables that go.
    pub(super) removed: Vec<u64>,
    pub(super) added: Vec<ValueTable>,
    /// The damaged objects that were left out.
    pub(super) lost: Option<Gap>,
}

/// All value tables. A change creates a new value, and readers keep the one that they have.
#[derive(Clone, Default)]
pub(super) struct Values {
    /// In the order of their origins, which do not overlap.
    pub(super) tables: Vec<ValueTable>,
    pub(super) gap: Option<Gap>,
    /// False until the first value is kept apart. So long, the files have the format of earlier releases.
    pub(super) is_used: bool,
}

impl Values {
    pub(super) fn list(&self) -> Option<ValueList> {
        let tables = self.tables.iter().map(|it| (it.origins.clone(), it.table.info.clone()));
        self.is_used.then(|| ValueList { tables: tables.collect(), gap: self.gap.clone() })
    }

    pub(super) fn changed(self: &Arc<Self>, change: &ValueChange) -> Arc<Self> {
        let is_unchanged = change.removed.is_empty() && change.lost.is_none() || !self.is_used;
        if change.added.is_empty() && is_unchanged {
            return Arc::clone(self);
        }
        let kept = self.tables.iter().filter(|it| !change.removed.contains(&it.table.info.id));
        let mut tables: Vec<_> = kept.chain(&change.added).cloned().collect();
        tables.sort_by_key(|it| *it.origins.start());
        let are_disjoint = tables.windows(2).all(|pair| pair[0].origins.end() < pair[1].origins.start());
        assert!(are_disjoint, "invariant: one table has all values of an origin");
        let gap = change.lost.clone().map(|lost| lost.with(self.gap.clone())).or_else(|| self.gap.clone());
        Arc::new(Self { tables, gap, is_used: true })
    }

    /// The approximate length of a row's value. The reference has only the compressed length.
    pub(super) fn size(&self, row: &Row, size_in: SizeInSummary, mode: IoMode) -> Option<usize> {
        let Some((reference, summary)) = Reference::of(row).ok()? else {
            return Some(row.value.as_ref().map_or(0, Bytes::len));
        };
        if let Some(size) = size_in(&summary) {
            return Some(size);
        }

        let table = self.table_of(reference)?;
        let place =
            if table.info.id == reference.origin { reference.place } else { table.place_of(&row.key, mode).ok()?? };
        table.size_at(place, mode)
    }

    /// Returns the value of the newest row of a key, or `None` if the key has none.
    pub(super) fn read(&self, row: Row, mode: IoMode) -> Result<Option<Bytes>, ReadError> {
        let Some((reference, _)) = Reference::of(&row)? else { return Ok(row.value) };
        let found = match self.table_of(reference) {
            Some(table) if table.info.id == reference.origin => {
                Some(table.value_at(&row.key, reference.place, mode)?)
            }
            Some(table) => table.value_of(&row.key, mode)?,
            None => None,
        };
        if found.is_none() && !self.may_be_lost(&row.key, reference) {
            return Err(ReadError::Damaged(format!("a value of table {:x} is missing", reference.origin)));
        }
        Ok(found)
    }

    /// Like [`read`](Self::read), but returns the summary if there is one. A value that may be lost is read instead.
    /// Otherwise this node's Merkle tree would equal those of the other replicas, and they would not send the value again.
    pub(super) fn summary(&self, row: Row, mode: IoMode) -> Result<Option<Scanned>, ReadError> {
        if let Some((reference, summary)) = Reference::of(&row)?
            && !summary.is_empty()
            && !self.may_be_lost(&row.key, reference)
            && self.table_of(reference).is_some_and(|table| !table.has_damage())
        {
            return Ok(Some(Scanned::Summary(summary)));
        }
        Ok(self.read(row, mode)?.map(Scanned::Value))
    }

    /// Returns the table that has the value now.
    pub(super) fn table_of(&self, reference: Reference) -> Option<&Table> {
        let found = self.tables.get(self.tables.partition_point(|it| *it.origins.end() < reference.origin))?;
        found.origins.contains(&reference.origin).then_some(&found.table)
    }

    fn may_be_lost(&self, key: &[u8], reference: Reference) -> bool {
        self.gap.as_ref().is_some_and(|gap| reference.origin < gap.before && *gap.first <= *key && *key <= *gap.last)
    }
}
