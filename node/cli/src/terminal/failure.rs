//! Errors of a command, and their exit codes.

use std::process::ExitCode;

use rondo_client::{Error, ErrorKind};

use crate::terminal::output::say;

/// The exit codes, for `--help`. docs/reference/cli.md explains them.
pub(crate) const EXIT_CODES: &str = "Exit codes: 0 ok, 1 failed, 2 usage, 3 unreachable, 4 degraded, 5 not found, \
                                     6 conflict, 7 unavailable: try again.";

/// The reason why a command failed, with the message for the user.
#[derive(Debug)]
pub(crate) enum Failure {
    /// 1: the command failed, or did only a part of its work.
    Failed(String),

    /// 2: the arguments are invalid.
    Usage(String),

    /// 3: no node answered.
    Unreachable(String),

    /// 4: the cluster answered, but is not healthy or not ready. The result has been printed.
    Degraded,

    /// 5: the key has no value, or the cluster has no such member.
    NotFound(String),

    /// 6: the request conflicts with the current state, such as a key's siblings, a condition, or the membership.
    Conflict(String),

    /// 7: the cluster cannot carry out the request now. A later attempt may succeed.
    Unavailable(String),

    /// The exit code that a shell would report for a program that the command has run, or could not start.
    OfProgram(u8, String),

    /// 0: the reader of stdout has closed it.
    ClosedPipe,
}

impl Failure {
    /// Returns the error for a response with this HTTP status.
    pub(crate) fn of_status(status: u16, message: String) -> Self {
        match status {
            404 => Self::NotFound(message),
            409 | 412 => Self::Conflict(message),
            429 | 502 | 503 | 504 | 507 => Self::Unavailable(message),
            _ => Self::Failed(message),
        }
    }

    /// Converts the error of a write.
    pub(crate) fn of_write(error: Error) -> Self {
        let maybe_applied = error.maybe_applied();

        match Self::from(error) {
            // A conflict tells a script that nothing has changed. That is not certain if an earlier attempt got no
            // response.
            Self::Conflict(message) if maybe_applied => Self::Unavailable(message),
            failure => failure,
        }
    }

    /// Prints the message and returns the exit code.
    pub(crate) fn report(self) -> ExitCode {
        for line in self.message().lines() {
            say(&format!("rondo: {line}"));
        }

        self.exit_code().into()
    }

    fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable(_) => 3,
            Self::Degraded => 4,
            Self::NotFound(_) => 5,
            Self::Conflict(_) => 6,
            Self::Unavailable(_) => 7,
            Self::OfProgram(code, _) => *code,
            Self::ClosedPipe => 0,
        }
    }

    /// Returns the message. Empty if there is nothing to add to the exit code.
    pub(crate) fn message(&self) -> &str {
        match self {
            Self::Failed(message)
            | Self::Usage(message)
            | Self::Unreachable(message)
            | Self::NotFound(message)
            | Self::Conflict(message)
            | Self::OfProgram(_, message)
            | Self::Unavailable(message) => message,
            Self::Degraded | Self::ClosedPipe => "",
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        // The full message adds the node's address and the outcome to the cause.
        let full_message = error.to_string();
        let message = error.message();

        // The status of the error response, if there was one.
        let status = error.problem().map(|problem| problem.status);
        let problem_name = error.problem().and_then(|problem| problem.name());

        match (error.kind(), status) {
            (ErrorKind::Invalid, _) => Self::Usage(full_message),
            (ErrorKind::Unreachable, _) => Self::Unreachable(full_message),

            // The node has not received the whole request in time.
            (_, Some(408)) => Self::Failed(full_message),
            (ErrorKind::Unavailable | ErrorKind::LockLost, _) => Self::Unavailable(full_message),

            (_, Some(401)) => Self::Failed(format!(
                "{message}\nprovide an access token with --token-file or RONDO_TOKEN; `rondo token create` creates one"
            )),

            // This 404 is for a wrong path. A script must not mistake it for a key without a value.
            (_, Some(404)) if matches!(problem_name, None | Some("no-such-route")) => {
                Self::Failed(format!("{message}\nthe endpoint does not serve this request; check its path"))
            }
            (_, Some(status)) => Self::of_status(status, full_message),

            // The client library has found these errors itself.
            (ErrorKind::Conflict | ErrorKind::Locked, None) => Self::Conflict(full_message),
            (_, None) => Self::Failed(full_message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_tells_a_script_what_the_status_was() {
        let code = |status| Failure::of_status(status, "why".into()).exit_code();
        assert_eq!([400, 413, 431, 500].map(code), [1; 4]);
        assert_eq!(code(404), 5);
        assert_eq!([409, 412].map(code), [6; 2]);
        assert_eq!([429, 502, 503, 504, 507].map(code), [7; 5]);
    }
}
