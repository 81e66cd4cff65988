//! The problems of transactions.

use rondo_api::transaction::{LINES_MAX, READ_BYTES_MAX, VALUE_BYTES_MAX};
use rondo_coordinator::transaction::{Cause, TransactionAnswer, TransactionFailure};
use rondo_coordinator::{Failure, Outcome};

use super::line::{CheckedLine, LineKind, in_line};
use crate::admission::budget;
use crate::problem::{Kind, Problem};
use crate::request::params::RequestKind;
use crate::routes::kv::{objects, registers};
use crate::state::HttpState;

/// The response for a transaction that has failed. It names a line if one is the cause.
pub(super) fn problem(state: &HttpState, lines: &[CheckedLine], failed: TransactionFailure) -> Problem {
    let TransactionFailure { line: index, cause, outcome } = failed;
    let line = lines.get(index.unwrap_or_default());
    let bad = |detail: &str| Problem::new(Kind::BadRequest, detail);
    let too_large = |what: String| Problem::new(Kind::ValueTooLarge, format!("the transaction has more than {what}"));
    let problem = match (cause, line) {
        (Cause::NoLines, _) | (_, None) => bad("a transaction needs at least one line"),
        (Cause::Key(failure), Some(line)) => of_key(state, line, failure, outcome),
        (Cause::Eventual, Some(line)) => eventual(line.asked.key.bucket()),
        (Cause::TooManyLines, _) => too_large(format!("{LINES_MAX} lines")),
        (Cause::TooLarge, _) => too_large(format!("{VALUE_BYTES_MAX} bytes of values and patches")),
        (Cause::ReadsTooLarge, _) => too_large(format!("{READ_BYTES_MAX} bytes of values to read; read fewer keys")),
        (Cause::DuplicateKey, _) => bad("another line has the same key; each key may appear once"),
        (Cause::MixedReads, _) => {
            bad("a transaction cannot mix get with other operations; read first, then write with if_match")
        }
        (Cause::TooEarly, _) => too_early(),
        (Cause::OverBudget, _) => budget::exhausted(),
        (Cause::Contended, _) => Problem::new(Kind::TimedOut, "other transactions held its keys for too long"),
    };
    let problem = problem.outcome(outcome);
    match index.zip(line) {
        Some((index, line)) => in_line(problem, index, Some(line.name())),
        None => problem,
    }
}

fn of_key(state: &HttpState, line: &CheckedLine, failure: Failure, outcome: Outcome) -> Problem {
    let can_be_open =
        matches!(failure, Failure::Unavailable { .. } | Failure::TimedOut { .. } | Failure::OutcomeForgotten);
    if outcome == Outcome::Unknown && !can_be_open {
        // The problem of a single request would say that nothing was written.
        return Problem::new(Kind::Unavailable, "the replicas have not confirmed the commit, but may have stored it");
    }
    let kind = if line.kind == LineKind::Get { RequestKind::Read } else { RequestKind::Write };
    let problem = objects::failed(state, registers::refusal(failure), &line.asked, kind);
    if line.kind == LineKind::ExpiredPut && problem.kind() == Kind::ConditionFailed {
        return problem.with_detail("the time in expires has passed").naming("expires", "");
    }
    problem
}

pub(super) fn eventual(bucket: &str) -> Problem {
    let detail = format!("{bucket} is an eventual bucket; a transaction needs buckets with mode=linearizable");
    Problem::new(Kind::BadRequest, detail)
}

pub(super) fn too_early() -> Problem {
    let detail = "transactions need cluster version 9, so they work once the upgrade of the cluster is finished";
    Problem::new(Kind::BadRequest, detail)
}

pub(super) fn held() -> Problem {
    let detail =
        "transactions are paused until a running backup has copied the cluster; the transaction was not started";
    Problem::new(Kind::TransactionsHeld, detail).outcome(Outcome::NotApplied)
}

/// What the backlog learns from an answer: whether the replicas have carried out or judged the request.
pub(super) fn for_backlog(answer: &Result<TransactionAnswer, TransactionFailure>) -> Result<(), Failure> {
    match answer {
        Ok(_) => Ok(()),
        Err(TransactionFailure { cause: Cause::Key(failure), .. }) => Err(failure.clone()),
        Err(_) => Err(Failure::Busy),
    }
}
