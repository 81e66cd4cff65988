//! The lines of a batch that is sent more than once.
//!
//! - **V16** The lines of a batch on one key take effect in their order, over all its attempts. A line that was refused or has
//!   failed leaves no receipt. So the receipts of the others name their places, and no line is carried out after a later one.

use rondo_simulation::mutant;

use super::{Receipt, Receipts};

/// Where a line stands in a batch with an `Idempotency-Key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// A hash of the `Idempotency-Key`.
    pub batch: u64,
    /// The number of lines before this one.
    pub index: u16,
    /// How many of those are on its key. `None` if the client has replaced some with placeholders, which name no key.
    pub rank: Option<u16>,
}

impl Place {
    /// Whether one list of lines can have both places for the same key.
    fn fits(self, other: Self) -> bool {
        let (first, second) = if self.index <= other.index { (self, other) } else { (other, self) };
        let Some((first_rank, second_rank)) = first.rank.zip(second.rank) else { return true };
        let lines = second.index - first.index;
        second_rank.checked_sub(first_rank).is_some_and(|of_key| (lines.min(1)..=lines).contains(&of_key))
    }
}

/// What the receipts of a row say of a line that has none of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The row knows no line of the batch.
    First,
    /// It knows only earlier lines. The last of them has a dot with this counter.
    After(u64),
    /// A later line has taken effect. The oldest receipt of the batch has this time, in µs since 1970.
    Passed(u64),
    /// A batch with the same `Idempotency-Key` had another line in this place, or its lines in other places.
    Taken,
}

impl Receipts {
    /// How far the batch of this line has come on the row.
    pub fn turn_of(&self, place: Place) -> Turn {
        let lines = || self.lines_of(place.batch);
        if self.has_other_order(place) || lines().any(|(its, _)| its.index == place.index) {
            return Turn::Taken;
        }
        match lines().next().zip(lines().max_by_key(|(its, _)| its.index)) {
            None => Turn::First,
            Some((_, (last, receipt))) if last.index < place.index => Turn::After(receipt.dot.counter),
            Some(((_, oldest), _)) => Turn::Passed(oldest.at_us),
        }
    }

    /// Whether a batch with the same `Idempotency-Key` had its lines on this key in other places. The id of a line follows from its
    /// place, so a line that has moved would count twice.
    pub(crate) fn has_other_order(&self, place: Place) -> bool {
        self.lines_of(place.batch).any(|(its, _)| !its.fits(place))
    }

    fn lines_of(&self, batch: u64) -> impl Iterator<Item = (Place, &Receipt)> {
        let lines = self.iter().filter_map(|receipt| Some((receipt.place?, receipt)));
        lines.filter(move |(place, _)| place.batch == batch && !mutant("keeps no order in a batch"))
    }
}
