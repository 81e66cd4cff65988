//! Turns the operations of a history into *steps*, the form in which the search sees them.
//!
//! The search looks for an order of the operations on one key in which every response is right. A step has a *guard*,
//! which says in which states of the key its response is right, and an *effect* on that state:
//!
//! ```text
//! operation                               guard        effect
//! read, returned "a"                      is "a"       keep
//! write "a"                               anything     set "a"
//! compare-and-set "a" to "b"              is "a"       set "b"
//! compare-and-set "a" to "b", refused     is not "a"   keep
//! add 2, returned 5                       is 3         set 5
//! add 2, no response                      countable    add 2
//! ```
//!
//! There are three kinds of step:
//!
//! - *Certain*: the operation got a response, so it happened between its begin and its end.
//! - *Optional* and *endless*: it got no response, so it happens at any time after its begin, or never.
//! - *Optional* with an end: it happens between its begin and its end, or never. Only `into_optional` makes these, when
//!   the checker examines a part of the history.

use std::collections::{BTreeMap, BTreeSet};

use crate::operation::{Action, CasAnswer, Condition, Operation, Time};

/// The position of a begin or an end among all begins and ends of a history, counted from 1. At equal times, begins
/// come first: the operations are then concurrent, and more orders are possible.
pub(crate) type Moment = u32;

/// The end of an operation whose outcome is unknown.
const NEVER: Moment = Moment::MAX;

/// The state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum State {
    /// The key has no value.
    Absent,

    /// A value that is a decimal number, in a history with additions.
    Number(i64),

    /// Any other value that a read returns or a condition names, by its ID in the [`ValueTable`].
    Text(u32),

    /// A value that is written, but that no read returns and no condition names. No operation can tell two of these
    /// apart, so they share one state.
    Unseen,
}

impl State {
    /// Returns the number that an addition finds in this state, or `None` if the value is no number.
    pub(crate) fn number(self) -> Option<i64> {
        match self {
            Self::Absent => Some(0),
            Self::Number(number) => Some(number),
            Self::Text(_) | Self::Unseen => None,
        }
    }
}

/// The states in which a step is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Guard {
    /// Every state: the step has no condition.
    Anything,

    /// Only this state.
    Is(State),

    /// Every state but this one, as for a compare-and-set that was refused.
    IsNot(State),

    /// Every state in which the key has a value.
    Exists,

    /// A number, or no value: the states in which an addition works.
    Countable,

    /// The number 0, or no value, which an addition counts as 0.
    Zero,

    /// No state, because the response cannot be right: the number before an addition would not fit into an `i64`.
    Impossible,
}

impl Guard {
    pub(crate) fn accepts(self, state: State) -> bool {
        match self {
            Self::Anything => true,
            Self::Is(required) => state == required,
            Self::IsNot(excluded) => state != excluded,
            Self::Exists => state != State::Absent,
            Self::Countable => state.number().is_some(),
            Self::Zero => state.number() == Some(0),
            Self::Impossible => false,
        }
    }

    /// Returns the number that the state must have, if the guard accepts only one.
    pub(crate) fn required_number(self) -> Option<i64> {
        match self {
            Self::Is(state) => state.number(),
            Self::Zero => Some(0),
            _ => None,
        }
    }
}

/// How a step changes the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Effect {
    /// The step has no effect.
    Keep,

    /// The step leads to this state. That includes an addition that returned its sum.
    Set(State),

    /// The step adds this amount, and the sum is unknown.
    Add(i64),
}

/// An operation, reduced to what the search needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    /// The index in the history of the operation that this step stands for.
    pub(crate) source: usize,

    pub(crate) guard: Guard,
    pub(crate) effect: Effect,
    pub(crate) begin: Moment,
    pub(crate) end: Moment,

    /// Whether the step certainly happened. Otherwise it is optional.
    pub(crate) is_certain: bool,
}

impl Step {
    /// Returns true if the step can happen at any time after its begin.
    pub(crate) fn is_endless(&self) -> bool {
        self.end == NEVER
    }

    /// Returns the same step as an optional one, which keeps its end. Returns `None` if the step has no effect, because
    /// leaving it out is then always as good.
    pub(crate) fn into_optional(self) -> Option<Self> {
        if self.effect == Effect::Keep {
            return None;
        }

        Some(Self { is_certain: false, ..self })
    }

    /// Returns true if the step's guard accepts every state but one.
    pub(crate) fn has_broad_guard(&self) -> bool {
        matches!(self.guard, Guard::IsNot(_) | Guard::Exists)
    }

    /// Returns the state after the step, if it does not depend on the state before.
    pub(crate) fn written_state(&self) -> Option<State> {
        match self.effect {
            Effect::Set(state) => Some(state),
            Effect::Keep | Effect::Add(_) => None,
        }
    }

    /// Returns true if the step has no effect, and is possible in this state.
    pub(crate) fn is_witness_of(&self, state: State) -> bool {
        self.effect == Effect::Keep && self.guard.accepts(state)
    }

    /// Returns the state after the step, or `None` if the step is not possible in this state.
    pub(crate) fn apply(&self, state: State) -> Option<State> {
        if !self.guard.accepts(state) {
            return None;
        }

        match self.effect {
            Effect::Keep => Some(state),
            Effect::Set(written) => Some(written),
            Effect::Add(amount) => {
                let sum = state.number()?.checked_add(amount)?;
                Some(State::Number(sum))
            }
        }
    }

    /// Returns true if the step raises the key's number whenever it is possible.
    pub(crate) fn raises_number(&self) -> bool {
        match self.effect {
            Effect::Keep => false,
            Effect::Set(written) => match (self.guard.required_number(), written.number()) {
                (Some(before), Some(after)) => before < after,
                _ => false,
            },
            Effect::Add(amount) => amount > 0,
        }
    }
}

/// Turns a history into steps, in the order of their begins.
pub(crate) fn steps(history: &[Operation]) -> Vec<Step> {
    let values = ValueTable::of(history);
    let moments = moments(history);

    let mut steps = Vec::new();
    for (source, operation) in history.iter().enumerate() {
        let (begin, end) = moments[source];
        let (guard, mut effect) = values.guard_and_effect(operation);

        // A step that replaces a state by the same state is only a read.
        if let (Guard::Is(before), Effect::Set(after)) = (guard, effect)
            && before == after
        {
            effect = Effect::Keep;
        }

        // A read without a response says nothing about the key.
        let is_certain = end != NEVER;
        if effect == Effect::Keep && !is_certain {
            continue;
        }

        steps.push(Step { source, guard, effect, begin, end, is_certain });
    }

    steps.sort_unstable_by_key(|step| step.begin);
    steps
}

/// One of the two times of an operation. The order of the variants sorts begins before ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Boundary {
    Begin,
    End,
}

/// Returns the begin and the end of each operation as moments.
pub(crate) fn moments(history: &[Operation]) -> Vec<(Moment, Moment)> {
    let mut boundaries: Vec<(Time, Boundary, usize)> = Vec::with_capacity(2 * history.len());
    for (index, operation) in history.iter().enumerate() {
        boundaries.push((operation.begin, Boundary::Begin, index));
        if let Some(end) = operation.end {
            boundaries.push((end.max(operation.begin), Boundary::End, index));
        }
    }
    boundaries.sort_unstable();

    let mut moments = vec![(0, NEVER); history.len()];
    for (moment, (_, boundary, index)) in (1..).zip(boundaries) {
        let (begin, end) = &mut moments[index];
        match boundary {
            Boundary::Begin => *begin = moment,
            Boundary::End => *end = moment,
        }
    }
    moments
}

/// Maps the values of a history to states.
struct ValueTable<'a> {
    /// An ID for each value that a read returns or a condition names.
    ids: BTreeMap<&'a str, u32>,

    /// Whether the history has additions. An addition without a response can find any number, so each number then needs
    /// a state of its own.
    has_additions: bool,
}

impl<'a> ValueTable<'a> {
    fn of(history: &'a [Operation]) -> Self {
        let observed: BTreeSet<&str> = history.iter().filter_map(observed_value).collect();
        let ids = observed.into_iter().zip(0..).collect();
        let has_additions = history.iter().any(|operation| matches!(operation.action, Action::Add { .. }));

        Self { ids, has_additions }
    }

    fn state(&self, value: Option<&str>) -> State {
        let Some(value) = value else { return State::Absent };

        // "007" and "+7" parse as numbers, but count as texts, because no addition returns them.
        if self.has_additions
            && let Ok(number) = value.parse::<i64>()
            && number.to_string() == value
        {
            return State::Number(number);
        }

        match self.ids.get(value) {
            Some(id) => State::Text(*id),
            None => State::Unseen,
        }
    }

    fn guard_and_effect(&self, operation: &Operation) -> (Guard, Effect) {
        let state = |value: &Option<String>| self.state(value.as_deref());
        let has_response = operation.end.is_some();

        match &operation.action {
            Action::Read(value) => (Guard::Is(state(value)), Effect::Keep),
            Action::Write(value) => (Guard::Anything, Effect::Set(state(value))),

            // A refusal shows that the opposite of the condition held.
            Action::Cas { condition, answer: CasAnswer::Refused, .. } if has_response => {
                let guard = match condition {
                    Condition::Is(value) => Guard::IsNot(state(value)),
                    Condition::Exists => Guard::Is(State::Absent),
                };
                (guard, Effect::Keep)
            }
            Action::Cas { condition, value, .. } => {
                let guard = match condition {
                    Condition::Is(value) => Guard::Is(state(value)),
                    Condition::Exists => Guard::Exists,
                };
                (guard, Effect::Set(state(value)))
            }

            // The sum shows which number the addition found.
            Action::Add { amount, sum } if has_response => {
                let guard = match sum.checked_sub(*amount) {
                    Some(0) => Guard::Zero,
                    Some(before) => Guard::Is(State::Number(before)),
                    None => Guard::Impossible,
                };
                (guard, Effect::Set(State::Number(*sum)))
            }
            Action::Add { amount, .. } => (Guard::Countable, Effect::Add(*amount)),
        }
    }
}

/// Returns the value that a read returns, or that the condition of a compare-and-set names.
fn observed_value(operation: &Operation) -> Option<&str> {
    match &operation.action {
        Action::Read(Some(value)) | Action::Cas { condition: Condition::Is(Some(value)), .. } => Some(value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(action: Action, begin: Time, end: Option<Time>) -> Operation {
        Operation { client: "c".into(), action, begin, end }
    }

    #[test]
    fn at_equal_times_begins_come_first() {
        let read = |begin, end| operation(Action::Read(None), begin, Some(end));
        assert_eq!(moments(&[read(10, 20), read(20, 30)]), [(1, 3), (2, 4)]);
        assert_eq!(moments(&[read(10, 19), read(20, 30)]), [(1, 2), (3, 4)]);
    }

    #[test]
    fn only_digits_as_an_addition_writes_them_are_a_number() {
        let add = operation(Action::Add { amount: 1, sum: 1 }, 0, Some(1));
        let history = [add, operation(Action::Read(Some("007".into())), 0, Some(1))];
        let values = ValueTable::of(&history);
        assert_eq!(values.state(Some("7")), State::Number(7));
        assert_eq!(values.state(Some("-7")), State::Number(-7));
        assert_eq!((values.state(Some("007")), values.state(Some("+7"))), (State::Text(0), State::Unseen));
        assert_eq!(ValueTable::of(&history[1..]).state(Some("7")), State::Unseen);
    }

    #[test]
    fn what_says_nothing_is_left_out() {
        let replace = |from: &str, end| {
            let condition = Condition::Is(Some(from.into()));
            operation(Action::Cas { condition, value: Some("a".into()), answer: CasAnswer::Done }, 0, end)
        };
        let history =
            [operation(Action::Read(None), 0, None), replace("a", None), replace("b", None), replace("a", Some(1))];
        let steps = steps(&history);
        assert_eq!(steps.iter().map(|step| step.source).collect::<Vec<_>>(), [2, 3]);
        assert_eq!((steps[0].is_certain, steps[1].effect), (false, Effect::Keep));
    }
}
