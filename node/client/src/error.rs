//! The error of a call: why it failed, whether a retry can help, and whether a write may have been applied anyway.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::{Answer, Endpoint, Problem};

/// The result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// What kind of failure an [`Error`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument or a setting is invalid. Nothing was sent.
    Invalid,

    /// No node responded.
    Unreachable,

    /// No node carried out the request in time. A later call may succeed.
    Unavailable,

    /// A node or a proxy rejected the request, and would do so again.
    Refused,

    /// The key does not meet the write's condition.
    ConditionFailed,

    /// The key has several values where one was expected, or it changes faster than it can be updated.
    Conflict,

    /// Another client holds the lock.
    Locked,

    /// The lock could not be renewed, so another client may have held it meanwhile.
    LockLost,

    /// The response did not come from Rondo. It may be the login page of a proxy.
    NotRondo,

    /// A value cannot be converted to or from the given type, or the function of an update failed. The error's
    /// [`source`](std::error::Error::source) has the cause.
    Value,
}

/// The failure of a call.
#[derive(Clone)]
pub struct Error(pub(crate) Box<Details>);

#[derive(Clone)]
pub(crate) struct Details {
    pub(crate) kind: ErrorKind,
    message: String,
    pub(crate) endpoint: Option<Endpoint>,

    /// The node's description of the error, from the body of its response.
    problem: Option<Problem>,

    /// The response that contained the problem.
    pub(crate) answer: Option<Answer>,

    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
    pub(crate) maybe_applied: bool,
    pub(crate) delivery: Delivery,

    /// The response's `Retry-After`, or zero if it had none.
    pub(crate) retry_after: Duration,
}

/// How far a failed attempt got. A later variant is farther.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Delivery {
    /// The node's certificate is not trusted. Waiting does not change that.
    Distrusted,

    /// The request did not reach a node.
    NotConnected,

    /// The node sent nothing until the attempt timed out or was abandoned.
    Silent,

    /// The request was sent, and the node responded or the connection broke.
    Sent,
}

impl Delivery {
    /// Whether a node may have received the request.
    pub(crate) fn may_have_arrived(self) -> bool {
        self >= Self::Silent
    }
}

impl Error {
    /// Returns the kind of the failure.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the node's description of the error. For the error page of a proxy, it has only a status and a title.
    pub fn problem(&self) -> Option<&Problem> {
        self.0.problem.as_ref()
    }

    /// Returns true if a write may have been applied despite the error, because an attempt got no definite response.
    pub fn maybe_applied(&self) -> bool {
        self.0.maybe_applied
    }

    /// Returns true if the failure is temporary, so that the same call may succeed later.
    pub fn may_pass(&self) -> bool {
        // The replicas can no longer tell whether this write's first attempt was applied, and would reject each further
        // retry too.
        if self.problem_name() == Some("outcome-forgotten") {
            return false;
        }

        matches!(self.kind(), ErrorKind::Unreachable | ErrorKind::Unavailable)
    }

    /// Returns the cause alone, without the node's address and the outcome.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    pub(crate) fn new(kind: ErrorKind, message: impl ToString) -> Self {
        Self(Box::new(Details {
            kind,
            message: message.to_string(),
            endpoint: None,
            problem: None,
            answer: None,
            source: None,
            maybe_applied: false,
            delivery: Delivery::Sent,
            retry_after: Duration::ZERO,
        }))
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn not_rondo(why: impl fmt::Display) -> Self {
        Self::new(ErrorKind::NotRondo, format!("the node's response has an unexpected format: {why}"))
    }

    /// Creates the error of an attempt that got no complete response.
    pub(crate) fn no_response(delivery: Delivery, message: impl ToString) -> Self {
        let mut error = Self::new(ErrorKind::Unreachable, message);
        error.0.delivery = delivery;
        error
    }

    /// Wraps the error of a conversion, or of the caller's function. An error of this crate is passed on as it is.
    pub(crate) fn of_value(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        let source = match source.into().downcast::<Self>() {
            Ok(own) => return *own,
            Err(source) => source,
        };

        let mut error = Self::new(ErrorKind::Value, &source);
        error.0.source = Some(source.into());
        error
    }

    /// Sets `maybe_applied` if the request is a write and this error leaves its outcome unknown.
    pub(crate) fn infer_outcome(mut self, is_write: bool) -> Self {
        self.0.maybe_applied |= is_write && self.leaves_outcome_unknown();
        self
    }

    fn leaves_outcome_unknown(&self) -> bool {
        // Without word from a node, any request that may have arrived may have been applied.
        let Some(problem) = self.problem() else {
            return self.kind() != ErrorKind::Invalid && self.0.delivery.may_have_arrived();
        };

        if let Some(outcome) = &problem.outcome {
            return outcome == "unknown";
        }

        // A node that is not ready has not begun the request.
        if problem.name() == Some("not-ready") {
            return false;
        }

        problem.status >= 500
    }

    pub(crate) fn with_endpoint(mut self, endpoint: &Endpoint) -> Self {
        self.0.endpoint = Some(endpoint.clone());
        self
    }

    pub(crate) fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.0.kind = kind;
        self
    }

    /// Sets `maybe_applied` if the argument is true, usually because of an earlier attempt. Never clears it.
    pub(crate) fn or_maybe_applied(mut self, maybe_applied: bool) -> Self {
        if maybe_applied {
            self.0.maybe_applied = true;

            // The node's message describes only the last attempt. A script that reads `not-applied` would send the
            // write again, and might apply it twice.
            self.0.message = self.0.message.replace("outcome: not-applied", "outcome: unknown");
        }

        self
    }

    /// Adjusts an error that was reported inside a successful response. A 401 there means that the access token was
    /// revoked during the request. The client may have a new token by now, so the error becomes one that is retried.
    pub(crate) fn within_response(self) -> Self {
        if self.has_status(401) { self.with_kind(ErrorKind::Unavailable) } else { self }
    }

    /// Whether the response was 429 Too Many Requests.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_status(429)
    }

    pub(crate) fn has_status(&self, status: u16) -> bool {
        self.problem().is_some_and(|problem| problem.status == status)
    }

    /// Whether the node names this parameter or header as its reason to reject the request.
    pub(crate) fn rejects_parameter(&self, name: &str) -> bool {
        self.problem().is_some_and(|problem| problem.parameter.as_deref() == Some(name))
    }

    /// The name of the node's problem, such as `not-ready`. The error page of a proxy has none.
    pub(crate) fn problem_name(&self) -> Option<&str> {
        self.problem()?.name()
    }
}

/// Whether a later attempt may succeed after this status.
pub(crate) fn is_unavailable(status: u16) -> bool {
    matches!(status, 408 | 429 | 502..=504 | 507)
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        let kind = match (problem.status, problem.name()) {
            (status, _) if is_unavailable(status) => ErrorKind::Unavailable,
            (412, _) | (_, Some("out-of-bounds" | "patch-failed")) => ErrorKind::ConditionFailed,
            (_, Some("siblings")) => ErrorKind::Conflict,
            _ => ErrorKind::Refused,
        };

        let mut error = Self::new(kind, &problem);
        error.0.problem = Some(problem);
        error
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(endpoint) = &self.0.endpoint {
            write!(f, "{endpoint}: ")?;
        }

        let outcome = if self.maybe_applied() { "; the node may have applied the request" } else { "" };
        write!(f, "{}{outcome}", self.0.message)
    }
}

impl fmt::Debug for Error {
    /// Writes only the kind and the message, because a `main` that returns the error prints this form.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.kind())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.0.source.as_deref()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_after_an_attempt_in_doubt_does_not_say_not_applied() {
        let rejection = Error::from(Problem { status: 409, outcome: Some("not-applied".into()), ..Problem::default() });
        assert!(rejection.clone().or_maybe_applied(false).to_string().contains("outcome: not-applied"));

        let text = rejection.or_maybe_applied(true).to_string();
        assert!(text.contains("outcome: unknown") && !text.contains("not-applied"), "{text}");
    }
}
