//! Decides what a listing shows of one key, given the rows that the replicas have sent.
//!
//! The rows are merged first, and deleted or expired versions are filtered out afterwards. Otherwise a stale replica
//! could bring a deleted value back (C5).
//!
//! A *query* is a listing in the order of a secondary index. A key that matches it is a *hit*. The hit's *position* in
//! that order consists of the encoded values of the indexed fields (the *terms*), followed by the key. The client's
//! *cursor* is the position at which its previous page ended, so a hit at or before the cursor is left out.
//!
//! A replica's index can be stale, so its entry only *nominates* a key, and the merged row decides (X2). For example, a
//! client queries an index on `age`:
//!
//! 1. Replica A has missed a write, and nominates the key `ann` at the position (30, `ann`).
//! 2. Replica B has the newer version, with the age 41. The merged row has only that version.
//! 3. A query for ages below 40 leaves `ann` out. A query for all ages has a hit at (41, `ann`).

use rondo_simulation::mutant;
use rondo_storage::index::Search;
use rondo_storage::versions::{ETag, Object, Sibling};
use smallvec::SmallVec;

use super::{ListItem, ListRequest};

/// One key's row from each replica that has reported it.
///
/// The rows are summaries, without the values. In a query, each matching version carries its terms in place of its
/// value, so that the merged row can be evaluated here.
pub(super) type ReplicaRows = SmallVec<Object, 3>;

impl ListRequest {
    /// Evaluates a key of a listing without an index.
    pub(super) fn evaluate_key(&self, key: &str, rows: ReplicaRows) -> Option<ListItem> {
        let merged = merge(rows)?;
        self.item_for(key, &merged)
    }

    /// Evaluates a key that an index has nominated. The hit need not be at the nominated position, but is after the
    /// client's cursor. `majority` is the size of a majority of the key's replicas, and matters only for registers.
    pub(super) fn evaluate_nominated(
        &self,
        search: &Search,
        key: &str,
        rows: ReplicaRows,
        majority: usize,
    ) -> Option<ListItem> {
        if mutant("believes the entries of an index") {
            return self.first_hit(key, rows);
        }

        let merged = merge(rows.clone())?;

        // A register's version that no majority has may never take effect, and only a linearizable read can tell. So
        // the hit is marked as unsettled, which has the caller make that read.
        //
        // Until then, the hit takes the earliest position that any replica has for it. With a later one, the page could
        // end before the key is read, although the key turns out to belong in that page.
        if lacks_majority(&merged, &rows, majority) {
            let hit = self.first_hit(key, rows)?;
            return Some(ListItem { is_unsettled: true, ..hit });
        }

        // A document that was merged from differing rows may have a position that is in no replica's index.
        let is_merged_document = merged.is_document() && rows.iter().any(|row| *row != merged);
        let mut hit = self.hit_ignoring_cursor(key, merged)?;
        if is_merged_document {
            self.move_to_indexed_position(search, &mut hit, &rows);
        }

        if self.is_before_cursor(&hit.position) { None } else { Some(hit) }
    }

    /// Evaluates a single row of a query, whose versions carry their terms as in `ReplicaRows`.
    ///
    /// Returns `None` if the key is deleted or has expired, does not match, or belongs to a page before the client's
    /// cursor. If the request has `only_siblings`, it also returns `None` for a key with a single version.
    pub fn hit(&self, key: &str, row: Object) -> Option<ListItem> {
        let hit = self.hit_ignoring_cursor(key, row)?;
        if self.is_before_cursor(&hit.position) { None } else { Some(hit) }
    }

    fn hit_ignoring_cursor(&self, key: &str, row: Object) -> Option<ListItem> {
        let search = self.selection.search.as_ref()?;
        // `evaluate` returns the terms under which the key is listed, and the row as a plain summary. It returns `None`
        // if no version matches the query.
        let (terms, summary) = search.evaluate(row, self.selection.order, (self.now_us, self.conflict))?;

        let item = self.item_for(key, &summary)?;
        Some(ListItem { position: terms + key, ..item })
    }

    /// Evaluates each row by itself, without merging, and returns the hit with the first position.
    fn first_hit(&self, key: &str, rows: ReplicaRows) -> Option<ListItem> {
        let hits = rows.into_iter().filter_map(|row| self.hit(key, row));
        hits.min_by(|one, other| self.selection.order.compare(&one.position, &other.position))
    }

    /// Makes sure that the hit has a position at which some replica has an index entry.
    ///
    /// The merge of two documents can have a position that neither has, for example if each has removed the other's
    /// value. A later page finds keys only through index entries, so it would miss a hit at that position. So the hit
    /// takes the first position that the document has at any replica.
    fn move_to_indexed_position(&self, search: &Search, hit: &mut ListItem, rows: &[Object]) {
        let order = self.selection.order;
        let mut indexed_terms = Vec::new();
        for row in rows {
            let (terms_of_row, _) = search.positions_of(row, order);
            indexed_terms.extend(terms_of_row);
        }

        let has_entry = indexed_terms.iter().any(|terms| terms == search.terms_in(&hit.position));
        if has_entry {
            return;
        }

        if let Some(first) = indexed_terms.into_iter().min_by(|one, other| order.compare(one, other)) {
            hit.position = first + &hit.key;
        }
    }

    /// The item that shows this object, or `None` if the listing leaves the key out.
    fn item_for(&self, key: &str, object: &Object) -> Option<ListItem> {
        // `shown` yields the versions that a read would return: none that is deleted or has expired, and only the
        // winner if the bucket resolves conflicts by last writer wins.
        let live: SmallVec<&Sibling, 4> = object.shown(self.now_us, self.conflict).collect();
        if self.only_siblings && live.len() < 2 {
            return None;
        }

        // A key without a live version has no ETag, and is left out.
        let etag = ETag::of(live.iter().map(|sibling| sibling.name()))?;

        Some(ListItem {
            etag,
            key: key.to_owned(),
            siblings: live.len(),
            bytes: live.iter().map(|sibling| sibling.summarized_bytes()).sum(),
            modified_us: live.iter().map(|sibling| sibling.metadata.modified_us).max().unwrap_or(0),
            position: String::new(),
            is_unsettled: false,
        })
    }
}

fn merge(rows: ReplicaRows) -> Option<Object> {
    let mut rows = rows.into_iter();
    let mut merged = rows.next()?;

    for row in rows {
        if merged != row {
            merged.merge(row);
        }
    }
    Some(merged)
}

/// Whether the key is a register, and fewer than a majority of the replicas have its latest version.
fn lacks_majority(merged: &Object, rows: &[Object], majority: usize) -> bool {
    if rows.iter().all(|row| row.register().is_none()) {
        return false;
    }

    let last_dot = |row: &Object| row.register().map(|version| version.dot);
    let holders = rows.iter().filter(|row| last_dot(row) == last_dot(merged)).count();
    holders < majority
}
