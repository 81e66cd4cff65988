//! What the client is shown of a key, given the rows that the replicas have sent (C5, X2).

use rondo_simulation::mutant;
use rondo_storage::index::Search;
use rondo_storage::versions::{ETag, Object, Sibling};
use smallvec::SmallVec;

use super::{ListItem, ListRequest};

/// What the replicas hold of one key, in the form in which they send it.
pub(super) type Rows = SmallVec<Object, 3>;

impl ListRequest {
    /// Judges a key of a listing without an index.
    pub(super) fn evaluate_key(&self, key: &str, rows: Rows) -> Option<ListItem> {
        self.shown(key, &merged(rows)?)
    }

    /// Judges a key that an index has nominated. The hit can have any position after the client's cursor.
    pub(super) fn evaluate_nominated(
        &self,
        search: &Search,
        key: &str,
        rows: Rows,
        majority: usize,
    ) -> Option<ListItem> {
        if mutant("believes the entries of an index") {
            return self.first_hit(key, rows);
        }

        let merged = merged(rows.clone())?;

        // A version that no majority has may never be decided. Only a read of the register can tell. Until then the key takes
        // the first position that it may have, so that no answer ends before it by mistake.
        if lacks_majority(&merged, &rows, majority) {
            return Some(ListItem { is_unsettled: true, ..self.first_hit(key, rows)? });
        }

        let is_merged_document = merged.is_document() && rows.iter().any(|row| *row != merged);
        let mut hit = self.hit_anywhere(key, merged)?;
        if is_merged_document {
            self.move_to_an_entry(search, &mut hit, &rows);
        }

        (!self.is_before_cursor(&hit.position)).then_some(hit)
    }

    /// Judges one [reduced](Search::reduce) row of a query. `None` if the key is deleted or has expired, has too few versions, does not
    /// match, or belongs to a page before the client's cursor.
    pub fn hit(&self, key: &str, row: Object) -> Option<ListItem> {
        self.hit_anywhere(key, row).filter(|hit| !self.is_before_cursor(&hit.position))
    }

    fn hit_anywhere(&self, key: &str, row: Object) -> Option<ListItem> {
        let search = self.selection.search.as_ref()?;
        let (terms, summary) = search.evaluate(row, self.selection.order, (self.now_us, self.conflict))?;
        Some(ListItem { position: terms + key, ..self.shown(key, &summary)? })
    }

    /// The first of the hits that the rows are by themselves.
    fn first_hit(&self, key: &str, rows: Rows) -> Option<ListItem> {
        let hits = rows.into_iter().filter_map(|row| self.hit(key, row));
        hits.min_by(|one, other| self.selection.order.compare(&one.position, &other.position))
    }

    /// The merge of two documents can have a position that neither has, for example if each has removed the other's value. A page
    /// with a cursor would find no entry there. So the hit takes the first position that the document has at a replica.
    fn move_to_an_entry(&self, search: &Search, hit: &mut ListItem, rows: &[Object]) {
        let order = self.selection.order;
        let entries = Vec::from_iter(rows.iter().flat_map(|row| search.positions_of(row, order).0));
        if entries.iter().any(|terms| terms == search.terms_in(&hit.position)) {
            return;
        }

        if let Some(first) = entries.into_iter().min_by(|one, other| order.compare(one, other)) {
            hit.position = first + &hit.key;
        }
    }

    fn shown(&self, key: &str, object: &Object) -> Option<ListItem> {
        let live: SmallVec<&Sibling, 4> = object.shown(self.now_us, self.conflict).collect();
        if self.only_siblings && live.len() < 2 {
            return None;
        }

        Some(ListItem {
            etag: ETag::of(live.iter().map(|sibling| sibling.name()))?,
            key: key.to_owned(),
            siblings: live.len(),
            bytes: live.iter().map(|sibling| sibling.summarized_bytes()).sum(),
            modified_us: live.iter().map(|sibling| sibling.metadata.modified_us).max().unwrap_or(0),
            position: String::new(),
            is_unsettled: false,
        })
    }
}

fn merged(rows: Rows) -> Option<Object> {
    let mut rows = rows.into_iter();
    let mut merged = rows.next()?;
    for row in rows {
        if merged != row {
            merged.merge(row);
        }
    }
    Some(merged)
}

/// Whether the key is a register whose last version too few replicas have.
fn lacks_majority(merged: &Object, rows: &[Object], majority: usize) -> bool {
    if rows.iter().all(|row| row.register().is_none()) {
        return false;
    }

    let last_dot = |row: &Object| row.register().map(|version| version.dot);
    rows.iter().filter(|row| last_dot(row) == last_dot(merged)).count() < majority
}
