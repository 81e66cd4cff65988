//! Builds a *line*, one operation of a batch or a transaction as a line of JSON, and interprets its result.
//!
//! A line comes from a typed call such as `client.put(…)`, or from the caller's own JSON. For example:
//!
//! ```text
//! {"op":"get","bucket":"carts","key":"ann"}
//! ```
//!
//! The response has a line with each result, which is parsed as a `Stored`. Despite the name, that can also be a read
//! or a failure: it has an HTTP `status`, and an `error` if the operation has failed.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use http::StatusCode;
use rondo_ring::Token;
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};

use super::keys::is_absence;
use super::operation::{Operation, Verb};
use super::stored::Stored;
use crate::http::response::complete_problem;
use crate::idempotency::KEY_HEADER;
use crate::{Call, Entry, Error, ErrorKind, Result};

/// An operation of a batch or of a transaction. Each [`Call`] converts into one.
///
/// Building one never fails. An invalid operation keeps its error until it is sent or `checked`.
#[derive(Debug)]
pub struct BatchLine(pub(super) Result<Line>);

/// A valid line, with what the client must know to route and retry it.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) text: Bytes,
    pub(super) verb: Verb,

    /// The hash of the line's key on the ring. The client also uses it to find lines on the same key.
    pub(super) token: Token,

    /// Rare: the line deletes or renews a key on the condition that it has no value. That would change nothing, so
    /// nodes reject such a condition. The line instead has an `if_match` that no value can meet, and always gets a 412.
    /// If that has no ETag, the key has no value, and the call counts as a success.
    pub(super) only_confirms_absence: bool,
}

/// The fields of a line, each with its JSON unparsed.
pub(super) type LineFields = BTreeMap<String, Box<RawValue>>;

/// The fields that every line has.
#[derive(Deserialize)]
struct RequiredFields<'a> {
    #[serde(borrow)]
    op: Cow<'a, str>,
    bucket: Cow<'a, str>,
    key: Cow<'a, str>,
}

impl<'a> RequiredFields<'a> {
    /// Returns `None` unless the text is a single valid line.
    fn parse(text: &'a [u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct EndOfDump {
            end: bool,
        }

        if text.contains(&b'\n') {
            return None;
        }

        if let Ok(fields) = serde_json::from_slice(text) {
            return Some(fields);
        }

        // A batch accepts the last line of a dump. That has no effect, so the client treats it as a read.
        if let Ok(EndOfDump { end: true }) = serde_json::from_slice(text) {
            return Some(Self { op: "get".into(), bucket: "".into(), key: "".into() });
        }

        None
    }
}

impl BatchLine {
    /// Takes a line of JSON in the format of `POST /v1/batch`, such as a line of a dump.
    pub fn raw(text: impl Into<Bytes>) -> Self {
        Self(Line::parse(text))
    }

    /// Fails if the line is invalid. A batch with that line would fail as a whole, so use this to find out which line
    /// is at fault before any is sent.
    pub fn checked(self) -> Result<Self> {
        let line = self.0?;
        Ok(Self(Ok(line)))
    }
}

impl<K> From<Call<K>> for BatchLine {
    fn from(call: Call<K>) -> Self {
        Self(call.operation.and_then(Line::of_operation))
    }
}

impl Line {
    pub(super) fn parse(text: impl Into<Bytes>) -> Result<Self> {
        let text: Bytes = text.into();
        let text = text.slice_ref(text.trim_ascii());

        let Some(RequiredFields { op, bucket, key }) = RequiredFields::parse(&text) else {
            return Err(Error::invalid("each line of a batch must be a single line of JSON with op, bucket and key"));
        };

        // Only reads and additions have their own rules for retries. Any other line is treated like a put.
        let verb = match &*rondo_text::word(&op) {
            "get" => Verb::Get,
            "add" => Verb::Add,
            _ => Verb::Put,
        };
        let token = Token::of(bucket.as_bytes(), key.as_bytes());

        Ok(Self { token, verb, text: text.clone(), only_confirms_absence: false })
    }

    pub(super) fn of_operation(operation: Operation) -> Result<Self> {
        if operation.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(KEY_HEADER)) {
            return Err(Error::invalid("a call in a batch cannot have its own idempotency key; use batch_with_key"));
        }

        if let Some(name) = operation.option_unsupported_in_line() {
            let why = format!("{name} cannot be used in a batch, in a transaction or with an expiry time");
            return Err(Error::invalid(why));
        }

        Ok(Self {
            text: operation.to_line(),
            verb: operation.op,
            token: Token::of(operation.bucket.as_bytes(), operation.key.as_bytes()),
            only_confirms_absence: operation.condition.only_confirms_absence(operation.op),
        })
    }

    /// Builds a line from `fields`, after setting each of `overrides` to its string.
    pub(super) fn of_fields(mut fields: LineFields, overrides: &[(&str, &str)]) -> Result<Self> {
        for &(name, text) in overrides {
            let json = to_raw_value(text).map_err(Error::invalid)?;
            fields.insert(name.into(), json);
        }

        let text = serde_json::to_string(&fields).map_err(Error::invalid)?;
        Self::parse(text)
    }

    pub(super) fn fields(&self) -> Result<LineFields> {
        serde_json::from_slice(&self.text).map_err(Error::invalid)
    }

    /// Converts this line's result to an entry or an error. Returns `None` if the result has no valid HTTP status.
    pub(super) fn interpret_result(&self, mut stored: Stored) -> Option<Result<Entry>> {
        let status = StatusCode::from_u16(stored.status).ok()?;
        if status.is_success() {
            return Some(stored.into_entry());
        }

        let problem = complete_problem(status, stored.error.take().unwrap_or_default());
        let error = Error::from(problem);

        let counts_as_success = match self.verb {
            // An absent key and siblings are ordinary results of a read.
            Verb::Get => is_absence(&error) || error.kind() == ErrorKind::Conflict,
            _ => self.only_confirms_absence && status == StatusCode::PRECONDITION_FAILED && stored.etag.is_none(),
        };

        if counts_as_success { Some(stored.into_entry()) } else { Some(Err(error)) }
    }
}
