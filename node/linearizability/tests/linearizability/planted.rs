//! Defects that a store can have, each in the middle of a correct history. The checker finds each, shows only the
//! operations that matter, and says what is wrong.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use crate::support::{Dice, Load, record};
use rondo_linearizability::{
    Action, CasAnswer, Condition, Operation, Reason, STEPS_MAX, Time, Verdict, Violation, check,
};

fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.into())
}

fn at(begin: Time, end: Time, action: Action) -> Operation {
    Operation { client: "p".into(), action, begin, end: Some(end) }
}

/// An empty text stands for no value.
fn read(value: &str) -> Action {
    Action::Read(text(value))
}

fn write(value: &str) -> Action {
    Action::Write(text(value))
}

fn cas(from: &str, to: &str, answer: CasAnswer) -> Action {
    Action::Cas { condition: Condition::Is(text(from)), value: text(to), answer }
}

/// Puts the operations behind a long correct history, which ends with a delete, and before another one.
fn hidden(planted: &[Operation]) -> Vec<Operation> {
    let load = Load { clients: 5, operations: 300, values: None, mix: [5, 3, 1, 3, 0], lost: 0 };
    let mut history = record(load, &mut Dice::new(7));
    let start = history.iter().filter_map(|operation| operation.end).max().unwrap() + 1;
    history.push(at(start, start + 1, write("")));
    let moved = |operation: &Operation| Operation {
        begin: operation.begin + start + 2,
        end: operation.end.map(|end| end + start + 2),
        ..operation.clone()
    };
    history.extend(planted.iter().map(moved));
    let later = start + 10_000;
    history.push(at(later, later + 1, write("later")));
    history.push(at(later + 2, later + 3, read("later")));
    history
}

/// Checks that exactly the planted operations with these indices are found, and returns the violation.
#[track_caller]
fn finds(planted: &[Operation], expected: &[usize], reason: Reason) -> Violation {
    let history = hidden(planted);
    let Verdict::Violation(violation) = check(&history, STEPS_MAX) else { panic!("nothing was found") };
    let found: Vec<usize> = violation.operations.iter().map(|culprit| culprit.index.wrapping_sub(301)).collect();
    assert_eq!((&*found, violation.reason), (expected, Some(reason)), "{violation}");
    violation
}

#[test]
fn a_stale_read() {
    let planted =
        [at(1, 2, write("a")), at(3, 9, write("b")), at(4, 5, read("b")), at(6, 7, read("a")), at(8, 10, read("b"))];
    let violation = finds(&planted, &[0, 1, 2, 3], Reason::StaleRead);
    let expected = "\
no order of these operations explains their results
  client p  write \"a\"   |===|
  client p  write \"b\"           |===================|
  client p  read → \"b\"              |===|
  client p  read → \"a\"                      |===|      ← \"b\" had been read before this began
  stale read: an older value was seen after a newer one
";
    assert_eq!(violation.to_string(), expected, "\n{violation}");
}

#[test]
fn a_lost_write() {
    let planted = [at(1, 2, write("a")), at(3, 4, write("b")), at(5, 6, read("a")), at(7, 8, read("a"))];
    finds(&planted, &[0, 1, 2], Reason::LostWrite);
    finds(&[at(1, 2, write("a")), at(3, 4, read(""))], &[0, 1], Reason::LostWrite);
}

#[test]
fn two_compare_and_set_on_the_same_value() {
    let done = CasAnswer::Done;
    let planted = [at(1, 2, write("a")), at(3, 6, cas("a", "b", done)), at(4, 5, cas("a", "c", done))];
    finds(&planted, &[0, 1, 2], Reason::ReplacedTwice);
    // Two clients have the same lock.
    finds(&[at(1, 4, cas("", "b", done)), at(2, 3, cas("", "c", done))], &[0, 1], Reason::ReplacedTwice);
}

#[test]
fn a_refusal_without_a_cause() {
    let planted = [at(1, 2, write("a")), at(3, 4, cas("a", "b", CasAnswer::Refused))];
    finds(&planted, &[0, 1], Reason::WronglyRefused);
}

#[test]
fn a_deleted_value_that_comes_back() {
    let planted = [at(1, 2, write("a")), at(3, 4, read("a")), at(5, 6, write("")), at(7, 8, read("a"))];
    finds(&planted, &[0, 2, 3], Reason::ValueCameBack);
}

#[test]
fn a_number_that_two_additions_return() {
    let add = |begin, end, sum| at(begin, end, Action::Add { amount: 1, sum });
    finds(&[add(1, 4, 1), add(2, 6, 2), add(3, 7, 2), add(5, 8, 3)], &[1, 2], Reason::SameSum);
}

#[test]
fn a_write_that_takes_effect_before_it_began() {
    finds(&[at(1, 2, read("a")), at(3, 4, write("a"))], &[0, 1], Reason::SeenBeforeItsWrite);
}

#[test]
fn a_value_from_nowhere() {
    finds(&[at(1, 2, write("a")), at(3, 4, read("b"))], &[1], Reason::NeverWritten);
}

/// Several violations: the first one is shown, because the others may follow from it.
#[test]
fn the_first_defect_is_shown() {
    let planted = [at(1, 2, write("a")), at(3, 4, read("")), at(5, 6, write("b")), at(7, 8, read("a"))];
    finds(&planted, &[0, 1], Reason::StaleRead);
}
