//! Which entries of an index nominate their keys, within one page.
//!
//! Of the many entries that an array gives a key, only the first in the range counts. The walk leaves out nearly all others by their
//! [neighbours](crate::index::Neighbours), but entries from before cluster version 9 name none. So a page also remembers the
//! positions of such keys. A key that is written meanwhile and is left out here is among the [departed](super::Departed) ones.

use std::collections::HashMap;

use crate::engine::Order;
use crate::index::Search;
use crate::versions::Object;

/// A page ends once the rows that it has read have this many entries.
const ENTRIES_MAX: usize = 512 << 10;

/// The positions of the keys with several entries that a page has met.
#[derive(Default)]
pub(super) struct Nominations {
    by_key: HashMap<String, Vec<String>>,
    entries: usize,
}

impl Nominations {
    /// Whether the key at this position is known to have only other ones.
    pub(super) fn rule_out(&self, search: &Search, position: &str) -> bool {
        let known = self.by_key.get(search.key_of(position));
        known.is_some_and(|all| !all.iter().any(|terms| terms == search.terms_in(position)))
    }

    /// Whether a version of the row has this position.
    pub(super) fn confirm(&mut self, search: &Search, object: &Object, position: &str, order: Order) -> bool {
        let (all, entries) = search.positions_of(object, order);
        let is_nominated = all.iter().any(|terms| terms == search.terms_in(position));
        self.entries += entries;
        if entries > 1 {
            self.by_key.insert(search.key_of(position).into(), all);
        }
        is_nominated
    }

    /// Whether the page has done as much work as it may.
    pub(super) fn is_spent(&self) -> bool {
        self.entries >= ENTRIES_MAX
    }
}
