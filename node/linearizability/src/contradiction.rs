//! Finds the operations that contradict each other.

use crate::part::Part;
use crate::search::{Outcome, Search};
use crate::step::{Moment, Step};

/// Moments before and after the one where the search got stuck, in the first part that is looked at.
const REACH: Moment = 8;
/// Budget for leaving out what a contradiction does not need.
const SHRINKING: u64 = 1_000_000;

/// Looks for a contradiction around a moment: a few steps that cannot all have happened as they say. Returns as few as
/// [`SHRINKING`] allows, or `None` if none was found within the budget.
pub(crate) fn find(whole: &Part, around: Moment, budget: u64) -> Option<Vec<Step>> {
    let simple = whole.simplified();
    let (whole, from, until) = window([simple.as_ref(), Some(whole)], around, budget)?;
    let budget = &mut SHRINKING.clone();
    let until = first(from, until, |until| is_impossible(&whole.between(from, until), budget));
    // The last possible begin is that of the shortest part.
    let length = first(0, until - from, |length| is_impossible(&whole.between(until - length, until), budget));
    let mut part = whole.between(until - length, until);
    let mut size = part.steps.len().next_power_of_two();
    while size > 0 {
        let mut begin = 0;
        while begin < part.steps.len() {
            begin = doubt(&mut part, begin, size, budget);
        }
        size /= 2;
    }
    part.steps.retain(|step| step.is_certain);
    Some(part.steps)
}

/// Returns a window with a contradiction, and the version of the history that has it.
fn window(versions: [Option<&Part>; 2], around: Moment, mut budget: u64) -> Option<(&Part, Moment, Moment)> {
    let last = versions[1]?.steps.last()?.begin;
    let mut reach = REACH;
    loop {
        let (from, until) = (around.saturating_sub(reach), around.saturating_add(reach));
        for version in versions.into_iter().flatten() {
            let mut share = budget / 2;
            budget -= share;
            if is_impossible(&version.between(from, until), &mut share) {
                return Some((version, from, until));
            }
            budget += share;
        }
        if from == 0 && until > last {
            return None;
        }
        reach = reach.saturating_mul(2);
    }
}

/// Returns the first number in a range for which the condition holds. It holds for the last one, and for all after the
/// first.
fn first(mut low: Moment, mut high: Moment, mut holds: impl FnMut(Moment) -> bool) -> Moment {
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

/// Leaves out the certainty of some steps, unless the contradiction needs it: as if a read had not been made, or as if
/// a write may have failed. So nothing that the other operations did or did not do explains the steps that remain.
/// Returns the index of the step after them.
fn doubt(part: &mut Part, begin: usize, size: usize, budget: &mut u64) -> usize {
    let end = part.steps.len().min(begin + size);
    let doubted: Vec<Step> = part.steps[begin..end].iter().filter_map(|step| step.doubted()).collect();
    let next = begin + doubted.len();
    let certain: Vec<Step> = part.steps.splice(begin..end, doubted).collect();
    if certain.iter().any(|step| step.is_certain) && !is_impossible(part, budget) {
        part.steps.splice(begin..next, certain);
        return end;
    }
    next
}

fn is_impossible(part: &Part, budget: &mut u64) -> bool {
    Search::new(part).run(budget) == Outcome::Impossible
}
