//! Error responses: `application/problem+json` (RFC 9457).
//!
//! Every check and handler reports a failure as a [`Problem`]. Its [`Kind`] fixes the status, the `type` and the title.
//! Builder methods add *members*, the RFC's word for the fields of the JSON body. The router then calls
//! [`Problem::respond`].
//!
//! The common members are a struct that clients share. Those that only some errors have, such as the siblings in a 409,
//! are kept as JSON text in the *tail*, and are put before the closing brace when the body is written.
//!
//! The error of a write can have the member `outcome`, which tells the client whether the write was certainly not
//! applied, or may have been.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONNECTION, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::Full;
use rondo_api::Problem as Members;
use rondo_api::transaction::FailedLine;
use rondo_coordinator::Outcome;
use rondo_server::panics::Panicked;
use serde::Serialize;
use smallvec::SmallVec;

use crate::admission::Reason;

/// The `outcome` of a write that has certainly not been applied.
const NOT_APPLIED: &str = "not-applied";

/// How many characters of a client's input an error quotes.
const EXCERPT_CHARS_MAX: usize = 100;

/// Defines [`Kind`] from a table with rows of the form `Variant = status, "end of the type", "title";`.
macro_rules! kinds {
    ($($kind:ident = $status:literal, $name:literal, $title:literal;)+) => {
        /// The kind of an error. Scripts may rely on the `type` that belongs to it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind {
            $($kind,)+
            /// A 429, with the limit that has refused the request.
            Refused(Reason),
        }

        impl Kind {
            /// One kind for each `type`.
            pub(crate) const ALL: &[Self] =
                &[$(Self::$kind,)+ Self::Refused(Reason::Requests), Self::Refused(Reason::TokenRate)];

            /// The status, the end of the `type`, and the title.
            pub(crate) fn parts(self) -> (u16, &'static str, &'static str) {
                match self {
                    $(Self::$kind => ($status, $name, $title),)+
                    Self::Refused(Reason::TokenRate | Reason::BucketRate) => {
                        (429, "rate-limited", "The bucket or access token has reached its rate limit")
                    }
                    Self::Refused(_) => (429, "busy", "The node is too busy"),
                }
            }
        }
    };
}

kinds! {
    BadRequest = 400, "bad-request", "The request is malformed";
    BadParameter = 400, "bad-parameter", "A header, parameter or field is invalid";
    BadContext = 400, "bad-context", "The context is not valid for this key";
    BadJson = 400, "bad-json", "The body is not JSON";
    Unauthorized = 401, "unauthorized", "The request needs a valid access token";
    Forbidden = 403, "forbidden", "The access token does not allow the request";
    OverQuota = 403, "over-quota", "The bucket has reached its quota";
    UnknownHost = 403, "unknown-host", "The host name is not allowed";
    BackupRefused = 409, "backup-refused", "The node cannot start a backup";
    NoSuchKey = 404, "no-such-key", "The key was not found";
    Deleted = 404, "deleted", "The key was deleted";
    NoSuchVersion = 404, "no-such-version", "The key has no such version";
    NoSuchField = 404, "no-such-field", "The value has no such field";
    NoSuchMember = 404, "no-such-member", "The cluster has no such member";
    NoSuchIndex = 404, "no-such-index", "The bucket has no such index";
    NoSuchToken = 404, "no-such-token", "The cluster has no such access token";
    NoSuchRoute = 404, "no-such-route", "There is no such path";
    MethodNotAllowed = 405, "method-not-allowed", "The path does not support this method";
    BodyStalled = 408, "body-stalled", "The body stopped arriving";
    Siblings = 409, "siblings", "The key has multiple versions";
    TooManySiblings = 409, "too-many-siblings", "The key would have too many versions";
    TooManyBuckets = 409, "too-many-buckets", "There are too many buckets or tokens";
    BucketHoldsData = 409, "bucket-holds-data", "The bucket contains data";
    IndexExists = 409, "index-exists", "An index with this name already exists";
    TokenExists = 409, "token-exists", "The access token already exists";
    ContextTooOld = 409, "context-too-old", "The write cannot be merged exactly";
    NotANumber = 409, "not-a-number", "The value cannot be incremented";
    OutOfBounds = 409, "out-of-bounds", "The sum would be out of bounds";
    PatchFailed = 409, "patch-failed", "The JSON Patch cannot be applied to the value";
    Overtaken = 409, "overtaken", "A later line of the batch has already been applied";
    NotJson = 409, "not-json", "The stored value is not JSON";
    ChangeRefused = 409, "change-refused", "The cluster change was rejected";
    ConditionFailed = 412, "condition-failed", "The request's condition was not met";
    ValueTooLarge = 413, "too-large", "The body is too large";
    DocumentTooLarge = 413, "document-too-large", "The document is nested too deeply or has too many fields";
    UriTooLong = 414, "key-too-long", "The key or path is too long";
    MediaType = 415, "media-type", "The body has an unsupported media type";
    NoSuchRange = 416, "no-such-range", "The range is outside the value";
    ExpectationFailed = 417, "expectation-failed", "The expectation cannot be met";
    OtherCluster = 421, "other-cluster", "The node is not a member of this cluster";
    IdempotencyKeyReused = 422, "idempotency-key-reused", "The Idempotency-Key was used for a different write";
    Locked = 423, "locked", "The client does not hold the state lock";
    HeadTooLarge = 431, "head-too-large", "The request head is too large";
    TooMuchMetadata = 431, "too-much-metadata", "There is too much metadata";
    Internal = 500, "internal", "The node had an internal error";
    Unavailable = 503, "quorum-unavailable", "Not enough replicas are reachable";
    ContextNotReached = 503, "context-not-reached", "No reachable replica has the write in the context";
    OutcomeForgotten = 503, "outcome-forgotten", "The outcome of the first attempt is no longer known";
    BucketLost = 503, "bucket-lost", "The bucket has lost keys and needs operator action";
    BucketConverting = 503, "bucket-converting", "The bucket is being converted";
    IndexBuilding = 503, "index-building", "The index is being built";
    TransactionsHeld = 503, "transactions-held", "Transactions are paused for a backup";
    NotReady = 503, "not-ready", "The node is not ready";
    NotStored = 503, "not-stored", "The change could not be stored";
    TimedOut = 504, "timed-out", "The request timed out";
    LowDisk = 507, "low-disk", "The disk is nearly full";
}

impl Kind {
    /// The `type` member.
    pub(crate) fn urn(self) -> String {
        let (_, name, _) = self.parts();
        format!("urn:rondo:problem:{name}")
    }

    /// Whether the response has a `Retry-After` header.
    pub(crate) fn has_retry_after(self) -> bool {
        matches!(self.status_code(), 429 | 503 | 504)
    }

    pub(crate) fn status(self) -> StatusCode {
        StatusCode::from_u16(self.status_code()).expect("the codes of the table are from 100 to 999")
    }

    /// Whether the same request may succeed later or at another node.
    pub(crate) fn is_retryable(self) -> bool {
        matches!(self.status_code(), 408 | 429 | 503 | 504 | 507) && self != Self::OutcomeForgotten
    }

    fn status_code(self) -> u16 {
        let (status, _, _) = self.parts();
        status
    }
}

/// An error response. It is boxed because every handler returns it in a `Result`.
#[derive(Clone)]
pub(crate) struct Problem(Box<Inner>);

#[derive(Clone)]
struct Inner {
    kind: Kind,
    members: Members,
    headers: SmallVec<(HeaderName, HeaderValue), 4>,
    /// Further JSON members, each with a comma before it.
    tail: Vec<u8>,
}

impl Problem {
    /// Creates a problem with this explanation for the client. For a 429, also counts its reason in the metrics.
    pub(crate) fn new(kind: Kind, detail: impl Into<String>) -> Self {
        if let Kind::Refused(reason) = kind {
            reason.count();
        }

        let (status, _, title) = kind.parts();
        let members = Members {
            kind: kind.urn(),
            title: title.into(),
            status,
            detail: detail.into(),
            retryable: kind.is_retryable(),
            ..Members::default()
        };

        let mut headers = SmallVec::new();
        if kind.has_retry_after() {
            headers.push((RETRY_AFTER, HeaderValue::from_static("1")));
        }

        Self(Box::new(Inner { kind, members, headers, tail: Vec::new() }))
    }

    /// A 400 for the value of a header or parameter. `allowed` describes what the client may send instead.
    pub(crate) fn parameter(name: &str, value: &str, allowed: impl Into<String>) -> Self {
        let allowed = allowed.into();
        let value = excerpt(value);
        let detail = format!("{name}: {value:?} is not allowed; allowed: {allowed}");
        Self::new(Kind::BadParameter, detail).naming(name, &value).allowing(allowed)
    }

    pub(crate) fn detail(&self) -> &str {
        &self.0.members.detail
    }

    pub(crate) fn with_detail(mut self, detail: &str) -> Self {
        self.0.members.detail = detail.into();
        self
    }

    /// Names the line of a transaction that is the cause.
    pub(crate) fn in_line(mut self, line: &FailedLine) -> Self {
        self.0.members.detail = format!("line {}: {}", line.line, self.0.members.detail);

        let object = serde_json::to_vec(line).expect("a line has a number and texts");
        let without_braces = &object[1..object.len() - 1];
        self.raw_members(without_braces)
    }

    /// Adds the name of the header, parameter or field that is wrong, and its value.
    pub(crate) fn naming(mut self, name: &str, value: &str) -> Self {
        self.0.members.parameter = Some(name.into());
        self.0.members.value = Some(value.into());
        self
    }

    /// Adds a description of what the client may send instead.
    pub(crate) fn allowing(mut self, allowed: impl Into<String>) -> Self {
        self.0.members.allowed = Some(allowed.into());
        self
    }

    /// Adds how many replicas had to answer, how many did, and N.
    pub(crate) fn counting(mut self, required: u8, acked: u8, n: u8) -> Self {
        self.0.members.required = Some(required);
        self.0.members.acked = Some(acked);
        self.0.members.n = Some(n);
        self
    }

    /// Adds whether a failed write may have been applied.
    pub(crate) fn outcome(mut self, outcome: Outcome) -> Self {
        self.0.members.outcome = Some(match outcome {
            Outcome::NotApplied => NOT_APPLIED.into(),
            Outcome::Unknown => "unknown".into(),
        });
        self
    }

    /// Corrects the outcome for a request that is a retry.
    ///
    /// A node that turns a retry away or runs out of time has not found out whether an earlier attempt was applied. So
    /// it must not say that the write was not applied.
    pub(crate) fn of_retry(self) -> Self {
        let is_inconclusive = self.kind().is_retryable() || self.kind() == Kind::OverQuota;
        if self.says_not_applied() && is_inconclusive { self.outcome(Outcome::Unknown) } else { self }
    }

    fn says_not_applied(&self) -> bool {
        self.0.members.outcome.as_deref() == Some(NOT_APPLIED)
    }

    /// Replaces `Retry-After`. The time is rounded up to whole seconds, and is at least one.
    pub(crate) fn retry_after(mut self, wait: Duration) -> Self {
        let seconds = wait.as_secs_f64().ceil().max(1.0) as u64;
        self.0.headers.retain(|(name, _)| *name != RETRY_AFTER);
        self.header(RETRY_AFTER, HeaderValue::from(seconds))
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers.push((name, value));
        self
    }

    /// Adds an `Allow` header with these methods.
    pub(crate) fn allow(self, methods: String) -> Self {
        self.header(ALLOW, HeaderValue::try_from(methods).expect("the names of methods are ASCII"))
    }

    /// Adds `Connection: close`, for a connection that cannot be used after this response.
    pub(crate) fn closing(self) -> Self {
        self.header(CONNECTION, HeaderValue::from_static("close"))
    }

    /// Appends a JSON member.
    pub(crate) fn member(mut self, name: &str, value: &impl Serialize) -> Self {
        let tail = &mut self.0.tail;
        tail.push(b',');
        serde_json::to_writer(&mut *tail, name).expect("writing to a vector cannot fail");
        tail.push(b':');
        serde_json::to_writer(tail, value).expect("the members of a problem have string keys");
        self
    }

    /// Appends members that are already JSON: `"name":value,"name":value`.
    pub(crate) fn raw_members(mut self, json: impl Into<Vec<u8>>) -> Self {
        self.0.tail.push(b',');

        // The new members can be large, so their buffer becomes the tail, and the old tail is copied to its front.
        self.0.tail = prepend(&self.0.tail, json.into());
        self
    }

    /// The appended members, each with a comma before it.
    pub(crate) fn tail(&self) -> &[u8] {
        &self.0.tail
    }

    /// Takes the appended members out of the problem, and returns `head` followed by them. Their buffer is reused
    /// instead of copied, because they may include all siblings of a key.
    pub(crate) fn take_tail_after(&mut self, head: &[u8]) -> Vec<u8> {
        prepend(head, std::mem::take(&mut self.0.tail))
    }

    /// The value of a response header, if the problem has it.
    pub(crate) fn header_text(&self, name: &HeaderName) -> Option<&str> {
        let (_, value) = self.0.headers.iter().find(|(known, _)| known == name)?;
        value.to_str().ok()
    }

    /// If the problem is about this header, makes it name the equivalent field of a batch line instead.
    pub(crate) fn renaming(mut self, header: &str, field: &str) -> Self {
        let Members { parameter, detail, .. } = &mut self.0.members;
        if parameter.as_deref() == Some(header) {
            *parameter = Some(field.into());
            *detail = detail.replacen(header, field, 1);
        }
        self
    }

    pub(crate) fn kind(&self) -> Kind {
        self.0.kind
    }

    /// Whether a full queue may have turned the write away before it began.
    ///
    /// A batch uses this to decide whether a failed line can safely run again.
    pub(crate) fn is_turned_away(&self) -> bool {
        match self.0.kind {
            Kind::Refused(_) => true,
            // A replica whose disk has too many jobs counts as unavailable.
            Kind::Unavailable => self.says_not_applied(),
            _ => false,
        }
    }

    /// The body without the appended members.
    pub(crate) fn common_json(&self, request_id: &str) -> Vec<u8> {
        let members = Members { request_id: request_id.into(), ..self.0.members.clone() };
        serde_json::to_vec(&members).expect("a problem has string keys and plain values")
    }

    /// The body as JSON.
    pub(crate) fn json(&self, request_id: &str) -> Vec<u8> {
        let mut json = self.common_json(request_id);
        if !self.0.tail.is_empty() {
            // The tail goes before the closing brace.
            json.pop();
            json.extend_from_slice(&self.0.tail);
            json.push(b'}');
        }
        json
    }

    /// The whole response.
    pub(crate) fn respond(mut self, request_id: &str) -> Response<Full<Bytes>> {
        // The tail goes before the closing brace.
        let mut head = self.common_json(request_id);
        head.pop();
        let mut json = self.take_tail_after(&head);
        json.push(b'}');

        let mut response = Response::new(Full::new(Bytes::from(json)));
        *response.status_mut() = self.0.kind.status();
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        for (name, value) in self.0.headers {
            response.headers_mut().insert(name, value);
        }
        response
    }

    /// The whole response as bytes, for a connection that hyper no longer drives.
    pub(crate) fn raw(self, request_id: &str) -> Bytes {
        let json = self.json(request_id);
        let status = self.0.kind.status();

        let mut raw = format!(
            "HTTP/1.1 {status}\r\ncontent-type: application/problem+json\r\ncontent-length: {}\r\n\
             connection: close\r\nx-request-id: {request_id}\r\n",
            json.len()
        )
        .into_bytes();
        if let Some((_, after)) = self.0.headers.iter().find(|(name, _)| name == RETRY_AFTER) {
            raw.extend_from_slice(b"retry-after: ");
            raw.extend_from_slice(after.as_bytes());
            raw.extend_from_slice(b"\r\n");
        }
        raw.extend_from_slice(b"\r\n");

        raw.extend_from_slice(&json);
        raw.into()
    }
}

impl From<Panicked> for Problem {
    fn from(panicked: Panicked) -> Self {
        Self::new(Kind::Internal, panicked.to_string()).outcome(Outcome::Unknown)
    }
}

impl fmt::Debug for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.json("-")))
    }
}

/// The beginning of a client's input, short enough to be quoted in an error.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars().take(EXCERPT_CHARS_MAX).collect()
}

/// Puts `head` before `text`. The text is moved within its buffer if that has room.
fn prepend(head: &[u8], mut text: Vec<u8>) -> Vec<u8> {
    text.splice(..0, head.iter().copied());
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The ends of all types, sorted.
    fn names() -> Vec<&'static str> {
        let mut names: Vec<_> = Kind::ALL.iter().map(|kind| kind.parts().1).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn the_documentation_has_every_problem_and_no_other() {
        let page = include_str!("../../../docs/reference/api.md");
        let table = page.split("| `type` |").nth(1).and_then(|rest| rest.split("\n\n").next()).unwrap();
        let name = |row: &'static str| row.split_once("| `")?.1.split_once("` |").map(|(name, _)| name);
        let mut listed: Vec<&str> = table.lines().filter_map(name).collect();
        listed.sort_unstable();
        assert_eq!(listed, names());
    }

    #[test]
    fn a_write_that_may_be_stored_was_not_turned_away() {
        let is_turned_away = |kind, outcome| Problem::new(kind, "").outcome(outcome).is_turned_away();
        assert!(is_turned_away(Kind::Unavailable, Outcome::NotApplied));
        assert!(!is_turned_away(Kind::Unavailable, Outcome::Unknown));
        assert!(!is_turned_away(Kind::OutcomeForgotten, Outcome::NotApplied));
    }

    fn shown(problem: &Problem) -> Value {
        serde_json::from_slice(&problem.json("id-1")).unwrap()
    }

    #[test]
    fn a_refused_parameter_has_the_public_shape() {
        let shown = shown(&Problem::parameter("w", "9", "1 to 3"));
        let expected = json!({"type":"urn:rondo:problem:bad-parameter","status":400,"parameter":"w","value":"9",
            "title":"A header, parameter or field is invalid","allowed":"1 to 3","request_id":"id-1",
            "detail":"w: \"9\" is not allowed; allowed: 1 to 3","retryable":false});
        assert_eq!(shown, expected);
    }

    #[test]
    fn a_failed_quorum_says_how_far_it_came_and_when_to_retry() {
        let problem = Problem::new(Kind::Unavailable, "no").counting(3, 2, 3).outcome(Outcome::Unknown);
        let shown = shown(&problem);
        assert_eq!((&shown["required"], &shown["acked"], &shown["n"]), (&json!(3), &json!(2), &json!(3)));
        assert_eq!((&shown["outcome"], &shown["retryable"]), (&json!("unknown"), &json!(true)));
        let response = problem.respond("id-1");
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
    }

    #[test]
    fn further_members_come_last() {
        let problem = Problem::new(Kind::Siblings, "two").member("a\"b", &[1, 2]).raw_members(br#""c":"d""#);
        let shown = shown(&problem);
        assert_eq!((&shown["a\"b"], &shown["c"]), (&json!([1, 2]), &json!("d")));
    }

    #[test]
    fn the_raw_form_is_a_whole_answer() {
        let raw = Problem::new(Kind::Refused(Reason::Queues), "full").raw("id-2");
        let text = std::str::from_utf8(&raw).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 429 Too Many Requests\r\n") && head.contains("\r\nretry-after: 1"));
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())));
        assert_eq!(serde_json::from_str::<Value>(body).unwrap()["request_id"], "id-2");
    }

    #[test]
    fn a_value_is_cut() {
        assert_eq!(shown(&Problem::parameter("r", &"x".repeat(500), "1"))["value"].as_str().unwrap().len(), 100);
    }
}
