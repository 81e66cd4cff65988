//! Makes sure that a paged index query misses no key whose indexed value changes while the query runs (X7).
//!
//! A key's *position* in an index is the encoded values of its indexed fields, followed by the key. A write can move a
//! key from a page that the query has yet to read into one that it has already read:
//!
//! 1. A query by age has read its first page, the ages 0 to 29. Ann is 40.
//! 2. A write corrects her age to 25. The store logs her old entry, 40, as a [`Departure`] in memory.
//! 3. The query reads its second page, the ages 30 to 59, which lacks Ann.
//! 4. This file finds the departure from 40 in the log, and adds that position to the page. The coordinator then asks
//!    for Ann's row by its key.
//!
//! The coordinator says how far back the replica must look (`Search::look_back`): at least to the start of the query.
//! The log may not reach that far. So the replica reports how far it really has looked, and the coordinator does not
//! count the page if that is too little.
//!
//! In a page, `row.key` is a position, and `through` is the last position that the page covers (`None` at the end).

use std::collections::HashMap;
use std::time::Duration;

use rondo_ring::KeyGroup;
use rondo_simulation::{mutant, reached};

use super::{ListPage, ListRange, NAMES_MAX};
use crate::Key;
use crate::index::Search;
use crate::store::indexes::Departure;
use crate::store::{IndexId, Store, StoreCore, StoredKey};

/// The keys that writes have moved away from a position within a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DepartedKeys {
    /// The first such position of each key, in the order of the listing. They come without rows, because a frequently
    /// written key has old positions in many pages, and the coordinator needs its row only once.
    pub positions: Vec<String>,
    /// How far back from the reading of the page the replica knows all departures. It is at most the
    /// [requested time](Search::look_back).
    pub looked_back: Duration,
}

impl StoreCore {
    /// Sets [`ListPage::departed`], if the search asks for it. `began` is when the replica began to read the page's
    /// rows, on a monotonic clock.
    ///
    /// The page is cut short once the positions reach `bytes_max`, or `NAMES_MAX` of them have been examined.
    pub(super) fn add_departed(
        &self,
        page: &mut ListPage,
        range: &ListRange,
        search: &Search,
        began: Duration,
        bytes_max: usize,
    ) {
        // Without `look_back`, the coordinator wants no departures.
        let Some(look_back) = search.look_back else { return };
        let mut since = began.saturating_sub(look_back);
        if mutant("forgets where keys were") {
            since = Duration::MAX;
        }
        let (positions, complete_since) = self.departed_positions(page, range, search, since);

        // The log is limited in size, and has all departures only after `complete_since`. If that is later than
        // `began`, a key may have moved unnoticed even while this page was read. Partitions in `untrusted` do not count
        // towards a quorum.
        if complete_since > began {
            page.untrusted = range.partitions.clone();
        }

        // If a row was copied here from another replica, its earlier moves are only in that replica's log. So this
        // replica knows all moves only since the last such copy into the page's partitions.
        let trusted = range.partitions.iter().filter(|partition| !page.untrusted.contains(*partition));
        let known_since = complete_since.max(self.indexes.departures.last_copy(trusted));
        let looked_back = look_back.min(began.saturating_sub(known_since));
        let mut departed = DepartedKeys { positions: Vec::new(), looked_back };

        let mut bytes = 0;
        for (examined, position) in (1..).zip(positions) {
            if self.may_still_match(range, search, &position) {
                reached("keys that a page names for an earlier position");
                bytes += position.len();
                departed.positions.push(position.clone());
            }

            if bytes >= bytes_max || examined >= NAMES_MAX {
                page.rows.retain(|row| range.selection.order.compare(&row.key, &position).is_le());
                // The page now ends here, and the next one continues after this position.
                page.through = Some(position);
                break;
            }
        }
        page.departed = Some(departed);
    }

    /// For each key that has left the page since the time `since`, its first old position there, in the order of the
    /// listing. Also returns the time after which the log has all departures.
    fn departed_positions(
        &self,
        page: &ListPage,
        range: &ListRange,
        search: &Search,
        since: Duration,
    ) -> (Vec<String>, Duration) {
        let order = range.selection.order;
        let index = IndexId { bucket: range.bucket.clone(), fields: search.fields.clone() }.prefix();

        let mut first_by_key: HashMap<Box<str>, String> = HashMap::new();
        let complete_since = self.indexes.departures.visit(&index, since, |departure| {
            let Some(position) = first_within(page, range, search, departure) else { return };
            let first = first_by_key.entry(departure.key.clone()).or_insert_with(|| position.clone());
            if order.compare(&position, first).is_lt() {
                *first = position;
            }
        });

        // A key needs no old position if the page already has its row at the same position or an earlier one.
        for row in &page.rows {
            let key = search.key_of(&row.key);
            if first_by_key.get(key).is_some_and(|first| order.compare(&row.key, first).is_le()) {
                first_by_key.remove(key);
            }
        }

        let mut positions = Vec::from_iter(first_by_key.into_values());
        positions.sort_by(|one, other| order.compare(one, other));
        (positions, complete_since)
    }

    /// False if the key has left the range of the query altogether, like a finished job in a query for pending jobs.
    fn may_still_match(&self, range: &ListRange, search: &Search, position: &str) -> bool {
        let Ok(key) = Key::new(&range.bucket, search.key_of(position)) else { return false };
        let stored = self.read_uncached(&key);
        if stored == StoredKey::Missing {
            return false;
        }

        // If the row is damaged, the coordinator learns that when it asks for the key.
        let Some(object) = Store::decode(&stored) else { return true };
        let (positions, _) = search.positions_of(&object, range.selection.order);
        !positions.is_empty()
    }
}

/// The first of a departure's old positions that lies within the page.
fn first_within(page: &ListPage, range: &ListRange, search: &Search, departure: &Departure) -> Option<String> {
    let ListRange { bucket, selection, after, partitions, .. } = range;
    let order = selection.order;

    // A query of a grouped index covers one group, so skip the keys of other groups. For any other index, both sides
    // are `None`.
    let group = KeyGroup::of_key(bucket, &departure.key).filter(|_| search.fields.is_grouped());
    if group != selection.group(bucket) {
        return None;
    }

    let is_after_start = |position: &String| after.as_ref().is_none_or(|start| order.compare(position, start).is_gt());
    let is_within_end =
        |position: &String| page.through.as_ref().is_none_or(|last| order.compare(position, last).is_le());

    // `terms` are the encoded values of the indexed fields.
    let positions = search.positions_in(&departure.versions, order).into_iter().map(|terms| terms + &departure.key);
    let within_page = positions.filter(is_after_start).filter(is_within_end);
    let first = within_page.min_by(|one, other| order.compare(one, other))?;

    // The replica was asked only for the keys in `partitions`.
    partitions.covers(selection.token_of(bucket, &first)).then_some(first)
}
