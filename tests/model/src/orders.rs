//! Looks for an order of the calls in which a [`SingleCopy`] gives their answers.
//!
//! Each call is put in order as late as possible (Lowe, "Testing for Linearizability", 2017: just-in-time linearization). The
//! search needs no limit, because a key has few clients, and they leave it after a few unknown outcomes.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use crate::copy::{Calls, SingleCopy};
use crate::history::{Answer, Call, KeyHistory};
use crate::{Circumstances, Violation};

/// A copy, and the calls that have led to it.
type State = (SingleCopy, Calls);

pub(crate) fn judge(history: &KeyHistory, circumstances: &Circumstances) -> Result<(), Violation> {
    let calls = &history.calls;
    let is_answered = |index: &usize| !matches!(calls[*index].answer, Answer::NotApplied | Answer::Unknown);
    let mut answered: Vec<usize> = (0..calls.len()).filter(is_answered).collect();
    answered.sort_by_key(|&index| calls[index].ended);
    let mut states = vec![State::default()];
    for call in answered {
        let has_begun = |index: &usize| calls[*index].began <= calls[call].ended;
        let begun = (0..calls.len()).take_while(has_begun).filter(|it| is_answered(it) || calls[*it].is_given_up());
        let next = states_after(history, &states, call, &Vec::from_iter(begun), circumstances.clock_error);
        if next.is_empty() {
            let copies: BTreeSet<_> = states.iter().map(|(copy, _)| copy.to_string()).collect();
            let what = format!("got {}, but the key has {}", calls[call].answer, Vec::from_iter(copies).join(" or "));
            return Err(Violation { promise: "the key behaves like a single copy", call, what });
        }
        states = next;
    }
    Ok(())
}

/// The states in which `call` has happened, after any others of the calls that have `begun`.
fn states_after(history: &KeyHistory, states: &[State], call: usize, begun: &[usize], error: Duration) -> Vec<State> {
    let (mut open, mut visited, mut found) = (states.to_vec(), HashSet::new(), Vec::new());
    while let Some((copy, done)) = open.pop() {
        if !visited.insert((copy.clone(), done)) {
            continue;
        }
        if done >> call & 1 == 1 {
            found.push((copy, done));
            continue;
        }
        let waiting = || begun.iter().copied().filter(|&next| done >> next & 1 == 0);
        let holds_up = |one: &Call, other: &Call| one.is_line_before(other) && !one.is_given_up();
        for next in waiting().filter(|&next| !waiting().any(|it| holds_up(&history.calls[it], &history.calls[next]))) {
            let copies = copy.after(history, next, history.calls[call].ended, error);
            open.extend(copies.into_iter().map(|copy| (copy, done | 1 << next)));
        }
    }
    found
}
