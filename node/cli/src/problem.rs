//! Formats a problem+json response (RFC 9457) as one line of text.

use std::fmt;

use http::StatusCode;
use serde::Deserialize;

use super::client::Answer;
use super::failure::Failure;

/// A problem, as a response or in a line of one.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Problem {
    /// The HTTP status that it has, or would have.
    pub(super) status: u16,
    r#type: String,
    title: String,
    detail: String,
    parameter: Option<String>,
    required: Option<u32>,
    acked: Option<u32>,
    n: Option<u32>,
    outcome: Option<String>,
}

impl fmt::Display for Problem {
    /// Writes title and detail.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.title, self.detail)
    }
}

/// Describes the error that a node returned.
pub(super) fn describe(answer: &Answer) -> String {
    let problem: Problem = serde_json::from_slice(&answer.body).unwrap_or_default();
    let mut text = answer.status.as_u16().to_string();
    let reason = answer.status.canonical_reason().unwrap_or("unknown status").to_string();
    text.push_str(&format!(" {}", if problem.title.is_empty() { reason } else { problem.title }));
    if !problem.detail.is_empty() {
        text.push_str(&format!(": {}", problem.detail));
    }
    let mut facts = Vec::new();
    facts.extend(problem.parameter.map(|name| format!("parameter {name}")));
    if let (Some(required), Some(acked)) = (problem.required, problem.acked) {
        let n = problem.n.map(|n| format!(", n {n}")).unwrap_or_default();
        facts.push(format!("required {required}, acknowledged {acked}{n}"));
    }
    facts.extend(problem.outcome.map(|outcome| format!("outcome: {outcome}")));
    if !facts.is_empty() {
        text.push_str(&format!(" ({})", facts.join("; ")));
    }
    text
}

/// Returns the response if it is a success, and an error that describes it otherwise.
pub(super) fn successful(answer: Answer) -> Result<Answer, Failure> {
    if answer.status.is_success() { Ok(answer) } else { Err(refusal(&answer)) }
}

/// Returns the error for a response that is no success. Its exit code depends on the status.
pub(super) fn refusal(answer: &Answer) -> Failure {
    let mut message = describe(answer);
    if answer.status == StatusCode::UNAUTHORIZED {
        message.push_str("\nname an access token with --token-file or RONDO_TOKEN; `rondo token create` makes one");
    }
    // A script must not take the 404 of a wrong path for a key without a value.
    if answer.status == StatusCode::NOT_FOUND && is_of_no_route(answer) {
        return Failure::Failed(format!("{message}\nthe endpoint does not serve this request; check its path"));
    }
    Failure::of_status(answer.status.as_u16(), message)
}

/// Whether a 404 is from a proxy, or from a node that does not know the path.
fn is_of_no_route(answer: &Answer) -> bool {
    let problem: Problem = serde_json::from_slice(&answer.body).unwrap_or_default();
    problem.r#type.strip_prefix("urn:rondo:problem:").is_none_or(|kind| kind == "no-such-route")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &'static str) -> Answer {
        let status = StatusCode::from_u16(status).unwrap();
        Answer { status, headers: Default::default(), body: body.into() }
    }

    #[test]
    fn a_problem_says_what_a_script_would_want_to_know() {
        let body = r#"{"title":"Quorum not reached","detail":"2 of 3 owners answered","status":503,
            "required":3,"acked":2,"n":3,"outcome":"unknown","later":{}}"#;
        let expected =
            "503 Quorum not reached: 2 of 3 owners answered (required 3, acknowledged 2, n 3; outcome: unknown)";
        assert_eq!(describe(&answer(503, body)), expected);
        let body = r#"{"title":"Bad Request","detail":"9 is not allowed","parameter":"Rondo-W"}"#;
        assert_eq!(describe(&answer(400, body)), "400 Bad Request: 9 is not allowed (parameter Rondo-W)");
    }

    #[test]
    fn what_is_no_problem_document_is_named_by_its_status() {
        assert_eq!(describe(&answer(502, "<html>")), "502 Bad Gateway");
        assert!(successful(answer(204, "")).is_ok());
    }
}
