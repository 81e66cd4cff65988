//! Tracks one line of a batch, that is, one operation, through the attempts of its request.
//!
//! A retry sends only the lines that are still *open*: those without a result, or with a temporary failure.
//!
//! A line's error must cover all its attempts. Say the first attempt of a put times out, and the second is refused with
//! a 429. The second has written nothing, but the first may have, so the error for the caller has `maybe_applied` set.

use bytes::Bytes;
use http::StatusCode;
use serde_json::json;

use crate::calls::line::Line;
use crate::calls::operation::Verb;
use crate::http::response::complete_problem;
use crate::{Entry, Error, ErrorKind, Problem, Result};

/// A line of a batch, and its result so far.
pub(super) struct Slot {
    pub(super) line: Line,
    pub(super) result: Result<Entry>,

    /// The line of the node's response from which `result` was read.
    pub(super) response_line: Option<Bytes>,

    /// Whether the next attempt sends the line.
    pub(super) is_open: bool,

    /// Whether the line was sent more than once.
    pub(super) was_resent: bool,
}

impl Slot {
    pub(super) fn new(line: Line) -> Self {
        // This remains the result if the batch ends before the line's request is sent.
        let unsent =
            Error::new(ErrorKind::Unavailable, "the operation was not sent, because earlier operations failed");

        Self { line, result: Err(unsent), response_line: None, is_open: true, was_resent: false }
    }

    fn maybe_applied(&self) -> bool {
        self.result.as_ref().is_err_and(Error::maybe_applied)
    }

    /// Records that no earlier attempt of the line was applied. This is called when a node's response guarantees that.
    pub(super) fn clear_maybe_applied(&mut self) {
        if let Err(error) = &mut self.result {
            error.0.maybe_applied = false;
        }
    }

    /// Records the result of an attempt. The line stays open only after a temporary failure (`may_pass`).
    pub(super) fn record(&mut self, result: Result<Entry>, response_line: Option<Bytes>) {
        self.result = result.map_err(|error| self.with_outcome(error));
        self.response_line = response_line;
        self.is_open = self.result.as_ref().is_err_and(Error::may_pass);
    }

    /// Makes an error say whether this or an earlier attempt may have applied the line.
    fn with_outcome(&self, error: Error) -> Error {
        // `infer_outcome(true)` sets `maybe_applied` if this error leaves the outcome of a write unknown.
        let mut error = error.infer_outcome(true).or_maybe_applied(self.maybe_applied());

        // A read applies nothing. But the error may be that of a whole request, in which other lines write.
        if self.line.verb == Verb::Get {
            error.0.maybe_applied = false;
        }
        error
    }

    /// Gives up an addition whose retry could count twice (K2). `has_receipts` says whether the cluster is sure to keep
    /// receipts, the records of recent writes by which it recognises a retry. Clusters of early releases do not.
    pub(super) fn close_if_unsafe_to_retry(&mut self, has_receipts: bool) {
        if self.line.verb == Verb::Add && !has_receipts && self.maybe_applied() {
            self.is_open = false;
        }
    }

    /// Returns the result as a line of JSON, in the format of a batch's response. Where possible, it is the node's own.
    pub(super) fn into_text(self) -> Bytes {
        match self.result {
            // The node's line would hide that an earlier attempt may have been applied.
            Err(error) if error.maybe_applied() => error_line(unavailable(&error), "unknown"),

            // The node has sent no line for this operation.
            Err(error) if self.response_line.is_none() => {
                let problem = error.problem().cloned().unwrap_or_else(|| unavailable(&error));
                error_line(problem, "not-applied")
            }

            _ => self.response_line.unwrap_or_default(),
        }
    }
}

/// Describes an error as a 503.
fn unavailable(error: &Error) -> Problem {
    let problem = Problem { detail: error.to_string(), ..Problem::default() };
    complete_problem(StatusCode::SERVICE_UNAVAILABLE, problem)
}

fn error_line(mut problem: Problem, outcome: &'static str) -> Bytes {
    problem.outcome = Some(outcome.into());
    json!({"status": problem.status, "error": problem}).to_string().into()
}
