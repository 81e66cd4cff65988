//! Decides which index entries put their key into the page of a query, and avoids reading a row once for each entry.
//!
//! An entry consists of the encoded field values (the *terms*) and the key. A version's *position* is its first entry
//! in the query's range, and only that entry *nominates* the key for the page. For example, `[2, 5, 9]` has three
//! entries, and in a query for 4 to 10 its position is the entry for 5.
//!
//! An array gives a key many entries. The walk through the index skips nearly all of the later ones, because each entry
//! says where its [neighbours](crate::index::Neighbours) are. But entries from before cluster version 9 do not. So
//! after reading a row with several entries, a page remembers its positions, and skips its other entries.
//!
//! If such a key is written meanwhile, its new position may be skipped too. The key is not lost: the page also names
//! the keys that writes have recently moved within the index, as `DepartedKeys`.

use std::collections::HashMap;

use crate::engine::Order;
use crate::index::Search;
use crate::versions::Object;

/// A page ends once the rows that it has read have this many entries in total.
const ENTRIES_MAX: usize = 512 << 10;

/// What one page has learnt from the rows that it has read.
#[derive(Default)]
pub(super) struct Nominations {
    /// For each key with several entries, the terms of its positions.
    terms_by_key: HashMap<String, Vec<String>>,
    /// The number of entries of all rows that were read.
    entries: usize,
}

impl Nominations {
    /// Whether the key's row was read before, and showed that this entry does not nominate it.
    pub(super) fn rules_out(&self, search: &Search, position: &str) -> bool {
        let Some(all_terms) = self.terms_by_key.get(search.key_of(position)) else { return false };
        !all_terms.iter().any(|terms| terms == search.terms_in(position))
    }

    /// Whether a version of the object has this position. Remembers the object's positions if it has further entries.
    pub(super) fn confirm(&mut self, search: &Search, object: &Object, position: &str, order: Order) -> bool {
        let (all_terms, entries) = search.positions_of(object, order);
        let is_nominated = all_terms.iter().any(|terms| terms == search.terms_in(position));

        self.entries += entries;
        if entries > 1 {
            self.terms_by_key.insert(search.key_of(position).into(), all_terms);
        }
        is_nominated
    }

    /// Whether the page has done as much work as it may.
    pub(super) fn has_reached_limit(&self) -> bool {
        self.entries >= ENTRIES_MAX
    }
}
