//! Narrows a violation down to a few operations that contradict each other.
//!
//! `check` calls [`find`] when its search for a valid order is stuck or has failed. Out of thousands of operations on a
//! key, the result might be just these: "write 1", then "write 2", and then "read returns 1".
//!
//! Each operation is a *step*. It is *certain* if it must have happened, and *optional* if it may have, like a write
//! that timed out. Time is counted in *moments*: the begins and ends of the operations, numbered in order.
//!
//! `find` searches *parts*. `history.between(from, until)` is the part with the steps of that time span. It makes the
//! steps that cross its edges optional, and may start from any state that the earlier steps could have left. So a part
//! is never stricter than the history: if it is *impossible*, that is, it has no valid order, then so is the history.
//!
//! There are three stages, each of which searches many parts. A *budget* limits the work, and each search subtracts
//! what it has used.
//!
//! 1. Widen a window around the moment at which the search is stuck, until the part in it is impossible.
//! 2. Tighten both ends of that window by bisection.
//! 3. Make as many steps optional as the contradiction allows. Those that stay certain are the result.

use crate::part::Part;
use crate::search::{Outcome, Search};
use crate::step::{Moment, Step};

/// How many moments the first window extends to either side.
const FIRST_RADIUS: Moment = 8;

/// The search budget of stages 2 and 3 together.
const SHRINKING_BUDGET: u64 = 1_000_000;

/// A time span in which a history is impossible.
struct Window<'a> {
    /// The history, or its simplified version.
    history: &'a Part,

    from: Moment,
    until: Moment,
}

/// Looks for a contradiction around a moment: some steps that cannot all have happened with their responses. Returns as
/// few as [`SHRINKING_BUDGET`] allows, or `None` if `budget` is not enough to find a contradiction.
pub(crate) fn find(whole: &Part, around: Moment, budget: u64) -> Option<Vec<Step>> {
    let simplified = whole.simplified();
    let window = find_window(whole, simplified.as_ref(), around, budget)?;

    let mut shrinking_budget = SHRINKING_BUDGET;
    let mut part = tighten(&window, &mut shrinking_budget);
    relax_steps(&mut part, &mut shrinking_budget);

    part.steps.retain(|step| step.is_certain);
    Some(part.steps)
}

/// Doubles a window until it is impossible, or covers the whole history.
fn find_window<'a>(
    whole: &'a Part,
    simplified: Option<&'a Part>,
    around: Moment,
    mut budget: u64,
) -> Option<Window<'a>> {
    let last_begin = whole.steps.last()?.begin;
    let mut radius = FIRST_RADIUS;

    loop {
        let from = around.saturating_sub(radius);
        let until = around.saturating_add(radius);

        // The simplified history drops the conditions "the key exists" and "its value is not x", which many states
        // satisfy. That only allows more orders, so a contradiction in it is real. It is tried first because it is much
        // easier to search. It is `None` if there are no such conditions.
        for history in simplified.into_iter().chain([whole]) {
            // One search may use half of the budget, and gives back what it leaves.
            let mut share = budget / 2;
            budget -= share;
            if is_impossible(&history.between(from, until), &mut share) {
                return Some(Window { history, from, until });
            }
            budget += share;
        }

        if from == 0 && until > last_begin {
            return None;
        }
        radius = radius.saturating_mul(2);
    }
}

/// Returns the shortest impossible part of a window, among those that end earliest.
fn tighten(window: &Window<'_>, budget: &mut u64) -> Part {
    let history = window.history;
    let mut is_impossible_between = |from, until| is_impossible(&history.between(from, until), budget);

    // First move the end as early as possible, and then the start as late as possible.
    let until = bisect(window.from, window.until, |until| is_impossible_between(window.from, until));
    let length = bisect(0, until - window.from, |length| is_impossible_between(until - length, until));
    history.between(until - length, until)
}

/// Returns the lowest number from `low` to `high` for which a condition holds. The condition must hold for `high`, and
/// for every number above one for which it holds.
fn bisect(mut low: Moment, mut high: Moment, mut holds: impl FnMut(Moment) -> bool) -> Moment {
    while low < high {
        let middle = low + (high - low) / 2;
        if holds(middle) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    high
}

/// Makes steps optional for as long as the part stays impossible: as if a read had not been made, or as if a write may
/// have failed. It tries large chunks of steps first, and single steps last.
///
/// Writes stay in the part as optional steps. The steps that remain certain therefore contradict each other whatever
/// the other operations did or did not do.
fn relax_steps(part: &mut Part, budget: &mut u64) {
    let mut chunk_size = part.steps.len().next_power_of_two();
    while chunk_size > 0 {
        let mut start = 0;
        while start < part.steps.len() {
            start = relax_chunk(part, start, chunk_size, budget);
        }
        chunk_size /= 2;
    }
}

/// Makes up to `size` steps from `start` on optional, unless the contradiction needs one of them. Returns the index of
/// the step after the chunk.
fn relax_chunk(part: &mut Part, start: usize, size: usize, budget: &mut u64) -> usize {
    let end = part.steps.len().min(start + size);

    // An optional step that changes nothing, such as a read, is useless. `into_optional` drops it, so the chunk may get
    // shorter.
    let relaxed: Vec<Step> = part.steps[start..end].iter().filter_map(|step| step.into_optional()).collect();
    let relaxed_end = start + relaxed.len();
    let original: Vec<Step> = part.steps.splice(start..end, relaxed).collect();

    // Undo the change if it has removed the contradiction, or if the budget is too small to tell.
    let has_changed = original.iter().any(|step| step.is_certain);
    if has_changed && !is_impossible(part, budget) {
        part.steps.splice(start..relaxed_end, original);
        return end;
    }

    relaxed_end
}

/// Whether the part is proven to have no valid order. Also false if the budget runs out first.
fn is_impossible(part: &Part, budget: &mut u64) -> bool {
    Search::new(part).run(budget) == Outcome::Impossible
}
