//! The lines of a batch that is sent more than once.
//!
//! - **V16** The lines of a batch on one key take effect in their order, over all its attempts. A line that was refused or has
//!   failed leaves no receipt. So the receipts of the others name their positions, and no line is applied after a later one.

use rondo_simulation::mutant;

use super::{Receipt, Receipts};

/// Where a line stands in a batch with an `Idempotency-Key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinePosition {
    /// A hash of the `Idempotency-Key`.
    pub batch: u64,
    /// The number of lines before this one.
    pub index: u16,
    /// How many of those are on its key. `None` if the client has replaced some with placeholders, which name no key.
    pub rank: Option<u16>,
}

impl LinePosition {
    /// Whether one list of lines can have both positions for the same key.
    fn fits(self, other: Self) -> bool {
        let (first, second) = if self.index <= other.index { (self, other) } else { (other, self) };
        let (Some(first_rank), Some(second_rank)) = (first.rank, second.rank) else { return true };
        if first.index == second.index {
            return first_rank == second_rank;
        }

        // The first line is itself on the key, and so may be each line between the two.
        first_rank < second_rank && second_rank - first_rank <= second.index - first.index
    }
}

/// How far a batch has come on a row, as seen from a line that has no receipt there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchProgress {
    /// The row knows no line of the batch.
    Unknown,
    /// It knows only earlier lines.
    Before {
        /// The counter in the dot of the last of them.
        last_counter: u64,
    },
    /// A later line has taken effect.
    Beyond {
        /// The time of the batch's oldest receipt, in µs since 1970.
        oldest_us: u64,
    },
    /// A batch with the same `Idempotency-Key` had another line in this position, or its lines in other positions.
    OtherLines,
}

impl Receipts {
    /// How far the batch of this line has come on the row.
    pub fn batch_progress(&self, line: LinePosition) -> BatchProgress {
        let lines = || self.lines_of(line.batch);
        let Some((_, oldest)) = lines().next() else { return BatchProgress::Unknown };

        let is_taken = lines().any(|(other, _)| other.index == line.index);
        if is_taken || self.has_other_order(line) {
            return BatchProgress::OtherLines;
        }

        match lines().max_by_key(|(other, _)| other.index) {
            Some((last, receipt)) if last.index < line.index => {
                BatchProgress::Before { last_counter: receipt.dot.counter }
            }
            _ => BatchProgress::Beyond { oldest_us: oldest.at_us },
        }
    }

    /// Whether a batch with the same `Idempotency-Key` had its lines on this key in other positions. The id of a line follows from
    /// its position, so a line that has moved would count twice.
    pub(crate) fn has_other_order(&self, line: LinePosition) -> bool {
        self.lines_of(line.batch).any(|(other, _)| !other.fits(line))
    }

    fn lines_of(&self, batch: u64) -> impl Iterator<Item = (LinePosition, &Receipt)> {
        let lines = self.iter().filter_map(|receipt| Some((receipt.position?, receipt)));
        lines.filter(move |(line, _)| line.batch == batch && !mutant("keeps no order in a batch"))
    }
}
