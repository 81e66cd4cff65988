//! Adds to the page of a query the keys that have left its part of the index (X7).

use std::collections::HashMap;
use std::time::Duration;

use rondo_ring::KeyGroup;
use rondo_simulation::{mutant, reached};

use super::{ListPage, ListRange, NAMES_MAX};
use crate::Key;
use crate::index::Search;
use crate::store::indexes::Departure;
use crate::store::{IndexId, Store, StoreCore, Stored};

/// The keys that had a position within a page, and have been written since.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Departed {
    /// The first such position of each key, in the order of the listing. They come without rows, because a busy key has left
    /// positions in many pages, and the coordinator needs its row only once.
    pub positions: Vec<String>,
    /// How long before the page the replica knows of all departures. At most the [requested time](Search::look_back).
    pub looked_back: Duration,
}

impl StoreCore {
    /// Completes a page whose rows were read from `began` on, by the steady clock. The page may end earlier afterwards.
    pub(super) fn add_departed(
        &self,
        page: &mut ListPage,
        range: &ListRange,
        search: &Search,
        began: Duration,
        bytes_max: usize,
    ) {
        let Some(look_back) = search.look_back else { return };
        let since = if mutant("forgets where keys were") { Duration::MAX } else { began.saturating_sub(look_back) };
        let (positions, complete_since) = self.positions_left(page, range, search, since);

        // Keys may have moved unnoticed even while the page was read.
        if complete_since > began {
            page.untrusted = range.partitions.clone();
        }

        let counted = range.partitions.iter().filter(|partition| !page.untrusted.contains(*partition));
        let known_since = complete_since.max(self.indexes.departures.last_copy(counted));
        let mut departed =
            Departed { positions: Vec::new(), looked_back: look_back.min(began.saturating_sub(known_since)) };

        let mut bytes = 0;
        for (examined, position) in (1..).zip(positions) {
            if self.may_still_match(range, search, &position) {
                reached("keys that a page names for an earlier position");
                bytes += position.len();
                departed.positions.push(position.clone());
            }

            if bytes >= bytes_max || examined >= NAMES_MAX {
                page.rows.retain(|row| range.selection.order.compare(&row.key, &position).is_le());
                page.through = Some(position);
                break;
            }
        }
        page.departed = Some(departed);
    }

    /// The first position within the page that each key has left since a time, in order. Also returns the time after which no
    /// departure is missing.
    fn positions_left(
        &self,
        page: &ListPage,
        range: &ListRange,
        search: &Search,
        since: Duration,
    ) -> (Vec<String>, Duration) {
        let order = range.selection.order;
        let index = IndexId { bucket: range.bucket.clone(), fields: search.fields.clone() }.head();

        let mut first_by_key: HashMap<Box<str>, String> = HashMap::new();
        let complete_since = self.indexes.departures.visit(&index, since, |departure| {
            let Some(position) = first_within(page, range, search, departure) else { return };
            let first = first_by_key.entry(departure.key.clone()).or_insert_with(|| position.clone());
            if order.compare(&position, first).is_lt() {
                *first = position;
            }
        });

        // A row that comes no later nominates the key already.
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

    /// False if the key has left the range of the query altogether, as the finished jobs of a queue have.
    fn may_still_match(&self, range: &ListRange, search: &Search, position: &str) -> bool {
        let Ok(key) = Key::new(&range.bucket, search.key_of(position)) else { return false };
        let stored = self.read_uncached(&key);
        if stored == Stored::Missing {
            return false;
        }

        // If the row is damaged, the coordinator learns that when it asks for the key.
        let Some(object) = Store::decode(&stored) else { return true };
        let (positions, _) = search.positions_of(&object, range.selection.order);
        !positions.is_empty()
    }
}

/// The first position of a departure that the page covers.
fn first_within(page: &ListPage, range: &ListRange, search: &Search, departure: &Departure) -> Option<String> {
    let ListRange { bucket, selection, after, partitions, .. } = range;
    let order = selection.order;

    let group = KeyGroup::of_key(bucket, &departure.key).filter(|_| search.fields.is_grouped());
    if group != selection.group(bucket) {
        return None;
    }

    let is_after_start = |position: &String| after.as_ref().is_none_or(|it| order.compare(position, it).is_gt());
    let is_before_end = |position: &String| page.through.as_ref().is_none_or(|it| order.compare(position, it).is_le());
    let positions = search.positions_in(&departure.versions, order).into_iter().map(|terms| terms + &departure.key);
    let first =
        positions.filter(is_after_start).filter(is_before_end).min_by(|one, other| order.compare(one, other))?;

    partitions.covers(selection.token_of(bucket, &first)).then_some(first)
}
