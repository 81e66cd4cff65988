//! Turns the failure of a transaction into its error response.
//!
//! A transaction fails as a whole, so its client gets one problem instead of a result for each line. The problem states
//! the *outcome*: whether the transaction was certainly not applied, or may have been.

use rondo_api::transaction::{LINES_MAX, READ_BYTES_MAX, VALUE_BYTES_MAX};
use rondo_coordinator::transaction::{Cause, TransactionAnswer, TransactionFailure};
use rondo_coordinator::{Failure, Outcome};

use super::line::{CheckedLine, LineKind, in_line};
use crate::admission::budget;
use crate::problem::{Kind, Problem};
use crate::request::params::RequestKind;
use crate::routes::kv::{objects, registers};
use crate::state::HttpState;

/// The response for a transaction that has failed. If one line is the cause, the response names it.
pub(super) fn problem(state: &HttpState, lines: &[CheckedLine], failed: TransactionFailure) -> Problem {
    let TransactionFailure { line: index, cause, outcome } = failed;

    // If the failure names no line, the first one provides the details for the message.
    let Some(line) = lines.get(index.unwrap_or_default()) else {
        return no_lines().outcome(outcome);
    };

    let problem = match cause {
        Cause::NoLines => no_lines(),
        Cause::Key(failure) => of_key(state, line, failure, outcome),
        Cause::Eventual => eventual(line.request.key.bucket()),
        Cause::TooManyLines => too_large(&format!("{LINES_MAX} lines")),
        Cause::TooLarge => too_large(&format!("{VALUE_BYTES_MAX} bytes of values and patches")),
        Cause::ReadsTooLarge => too_large(&format!("{READ_BYTES_MAX} bytes of values to read; read fewer keys")),
        Cause::DuplicateKey => bad_request("another line has the same key; each key may appear once"),
        Cause::MixedReads => {
            bad_request("a transaction cannot mix get with other operations; read first, then write with if_match")
        }
        Cause::TooEarly => too_early(),
        Cause::OverBudget => budget::exhausted(),
        Cause::Contended => Problem::new(Kind::TimedOut, "other transactions held its keys for too long"),
    };

    let problem = problem.outcome(outcome);
    match index {
        Some(index) => in_line(problem, index, Some(line.name())),
        None => problem,
    }
}

/// The problem for a failure on one key. It is usually the one that a single request on that key would get.
fn of_key(state: &HttpState, line: &CheckedLine, failure: Failure, outcome: Outcome) -> Problem {
    // Only these three failures have a message that leaves the outcome open. The others say that nothing was written,
    // so they are replaced if the transaction may have committed.
    let allows_unknown_outcome =
        matches!(failure, Failure::Unavailable { .. } | Failure::TimedOut { .. } | Failure::OutcomeForgotten);
    if outcome == Outcome::Unknown && !allows_unknown_outcome {
        return Problem::new(Kind::Unavailable, "the replicas have not confirmed the commit, but may have stored it");
    }

    let kind = if line.kind == LineKind::Get { RequestKind::Read } else { RequestKind::Write };
    // If a condition has failed on a key without a value, `complete_failure_context` records that absence in the client's context.
    let problem = objects::failed(state, registers::complete_failure_context(failure), &line.request, kind);

    // An expired put is sent with a condition that never holds. The client has not set that, so name the real cause.
    if line.kind == LineKind::ExpiredPut && problem.kind() == Kind::ConditionFailed {
        return problem.with_detail("the time in expires has passed").naming("expires", "");
    }
    problem
}

fn bad_request(detail: &str) -> Problem {
    Problem::new(Kind::BadRequest, detail)
}

fn no_lines() -> Problem {
    bad_request("a transaction needs at least one line")
}

fn too_large(what: &str) -> Problem {
    Problem::new(Kind::ValueTooLarge, format!("the transaction has more than {what}"))
}

pub(super) fn eventual(bucket: &str) -> Problem {
    let detail = format!("{bucket} is an eventual bucket; a transaction needs buckets with mode=linearizable");
    Problem::new(Kind::BadRequest, detail)
}

pub(super) fn too_early() -> Problem {
    bad_request("transactions need cluster version 9, so they work once the upgrade of the cluster is finished")
}

pub(super) fn paused_by_backup() -> Problem {
    let detail =
        "transactions are paused until a running backup has copied the cluster; the transaction was not started";
    Problem::new(Kind::TransactionsHeld, detail).outcome(Outcome::NotApplied)
}

/// Converts a transaction's result to that of a single request, for the node's backlog of admitted work. The backlog
/// measures the node's speed from this, and only needs to know whether the replicas have run or evaluated the request.
pub(super) fn for_backlog(result: &Result<TransactionAnswer, TransactionFailure>) -> Result<(), Failure> {
    match result {
        Ok(_) => Ok(()),
        Err(TransactionFailure { cause: Cause::Key(failure), .. }) => Err(failure.clone()),
        Err(_) => Err(Failure::Busy),
    }
}
