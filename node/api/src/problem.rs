//! The body of an error response.

use std::borrow::Cow;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema;

/// An error (RFC 9457).
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Problem {
    /// The kind of the error.
    #[serde(rename = "type")]
    #[schemars(with = "schema::ProblemType")]
    pub kind: String,

    /// A short summary of the problem type.
    pub title: Cow<'static, str>,

    /// The HTTP status of the response, or of the batch line.
    #[schemars(range(min = 400, max = 599))]
    pub status: u16,

    /// What went wrong in this request.
    pub detail: String,

    /// The value of `X-Request-Id`.
    pub request_id: String,

    /// The number of replicas that had to respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8", range(min = 1, max = 9))]
    pub required: Option<u8>,

    /// The number of replicas that responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8", range(max = 9))]
    pub acked: Option<u8>,

    /// The replication factor (N) of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8", range(min = 1, max = 9))]
    pub n: Option<u8>,

    /// The invalid header, parameter or field, as it was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub parameter: Option<String>,

    /// Its value, cut to 100 characters.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub value: Option<String>,

    /// The values that are allowed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub allowed: Option<String>,

    /// Whether the same request may succeed later or at another node.
    pub retryable: bool,

    /// What happened to a failed write. `not-applied`: no replica has it. `unknown`: a replica may have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("enum" = ["not-applied", "unknown"]))]
    pub outcome: Option<Cow<'static, str>>,
}

impl Problem {
    /// The end of the `type`, such as `no-such-key`. `None` if the response is not from Rondo.
    pub fn name(&self) -> Option<&str> {
        self.kind.strip_prefix("urn:rondo:problem:")
    }

    /// Whether a line of a batch was refused because its value has expired.
    pub fn is_expired_put(&self) -> bool {
        self.status == 412 && self.parameter.as_deref() == Some("expires")
    }
}

impl fmt::Display for Problem {
    /// Writes one line with the status, the title and the detail, followed in brackets by the invalid parameter, the
    /// quorum and the outcome, where the problem has them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.status, self.title)?;
        if !self.detail.is_empty() {
            write!(f, ": {}", self.detail)?;
        }

        let mut facts = Vec::new();
        if let Some(name) = &self.parameter {
            facts.push(format!("parameter {name}"));
        }
        if let Some(required) = self.required
            && let Some(acked) = self.acked
        {
            let n = self.n.map(|n| format!(", n {n}")).unwrap_or_default();
            facts.push(format!("required {required}, acknowledged {acked}{n}"));
        }
        if let Some(outcome) = &self.outcome {
            facts.push(format!("outcome: {outcome}"));
        }

        if !facts.is_empty() {
            write!(f, " ({})", facts.join("; "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_says_what_a_script_would_want_to_know() {
        let shown = |body: &str| serde_json::from_str::<Problem>(body).unwrap().to_string();
        let body = r#"{"title":"Quorum not reached","detail":"2 of 3 owners answered","status":503,
            "required":3,"acked":2,"n":3,"outcome":"unknown","later":{}}"#;
        let expected =
            "503 Quorum not reached: 2 of 3 owners answered (required 3, acknowledged 2, n 3; outcome: unknown)";
        assert_eq!(shown(body), expected);
        let body = r#"{"status":400,"title":"Bad Request","detail":"9 is not allowed","parameter":"Rondo-W"}"#;
        assert_eq!(shown(body), "400 Bad Request: 9 is not allowed (parameter Rondo-W)");
    }
}
