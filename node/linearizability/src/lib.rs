//! Checks whether what clients saw of a key is possible with a single copy of it, on which one operation happens after
//! the other: linearizability (Herlihy and Wing, 1990).
//!
//! The input is a history: the [`Operation`]s of all clients on one key, each with the times at which it began and
//! ended. A history is linearizable if there is an order of the operations in which every answer is right, and in which
//! no operation comes after one that began only after its end. Linearizability is local: if it holds for every key, it
//! holds for all of them together.
//!
//! The answers are those of a value that can be read, written, deleted, compared and set, and counted up.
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
//! How the search works, and why it may leave out most orders, is in `search.rs` (M1 to M6).
//!
//! [`transactions`] checks histories in which a request has several keys.

mod configuration;
mod contradiction;
mod lives;
mod moves;
mod operation;
mod outlook;
mod part;
mod reason;
mod search;
mod slots;
mod step;
pub mod transactions;
mod violation;

/// The generator of the tests in `tests`. It names this crate as they do.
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
use step::Step;

/// A limit for [`check`] that takes some seconds at most.
pub const STEPS_MAX: u64 = 2_000_000;

/// Steps of the search before it first looks for a contradiction, in addition to [`PER_OPERATION`]. A search that is
/// never stuck needs fewer.
const PORTION: u64 = 20_000;
/// Steps of the search for each operation before it first looks for a contradiction.
const PER_OPERATION: u64 = 4;

/// The result of [`check`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order of the operations that explains every answer.
    Linearizable,
    /// There is no such order.
    Violation(Violation),
    /// The search did not end within its limit.
    Undecided,
}

/// Checks the history of one key, which has no value at the beginning. The operations may be in any order.
///
/// `steps_max` limits the search. To look for a contradiction, and for the few operations that show it, it can take
/// twice as many steps.
#[must_use]
pub fn check(history: &[Operation], steps_max: u64) -> Verdict {
    let whole = Part::whole(step::steps(history));
    let violation = |steps: &[Step]| Verdict::Violation(Violation::new(steps, history));
    let (mut search, mut left) = (Search::new(&whole), steps_max);
    let mut portion = PORTION + PER_OPERATION * history.len() as u64;
    while left > 0 {
        portion = portion.min(left);
        left -= portion;
        let outcome = search.run(&mut portion.clone());
        if outcome == Outcome::Possible {
            return Verdict::Linearizable;
        }
        // To try every order takes long. A contradiction around the place where the search is stuck is found soon.
        let is_violated = outcome == Outcome::Impossible;
        let budget = if is_violated { steps_max } else { portion };
        if let Some(culprits) = contradiction::find(&whole, search.reached(), budget) {
            return violation(&culprits);
        }
        if is_violated {
            return violation(&whole.steps);
        }
        portion *= 4;
    }
    Verdict::Undecided
}
