//! Computes for each write how long the key can keep its value, and which steps can see the value in that time.
//!
//! The linearizability checker searches for an order of a key's operations that explains their responses. With these
//! facts, computed once beforehand, it skips orders that differ only in where an unseen write stands (M3 and M4 in
//! `search.rs`). Overestimating what a step can see is safe: the search just skips fewer orders.
//!
//! A *step* is an operation reduced to a *guard*, the states of the key in which its response is right, and an *effect*
//! on the state. Only a step with a guard can see a value:
//!
//! | operation | guard | effect |
//! |---|---|---|
//! | write "a" | `Anything` (no guard) | sets "a" |
//! | read that returned "a" | `Is` "a" | `Keep` (no effect) |
//! | successful compare-and-set from "a" to "b" | `Is` "a" | sets "b" |
//!
//! A step is *certain* if it is known to have happened. A `Moment` is a position among all begins and ends of steps.
//! For example:
//!
//! ```text
//! moment            1   2   3   4   5   6   7   8
//! write "a"         |---------------------------|
//! read -> "a"           |-------|
//! write "b"                 |-------|
//! read -> "b"                           |---|
//! ```
//!
//! `write "a"` is open from 1 to 8, so it could take effect in many places. But the only step that can see "a" begins
//! at 2. No step that begins later needs the write, so from 2 on it is called *finished*, although it has not ended.
//! The search can put it and its read directly before `write "b"`, which hides "a" from all other steps, and need try
//! no other position.
//!
//! If a compare-and-set had replaced "a" by "c", it would be the write's *follower*, and would have to move with it. A
//! write, its follower, that step's follower and so on form a *chain*. The write is finished only once the whole chain
//! and all reads of its values have begun. With these begins, the results for `write "a"` are:
//!
//! ```text
//! step                        begins at
//! write "a"                   1
//! read -> "a"                 2
//! compare-and-set "a" to "c"  4           the follower; `seen_until` is 4, because it is the last to see "a"
//! read -> "c"                 6           `finished_from` is 6
//! ```

use std::collections::HashMap;

use crate::part::Part;
use crate::step::{Effect, Guard, Moment, State, Step};

/// What can depend on each step's value. Every vector has an entry for each step.
pub(crate) struct Visibility {
    /// The moment from which a write is *finished*, which means that no step that begins later can depend on it.
    ///
    /// It is the last begin among the steps of the write's chain, and those that can see a value of that chain.
    ///
    /// It is `Moment::MAX` (never) in two cases:
    ///
    /// - The step is not a certain write without a guard.
    /// - A step with a guard that is not in the chain can replace one of the chain's values.
    pub(crate) finished_from: Vec<Moment>,

    /// The index of the step's *follower*: the step with an effect that must come next in every order. If only this
    /// step writes "a", and exactly one compare-and-set has replaced "a", that compare-and-set is the follower.
    pub(crate) followers: Vec<Option<usize>>,

    /// The last begin of a step that can see the state after this step, or 0 if there is none.
    pub(crate) seen_until: Vec<Moment>,
}

impl Visibility {
    /// `part` is a piece of the history: its steps, sorted by begin, and the states that the key can have before them.
    pub(crate) fn new(part: &Part) -> Self {
        let steps = &part.steps;
        let observers = Observers::new(part);
        let mut visibility = Self {
            finished_from: vec![Moment::MAX; steps.len()],
            followers: vec![None; steps.len()],
            seen_until: steps.iter().map(|step| observers.seen_until(step)).collect(),
        };

        for (index, step) in steps.iter().enumerate() {
            if step.guard == Guard::Anything && step.is_certain {
                visibility.follow_chain(index, steps, &observers);
            }
        }
        visibility
    }

    /// Walks from a write to its follower, to that step's follower, and so on. Fills in `followers` on the way, and the
    /// write's `finished_from` at the end.
    fn follow_chain(&mut self, write: usize, steps: &[Step], observers: &Observers) {
        let mut finished_from = 0;
        let mut current = write;

        // `written_state` is the state after a step. It is `None` only if that depends on the state before, as for an
        // addition whose sum is unknown. The loop usually ends at the `break`, at the last step of the chain.
        while let Some(state) = steps[current].written_state() {
            finished_from = self.seen_until[current].max(finished_from);

            // If a step with a guard, other than the follower, can replace the value, the search has to try both with
            // and without that step. The write is then never finished, and keeps `Moment::MAX`.
            let follower = observers.follower(state, steps);
            if observers.can_be_replaced(&steps[current], state, follower) {
                return;
            }

            let Some(follower) = follower else { break };
            finished_from = steps[follower].begin.max(finished_from);
            self.followers[current] = Some(follower);
            current = follower;
        }

        self.finished_from[write] = finished_from;
    }
}

/// The steps with a guard, indexed by the states that they can see.
///
/// A *reader* has no effect, and a *replacer* has one, like a compare-and-set. An *exact* step has the guard `Is`,
/// which accepts only one state.
#[derive(Default)]
struct Observers {
    /// For each state, the steps without an effect that accept only this state.
    exact_readers: HashMap<State, Intervals>,

    /// For each state, the steps with an effect that accept only this state.
    exact_replacers: HashMap<State, Replacers>,

    /// The steps without an effect whose guard accepts several states. They are assumed to see every state.
    other_readers: Intervals,

    /// The steps with an effect whose guard accepts several states. They too are assumed to see every state.
    other_replacers: Intervals,

    /// In how many ways each state can come about: as an initial state, or by a step that writes it.
    origin_counts: HashMap<State, usize>,

    /// An entry for each certain step with an effect, in the order of their begins.
    overwrites: Vec<Overwrite>,
}

/// The steps that require one state and replace it: when they are open, and their indices in the list of steps.
#[derive(Default)]
struct Replacers {
    intervals: Intervals,
    indices: Vec<usize>,
}

/// An entry of the table for `overwritten_at`. Of the certain steps with an effect that begin at `begin` or later, the
/// first to end does so at `earliest_end`. Any value from before `begin` is gone by then.
struct Overwrite {
    begin: Moment,
    earliest_end: Moment,
}

impl Observers {
    fn new(part: &Part) -> Self {
        let mut observers = Self {
            origin_counts: part.initial_states.iter().map(|state| (*state, 1)).collect(),
            overwrites: overwrites(&part.steps),
            ..Self::default()
        };

        for (index, step) in part.steps.iter().enumerate() {
            match (step.guard, step.effect) {
                // These accept every state or none, so the value makes no difference to them.
                (Guard::Anything | Guard::Impossible, _) => {}
                (Guard::Is(state), Effect::Keep) => observers.exact_readers.entry(state).or_default().add(step),
                (Guard::Is(state), _) => {
                    let replacers = observers.exact_replacers.entry(state).or_default();
                    replacers.intervals.add(step);
                    replacers.indices.push(index);
                }
                (_, Effect::Keep) => observers.other_readers.add(step),
                (_, _) => observers.other_replacers.add(step),
            }

            if let Some(state) = step.written_state() {
                *observers.origin_counts.entry(state).or_default() += 1;
            }
        }
        observers
    }

    /// Returns the moment by which a step's value is certainly overwritten: the earliest end of a certain step with an
    /// effect that begins after this step has ended.
    ///
    /// So the key can have the value only between the step's begin and this moment, and only steps that are open in
    /// that time can see it.
    ///
    /// For example, if `write "a"` is open from 1 to 2, and `write "b"` from 3 to 6, then "a" is gone by 6. A read that
    /// begins at 7 cannot see it.
    fn overwritten_at(&self, step: &Step) -> Moment {
        let first_later = self.overwrites.partition_point(|overwrite| overwrite.begin < step.end);
        self.overwrites.get(first_later).map_or(Moment::MAX, |overwrite| overwrite.earliest_end)
    }

    /// Returns the last begin of a step that can see the state after this step, or 0 if there is none.
    fn seen_until(&self, step: &Step) -> Moment {
        // If the step does not determine the state after it, any later step may see that state.
        let Some(state) = step.written_state() else { return Moment::MAX };

        let groups = [
            self.exact_readers.get(&state),
            self.exact_replacers.get(&state).map(|replacers| &replacers.intervals),
            Some(&self.other_readers),
            Some(&self.other_replacers),
        ];
        let until = self.overwritten_at(step);
        let last_begins = groups.into_iter().flatten().filter_map(|group| group.last_begin(step.begin, until));
        last_begins.max().unwrap_or(0)
    }

    /// Returns true if a step with a guard, other than the follower, can replace the `state` that `step` writes.
    fn can_be_replaced(&self, step: &Step, state: State, follower: Option<usize>) -> bool {
        let until = self.overwritten_at(step);

        // Steps that require exactly this state count only without a follower, because a follower is the only such
        // step.
        if follower.is_none()
            && let Some(replacers) = self.exact_replacers.get(&state)
            && replacers.intervals.overlaps(step.begin, until)
        {
            return true;
        }

        self.other_replacers.overlaps(step.begin, until)
    }

    /// Returns the step that must replace this state. There is such a step if the state comes about only once, exactly
    /// one step requires and replaces it, and that step is certain.
    fn follower(&self, state: State, steps: &[Step]) -> Option<usize> {
        if self.origin_counts.get(&state) != Some(&1) {
            return None;
        }

        let replacers = self.exact_replacers.get(&state)?;
        match replacers.indices[..] {
            [only] if steps[only].is_certain => Some(only),
            _ => None,
        }
    }
}

/// Builds the table in which `overwritten_at` searches.
fn overwrites(steps: &[Step]) -> Vec<Overwrite> {
    let mut overwrites = Vec::new();
    for step in steps {
        if step.is_certain && step.effect != Effect::Keep {
            overwrites.push(Overwrite { begin: step.begin, earliest_end: step.end });
        }
    }

    // Going backwards, each entry takes the minimum of itself and all later ones.
    for index in (1..overwrites.len()).rev() {
        overwrites[index - 1].earliest_end = overwrites[index].earliest_end.min(overwrites[index - 1].earliest_end);
    }
    overwrites
}

/// The times during which some steps are *open* (begun and not ended), in the order of their begins.
#[derive(Default)]
struct Intervals(Vec<Interval>);

struct Interval {
    begin: Moment,

    /// The latest end among this step and those that begin before it. With it, one binary search shows whether any of
    /// them is still open at a given moment.
    latest_end: Moment,
}

impl Intervals {
    /// Adds a step, which must begin after all those added before.
    fn add(&mut self, step: &Step) {
        let end_so_far = self.0.last().map_or(0, |interval| interval.latest_end);
        self.0.push(Interval { begin: step.begin, latest_end: end_so_far.max(step.end) });
    }

    /// Returns true if one of the steps is open at some time between `from` and `until`.
    fn overlaps(&self, from: Moment, until: Moment) -> bool {
        self.last_begin(from, until).is_some()
    }

    /// Returns the last begin up to `until`, or `None` if no step is open between `from` and `until`.
    ///
    /// That begin may belong to a step that has ended before `from`, which is a safe overestimate.
    fn last_begin(&self, from: Moment, until: Moment) -> Option<Moment> {
        let begun = self.0.partition_point(|interval| interval.begin <= until);
        let last = self.0[..begun].last()?;

        (last.latest_end > from).then_some(last.begin)
    }
}
