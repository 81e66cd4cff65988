//! Checks whether the responses that clients got for a key could have come from a single copy of it, on which one
//! operation happens after the other: linearizability (Herlihy and Wing, 1990). `rondo check` and the tests use it.
//!
//! The input is a *history*: the [`Operation`]s of all clients on one key, each with the times at which it began and
//! ended. A history is linearizable if its operations have an order in which every response is right, and in which an
//! operation that ended before another one began comes first. Linearizability is local: if it holds for every key, it
//! holds for all of them together.
//!
//! The key is a register that can be read, written, deleted, compared and set, and added to.
//!
//! ```
//! use rondo_linearizability::{Action, Operation, Reason, STEPS_MAX, Verdict, check};
//!
//! let operation = |action, begin, end| Operation { client: "ann".into(), action, begin, end: Some(end) };
//! let history = [
//!     operation(Action::Write(Some("red".into())), 10, 20),
//!     operation(Action::Read(None), 30, 40),
//! ];
//! let Verdict::Violation(violation) = check(&history, STEPS_MAX) else { panic!("the write is lost") };
//! assert_eq!(violation.reason, Some(Reason::LostWrite));
//! ```
//!
//! # Where to start reading
//!
//! [`check`] runs these stages:
//!
//! 1. `step.rs` turns each operation into a *step*: a condition on the key's state, and an effect on it.
//! 2. `search.rs` searches for an order of the steps. It states the rules M1 to M6, by which it may skip most orders.
//!    `moves.rs` applies them, with facts that `lookahead.rs` and `visibility.rs` compute in advance.
//! 3. If there is no order, `contradiction.rs` narrows the history down to a few steps that contradict each other.
//! 4. `violation.rs` and `reason.rs` describe those steps to the user.
//!
//! [`transactions`] is a separate checker, for histories in which a request has several keys.

mod configuration;
mod contradiction;
mod lookahead;
mod moves;
mod operation;
mod part;
mod reason;
mod search;
mod slots;
mod step;
pub mod transactions;
mod violation;
mod visibility;

/// The history generator of the integration tests. It imports this crate by name, which the alias below allows.
#[cfg(test)]
#[path = "../tests/linearizability/support/mod.rs"]
mod support;
#[cfg(test)]
extern crate self as rondo_linearizability;

pub use operation::{Action, CasAnswer, Condition, Operation, Time};
pub use reason::Reason;
pub use violation::{Culprit, Violation};

use part::Part;
use search::{Outcome, Search};

/// A limit on the work of [`check`], with which it takes a few seconds at most.
pub const STEPS_MAX: u64 = 2_000_000;

/// The fixed part of the first round's budget. With [`FIRST_BUDGET_PER_OPERATION`], it is enough for a search that
/// never gets stuck.
const FIRST_BUDGET_BASE: u64 = 20_000;

/// What each operation of the history adds to the first round's budget.
const FIRST_BUDGET_PER_OPERATION: u64 = 4;

/// The factor by which the budget grows from one round of the search to the next.
const BUDGET_GROWTH: u64 = 4;

/// The result of [`check`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order of the operations that explains every response.
    Linearizable,

    /// There is no such order.
    Violation(Violation),

    /// The search did not end within its limit.
    Undecided,
}

/// Checks the history of one key, which has no value at the beginning. The operations may be in any order.
///
/// `steps_max` is the budget of the search. It counts units of work of about a microsecond each, and not the steps of
/// the history. Looking for the few operations that contradict each other can take up to twice that in addition.
#[must_use]
pub fn check(history: &[Operation], steps_max: u64) -> Verdict {
    // A search works on a `Part`: a history, or an excerpt of one. This is the whole history.
    let whole = Part::whole(step::steps(history));
    let mut search = Search::new(&whole);

    // Ruling out every order of a long history takes long. But the cause is usually near the latest moment up to which
    // the search has found an order, and a short excerpt around that moment is quickly shown to have none. So the
    // search runs in rounds, each of which continues the one before. After each, `contradiction::find` tries such
    // excerpts, and returns the steps that contradict each other, if it finds any.
    let mut budget_left = steps_max;
    let mut round_budget = FIRST_BUDGET_BASE + FIRST_BUDGET_PER_OPERATION * history.len() as u64;
    while budget_left > 0 {
        round_budget = round_budget.min(budget_left);
        budget_left -= round_budget;

        let mut search_budget = round_budget;
        match search.run(&mut search_budget) {
            Outcome::Possible => return Verdict::Linearizable,
            Outcome::Impossible => {
                // If the violation cannot be narrowed down, the whole history is reported.
                let culprits = contradiction::find(&whole, search.furthest_moment(), steps_max);
                let culprits = culprits.as_deref().unwrap_or(&whole.steps);
                return Verdict::Violation(Violation::new(culprits, history));
            }
            Outcome::Undecided => {
                if let Some(culprits) = contradiction::find(&whole, search.furthest_moment(), round_budget) {
                    return Verdict::Violation(Violation::new(&culprits, history));
                }
            }
        }

        round_budget *= BUDGET_GROWTH;
    }

    Verdict::Undecided
}
