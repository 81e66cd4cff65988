//! Keeps the lines of a batch in order when the batch is sent more than once.
//!
//! A batch is a list of writes, one to a line. Each line that is applied leaves its own receipt, but a line that was
//! refused or has failed leaves none:
//!
//! 1. Ann's batch takes 3 from a stock, and then sets it to 10. The first line is refused, because the stock is empty,
//!    and the second is applied.
//! 2. Her response is lost, and she sends the batch again.
//! 3. The first line has left no receipt, and would now succeed. The stock would be 7.
//!
//! So a receipt records the position of its line. Before a line without a receipt is applied, `row/retry.rs` asks
//! [`Receipts::batch_progress`] whether a later line has taken effect, and refuses the line if so.
//!
//! - **V16** The lines of a batch on one key take effect in their order, over all its attempts. No line is applied
//!   after a later one.

use rondo_simulation::mutant;

use super::{Receipt, Receipts};

/// Where a line stands in a batch with an `Idempotency-Key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinePosition {
    /// A hash of the `Idempotency-Key`.
    pub batch: u64,
    /// The number of lines before this one.
    pub index: u16,
    /// How many of the earlier lines write the same key. `None` if that is unknown, because the client has replaced
    /// some lines with placeholders, which keep the indexes of the others but name no key.
    pub rank: Option<u16>,
}

impl LinePosition {
    /// Whether two lines on one key can have these positions in the same batch.
    ///
    /// For example, line 3 with rank 0 and line 5 with rank 4 cannot: the rank rises by at most 2 between them.
    fn fits(self, other: Self) -> bool {
        let (first, second) = if self.index <= other.index { (self, other) } else { (other, self) };
        let Some(first_rank) = first.rank else { return true };
        let Some(second_rank) = second.rank else { return true };

        if first.index == second.index {
            return first_rank == second_rank;
        }

        // The rank rises by one for the first line, and by at most one for each line between the two.
        first_rank < second_rank && second_rank - first_rank <= second.index - first.index
    }
}

/// How far a batch has come on a row, as seen from a line that has no receipt there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchProgress {
    /// The row knows no line of the batch.
    Unknown,
    /// The row knows only earlier lines.
    Before {
        /// The counter in the dot of the last of those lines.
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

    /// Whether a batch with the same `Idempotency-Key` had its lines on this key in other positions. A line's request
    /// id is derived from its position. A line that has moved would thus not find its receipt, and would be applied
    /// twice.
    pub(crate) fn has_other_order(&self, line: LinePosition) -> bool {
        self.lines_of(line.batch).any(|(other, _)| !other.fits(line))
    }

    /// The lines of this batch that have a receipt, the oldest first.
    fn lines_of(&self, batch: u64) -> impl Iterator<Item = (LinePosition, &Receipt)> {
        self.iter().filter_map(move |receipt| {
            let line = receipt.position?;
            if mutant("keeps no order in a batch") {
                return None;
            }
            (line.batch == batch).then_some((line, receipt))
        })
    }
}
