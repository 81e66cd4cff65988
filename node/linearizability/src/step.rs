//! Operations as the search sees them: when they may happen, what they require of the state, and what they make of it.

use std::collections::{BTreeMap, BTreeSet};

use crate::operation::{Action, CasAnswer, Condition, Operation, Time};

/// The position of a begin or an end among all begins and ends of a history. At equal times, begins come first: the
/// operations are then concurrent, and more orders are possible.
pub(crate) type Moment = u32;

/// The end of an operation whose outcome is unknown.
const NEVER: Moment = Moment::MAX;

/// The state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum State {
    Absent,
    /// A value that is a number in decimal digits.
    Number(i64),
    /// Any other value, by its number.
    Text(u32),
    /// A value that no condition and no answer names. No operation can tell two of these apart.
    Unseen,
}

impl State {
    /// The number that an addition finds.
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
    Anything,
    Is(State),
    IsNot(State),
    Exists,
    /// A number, or absent.
    Countable,
    /// The number 0, or absent.
    Zero,
    /// The answer is impossible.
    Impossible,
}

impl Guard {
    pub(crate) fn accepts(self, state: State) -> bool {
        match self {
            Self::Anything => true,
            Self::Is(only) => state == only,
            Self::IsNot(other) => state != other,
            Self::Exists => state != State::Absent,
            Self::Countable => state.number().is_some(),
            Self::Zero => state.number() == Some(0),
            Self::Impossible => false,
        }
    }

    /// The number that the state must have, if there is only one.
    pub(crate) fn number(self) -> Option<i64> {
        match self {
            Self::Is(state) => state.number(),
            Self::Zero => Some(0),
            _ => None,
        }
    }
}

/// What a step makes of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Effect {
    Keep,
    Set(State),
    /// An addition whose result is unknown.
    Add(i64),
}

/// An operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    /// Index of the operation in the history.
    pub(crate) source: usize,
    pub(crate) guard: Guard,
    pub(crate) effect: Effect,
    pub(crate) begin: Moment,
    pub(crate) end: Moment,
    /// Whether the step certainly happened.
    pub(crate) is_certain: bool,
}

impl Step {
    /// Returns true if the step can happen at any time after its begin.
    pub(crate) fn is_endless(&self) -> bool {
        self.end == NEVER
    }

    /// Returns the same step, but it need not happen. `None` if it has no effect.
    pub(crate) fn doubted(self) -> Option<Self> {
        (self.effect != Effect::Keep).then_some(Self { is_certain: false, ..self })
    }

    /// Returns true if the step has a condition that many states fulfil.
    pub(crate) fn is_vague(&self) -> bool {
        matches!(self.guard, Guard::IsNot(_) | Guard::Exists)
    }

    /// Returns the state after the step, if it does not depend on the state before.
    pub(crate) fn target(&self) -> Option<State> {
        match self.effect {
            Effect::Set(state) => Some(state),
            Effect::Keep | Effect::Add(_) => None,
        }
    }

    /// Returns the state after the step, or `None` if it is not possible in this state.
    pub(crate) fn apply(&self, state: State) -> Option<State> {
        match self.effect {
            _ if !self.guard.accepts(state) => None,
            Effect::Keep => Some(state),
            Effect::Set(state) => Some(state),
            Effect::Add(amount) => Some(State::Number(state.number()?.checked_add(amount)?)),
        }
    }

    /// Returns true if the state after the step has a higher number than before, whenever the step is possible.
    pub(crate) fn raises(&self) -> bool {
        match self.effect {
            Effect::Keep => false,
            Effect::Set(state) => self.guard.number().zip(state.number()).is_some_and(|(before, after)| before < after),
            Effect::Add(amount) => amount > 0,
        }
    }
}

/// Turns a history into steps, in the order of their begins. Operations that say nothing are left out, for example
/// reads without an answer.
pub(crate) fn steps(history: &[Operation]) -> Vec<Step> {
    let values = Values::of(history);
    let moments = moments(history);
    let step = |(source, operation): (usize, &Operation)| {
        let (guard, effect) = values.meaning(operation);
        let is_read = matches!((guard, effect), (Guard::Is(before), Effect::Set(after)) if before == after);
        let effect = if is_read { Effect::Keep } else { effect };
        let (begin, end) = moments[source];
        let says_something = effect != Effect::Keep || end != NEVER;
        says_something.then_some(Step { source, guard, effect, begin, end, is_certain: end != NEVER })
    };
    let mut steps: Vec<Step> = history.iter().enumerate().filter_map(step).collect();
    steps.sort_unstable_by_key(|step| step.begin);
    steps
}

/// Returns the begin and the end of each operation.
pub(crate) fn moments(history: &[Operation]) -> Vec<(Moment, Moment)> {
    let begins = history.iter().enumerate().map(|(index, operation)| (operation.begin, false, index));
    let end = |(index, operation): (usize, &Operation)| Some((operation.end?.max(operation.begin), true, index));
    let mut all: Vec<(Time, bool, usize)> = begins.chain(history.iter().enumerate().filter_map(end)).collect();
    all.sort_unstable();
    let mut moments = vec![(0, NEVER); history.len()];
    for (moment, (_, is_end, index)) in (1..).zip(all) {
        let (begin, end) = &mut moments[index];
        *(if is_end { end } else { begin }) = moment;
    }
    moments
}

/// The values that conditions and answers name.
struct Values<'a> {
    numbers: BTreeMap<&'a str, u32>,
    /// Whether an addition without an answer could find any number.
    is_counted: bool,
}

impl<'a> Values<'a> {
    fn of(history: &'a [Operation]) -> Self {
        let named = |operation: &'a Operation| match &operation.action {
            Action::Read(Some(value)) | Action::Cas { condition: Condition::Is(Some(value)), .. } => Some(&**value),
            _ => None,
        };
        let named: BTreeSet<&str> = history.iter().filter_map(named).collect();
        let is_counted = history.iter().any(|operation| matches!(operation.action, Action::Add { .. }));
        Self { numbers: named.into_iter().zip(0..).collect(), is_counted }
    }

    fn state(&self, value: Option<&str>) -> State {
        let Some(value) = value else { return State::Absent };
        // "007" and "+7" are texts: no addition returns them.
        let number = value.parse().ok().filter(|number: &i64| number.to_string() == value);
        match (self.numbers.get(value), number) {
            (_, Some(number)) if self.is_counted => State::Number(number),
            (Some(text), _) => State::Text(*text),
            (None, _) => State::Unseen,
        }
    }

    fn meaning(&self, operation: &Operation) -> (Guard, Effect) {
        let state = |value: &Option<String>| self.state(value.as_deref());
        let is_answered = operation.end.is_some();
        match &operation.action {
            Action::Read(value) => (Guard::Is(state(value)), Effect::Keep),
            Action::Write(value) => (Guard::Anything, Effect::Set(state(value))),
            Action::Cas { condition, answer: CasAnswer::Refused, .. } if is_answered => {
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
            Action::Add { amount, sum } if is_answered => {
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
        let values = Values::of(&history);
        assert_eq!(values.state(Some("7")), State::Number(7));
        assert_eq!(values.state(Some("-7")), State::Number(-7));
        assert_eq!((values.state(Some("007")), values.state(Some("+7"))), (State::Text(0), State::Unseen));
        assert_eq!(Values::of(&history[1..]).state(Some("7")), State::Unseen);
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
