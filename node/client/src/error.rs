//! Why a call has failed.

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
    /// An argument or a setting cannot be used. Nothing was sent.
    Invalid,
    /// No node has answered.
    Unreachable,
    /// No node has carried out the request in time. A later call may succeed.
    Unavailable,
    /// A node or a proxy has refused the request, and would do so again.
    Refused,
    /// The key is not in the state that the write has asked for.
    ConditionFailed,
    /// The key has several values where one was asked for, or changes faster than it can be updated.
    Conflict,
    /// Another client has the lock.
    Locked,
    /// The lock could not be renewed, so another client may have had it meanwhile.
    LockLost,
    /// The response is not one of Rondo. It may be the login page of a proxy.
    NotRondo,
    /// A value is not what was asked for, or the function of an update has failed. The source has the cause.
    Value,
}

/// A call has failed.
#[derive(Clone)]
pub struct Error(pub(crate) Box<Details>);

#[derive(Clone)]
pub(crate) struct Details {
    pub(crate) kind: ErrorKind,
    message: String,
    pub(crate) endpoint: Option<Endpoint>,
    problem: Option<Problem>,
    /// The response that has described the problem.
    pub(crate) answer: Option<Answer>,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
    pub(crate) maybe_applied: bool,
    pub(crate) reach: Reach,
    pub(crate) retry_after: Duration,
}

/// How far a request has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// The node's certificate is not trusted. Waiting does not change that.
    Distrusted,
    NotConnected,
    /// The node has had all of its time.
    Silent,
    Sent,
}

impl Error {
    /// The kind of the failure.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The description that a node gave. For the error page of a proxy, it has only status and title.
    pub fn problem(&self) -> Option<&Problem> {
        self.0.problem.as_ref()
    }

    /// True if a write may have happened nevertheless, because an attempt got no clear answer.
    pub fn maybe_applied(&self) -> bool {
        self.0.maybe_applied
    }

    /// True if the same call may succeed later.
    pub fn may_pass(&self) -> bool {
        matches!(self.kind(), ErrorKind::Unreachable | ErrorKind::Unavailable)
            && self.name() != Some("outcome-forgotten")
    }

    /// The cause alone, without the node's address and the outcome.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    pub(crate) fn new(kind: ErrorKind, message: impl ToString) -> Self {
        let (endpoint, problem, answer, source, maybe_applied, retry_after) = Default::default();
        let (message, reach) = (message.to_string(), Reach::Sent);
        Self(Box::new(Details { kind, message, endpoint, problem, answer, source, maybe_applied, reach, retry_after }))
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn not_rondo(why: impl fmt::Display) -> Self {
        Self::new(ErrorKind::NotRondo, format!("the node's response has an unexpected format: {why}"))
    }

    pub(crate) fn unanswered(reach: Reach, message: impl ToString) -> Self {
        let mut error = Self::new(ErrorKind::Unreachable, message);
        error.0.reach = reach;
        error
    }

    pub(crate) fn of_value(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        let source = match source.into().downcast::<Self>() {
            Ok(own) => return *own,
            Err(source) => source,
        };
        let mut error = Self::new(ErrorKind::Value, &source);
        error.0.source = Some(source.into());
        error
    }

    /// Notes whether a request that fails like this may have changed something.
    pub(crate) fn of_request(mut self, is_write: bool) -> Self {
        let is_unknown = match self.problem() {
            Some(problem) if problem.outcome.is_none() && problem.name() == Some("not-ready") => false,
            Some(problem) => problem.outcome.as_ref().map_or(problem.status >= 500, |outcome| outcome == "unknown"),
            None => self.kind() != ErrorKind::Invalid && self.0.reach >= Reach::Silent,
        };
        self.0.maybe_applied |= is_write && is_unknown;
        self
    }

    pub(crate) fn at(mut self, endpoint: &Endpoint) -> Self {
        self.0.endpoint = Some(endpoint.clone());
        self
    }

    pub(crate) fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.0.kind = kind;
        self
    }

    /// Notes that an earlier attempt may have been carried out.
    pub(crate) fn after(mut self, maybe_applied: bool) -> Self {
        self.0.maybe_applied |= maybe_applied;

        // The node has spoken only of one attempt. A script that reads `not-applied` would repeat the write.
        if maybe_applied {
            self.0.message = self.0.message.replace("outcome: not-applied", "outcome: unknown");
        }
        self
    }

    /// For an error inside a successful response. A 401 there means that the token was revoked during the request. It may have
    /// been replaced, so the answer to a new request decides.
    pub(crate) fn within_response(self) -> Self {
        let is_revoked = self.problem().is_some_and(|problem| problem.status == 401);
        if is_revoked { self.with_kind(ErrorKind::Unavailable) } else { self }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.problem().is_some_and(|problem| problem.status == 429)
    }

    /// The name of the node's problem, such as `not-ready`.
    pub(crate) fn name(&self) -> Option<&str> {
        self.problem()?.name()
    }
}

/// Whether a later attempt may succeed after this status.
pub(crate) fn is_unavailable(status: u16) -> bool {
    matches!(status, 408 | 429 | 502..=504 | 507)
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        let kind = match problem.status {
            status if is_unavailable(status) => ErrorKind::Unavailable,
            412 => ErrorKind::ConditionFailed,
            _ if matches!(problem.name(), Some("out-of-bounds" | "patch-failed")) => ErrorKind::ConditionFailed,
            _ if problem.name() == Some("siblings") => ErrorKind::Conflict,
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
    /// Is short, because a `main` that returns the error prints this.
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
        assert!(rejection.clone().after(false).to_string().contains("outcome: not-applied"));

        let text = rejection.after(true).to_string();
        assert!(text.contains("outcome: unknown") && !text.contains("not-applied"), "{text}");
    }
}
