//! Encodes an operation on one key, either as an HTTP request of its own or as a *line* of JSON in a batch or a
//! transaction.
//!
//! The methods of [`Call`](crate::Call) fill in the [`Operation`]. Each form has a few options that the other lacks.

use bytes::Bytes;
use http::Method;
use rondo_api::{HeaderText, ValueForm};
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::condition::Condition;
use crate::{Entry, Request, Value};

/// What an operation does. It is the `op` of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verb {
    #[default]
    Get,
    Put,
    Delete,
    Patch,
    Add,
    Renew,
    Check,
}

/// An operation on one key, with all its options. The fields that are serialized have the same names in a line.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Operation {
    pub(crate) op: Verb,
    pub(crate) bucket: String,
    pub(crate) key: String,
    pub(crate) r: Option<String>,
    pub(crate) w: Option<String>,
    pub(crate) ttl: Option<String>,
    pub(crate) keep_ttl: bool,
    pub(crate) context: Option<String>,

    #[serde(skip)]
    pub(crate) condition: Condition,

    /// The JSON Pointer of the part that is read or added to.
    pub(crate) field: Option<String>,

    // The amount of an addition, and the bounds of its sum.
    pub(crate) add: Option<i64>,
    pub(crate) min: Option<i64>,
    pub(crate) max: Option<i64>,

    /// The body of a patch. An object is a JSON Merge Patch, and an array is a JSON Patch.
    #[serde(skip)]
    pub(crate) patch: Option<Box<RawValue>>,

    /// Further HTTP headers from the caller.
    #[serde(skip)]
    pub(crate) headers: Vec<(String, String)>,

    /// Whether a read of a document also returns its concurrent values.
    #[serde(skip)]
    pub(crate) wants_conflicts: bool,

    /// The entry of an earlier read, which a read returns if the key has not changed.
    #[serde(skip)]
    pub(crate) known: Option<Entry>,

    /// The value that a put stores.
    #[serde(skip)]
    pub(crate) value: Option<Value>,

    /// Whether a value without an expiry time never expires, instead of getting the TTL of its bucket. `update` sets
    /// this to keep the expiry of the old value.
    #[serde(skip)]
    pub(crate) is_expiry_exact: bool,
}

impl Operation {
    /// Returns the operation as a request, or `None` if only a line can express its value.
    pub(crate) fn to_request(&self) -> Option<Request> {
        let mut request = self.request_without_value();
        let Some(value) = &self.value else { return Some(request) };

        // No header can set an expiry time.
        if self.sets_expiry(value) {
            return None;
        }

        // The headers of a `Request` are strings. Only a line can carry bytes that are not UTF-8.
        request = request.header("Content-Type", str::from_utf8(&value.content_type).ok()?);
        if let Some(encoding) = &value.content_encoding {
            request = request.header("Content-Encoding", str::from_utf8(encoding).ok()?);
        }
        for (name, text) in &value.meta {
            request = request.header(format!("Rondo-Meta-{name}"), str::from_utf8(text).ok()?);
        }

        Some(request.body(value.data.clone()))
    }

    /// Returns the operation as a request, which is complete unless the operation is a put.
    pub(crate) fn request_without_value(&self) -> Request {
        let method = match self.op {
            Verb::Get | Verb::Check => Method::GET,
            Verb::Put => Method::PUT,
            Verb::Delete => Method::DELETE,
            Verb::Patch | Verb::Renew => Method::PATCH,
            Verb::Add => Method::POST,
        };

        let mut request = Request::object(method, &self.bucket, &self.key)
            .query("add", self.add.map(|amount| amount.to_string()).as_deref())
            .query("min", self.min.map(|lowest| lowest.to_string()).as_deref())
            .query("max", self.max.map(|highest| highest.to_string()).as_deref())
            .flag("conflicts", self.wants_conflicts)
            .query("field", self.field.as_deref())
            .flag("keep_ttl", self.keep_ttl)
            .optional("Rondo-R", self.r.as_deref())
            .optional("Rondo-W", self.w.as_deref())
            .optional("Rondo-Ttl", self.ttl.as_deref())
            .optional("Rondo-Context", self.context.as_deref())
            .optional("If-Match", self.condition.if_match(self.op).map(quote_etag).as_deref())
            .optional("If-None-Match", self.condition.if_none_match(self.op))
            .with_headers(&self.headers);

        for (pointer, json) in &self.condition.fields {
            request = request.query("if_field", Some(pointer)).query("eq", Some(json));
        }

        // With `typed`, the node reads each `eq` as JSON, so that 42 differs from "42".
        request = request.flag("typed", !self.condition.fields.is_empty());

        if let Some(patch) = &self.patch {
            let media_type =
                if self.is_json_patch() { "application/json-patch+json" } else { "application/merge-patch+json" };
            request = request.header("Content-Type", media_type).body(patch.to_string());
        }

        request
    }

    /// Returns the name of an option or header of this operation that a line cannot express, if there is one.
    pub(crate) fn option_unsupported_in_line(&self) -> Option<&str> {
        if self.op == Verb::Renew {
            return Some("renew");
        }

        if self.wants_conflicts {
            return Some("conflicts");
        }

        if self.known.is_some() {
            return Some("if_changed");
        }

        self.headers.first().map(|(name, _)| name.as_str())
    }

    /// Returns the operation as a line.
    pub(crate) fn to_line(&self) -> Bytes {
        let mut line = self.line_options().to_string().into_bytes();

        // The remaining fields are appended as text, so that the caller's JSON is not parsed and its numbers keep their
        // digits. Each field replaces the closing brace, and writes a new one.
        if let Some(tests) = self.condition.if_fields() {
            line.pop();
            line.extend(format!(r#","if_fields":{tests}}}"#).bytes());
        }

        if let Some(payload) = self.payload() {
            line.pop();
            line.push(b',');

            let field_start = line.len();
            // This appends `"base64":"…"` for a put, or `"value":…` for a patch.
            payload.push(&mut line);

            // `ValueForm` calls the field `value`, but a JSON Patch has a field of its own.
            if self.is_json_patch() {
                let name = field_start..field_start + br#""value""#.len();
                line.splice(name, *br#""json_patch""#);
            }
            line.push(b'}');
        }

        line.into()
    }

    /// The fields of the line, except for `if_fields` and the payload.
    fn line_options(&self) -> serde_json::Value {
        let mut line = json!(self);
        line["if_match"] = self.condition.if_match(self.op).into();
        line["if_none_match"] = self.condition.if_none_match(self.op).into();

        // Fields that are not set are left out, because nodes of earlier releases do not know all of them.
        if let Some(fields) = line.as_object_mut() {
            fields.retain(|_, value| !value.is_null() && *value != false);
        }

        let Some(value) = &self.value else { return line };

        line["content_type"] = json!(HeaderText::new(&value.content_type));
        if let Some(encoding) = &value.content_encoding {
            line["content_encoding"] = json!(HeaderText::new(encoding));
        }
        for (name, text) in &value.meta {
            line["meta"][name] = json!(HeaderText::new(text));
        }

        // Here, `null` means that the value never expires.
        if self.sets_expiry(value) {
            line["expires"] = value.expires.map(|time| time.to_string()).into();
        }

        line
    }

    /// The data of a put, or the JSON of a patch.
    fn payload(&self) -> Option<ValueForm<'_>> {
        match &self.value {
            Some(value) => Some(ValueForm::Base64(&value.data)),
            None => self.patch.as_deref().map(ValueForm::Json),
        }
    }

    fn is_json_patch(&self) -> bool {
        self.patch.as_ref().is_some_and(|patch| patch.get().starts_with('['))
    }

    /// Whether the value's own `expires` decides when it expires. A `ttl` of the call takes precedence.
    fn sets_expiry(&self, value: &Value) -> bool {
        self.ttl.is_none() && (self.is_expiry_exact || value.expires.is_some())
    }
}

fn quote_etag(etag: &str) -> String {
    if etag == "*" { etag.to_owned() } else { format!("\"{etag}\"") }
}
