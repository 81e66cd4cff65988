//! An operation on one key, as a request of its own or as a line of a batch.

use bytes::Bytes;
use http::Method;
use rondo_api::{HeaderText, ValueForm};
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::condition::Condition;
use crate::{Entry, Request, Value};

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

/// The fields are those of a line.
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
    pub(crate) field: Option<String>,
    pub(crate) add: Option<i64>,
    pub(crate) min: Option<i64>,
    pub(crate) max: Option<i64>,
    /// An object is a JSON Merge Patch, and an array a JSON Patch.
    #[serde(skip)]
    pub(crate) patch: Option<Box<RawValue>>,
    #[serde(skip)]
    pub(crate) headers: Vec<(String, String)>,
    #[serde(skip)]
    pub(crate) wants_conflicts: bool,
    /// What a read returns if the key has not changed.
    #[serde(skip)]
    pub(crate) known: Option<Entry>,
    #[serde(skip)]
    pub(crate) value: Option<Value>,
    /// Whether a value without a time of expiry stays for good, whatever TTL its bucket has.
    #[serde(skip)]
    pub(crate) is_expiry_exact: bool,
}

impl Operation {
    /// The request, or `None` if only a line can say what to store: no header has a time of expiry.
    pub(crate) fn request(&self) -> Option<Request> {
        let request = self.without_value();
        let Some(value) = &self.value else { return Some(request) };
        if self.has_expiry(value) {
            return None;
        }
        let encoding = value.content_encoding.iter().map(|text| ("Content-Encoding".into(), text));
        let meta = value.meta.iter().map(|(name, text)| (format!("Rondo-Meta-{name}"), text));
        let mut headers = [("Content-Type".into(), &value.content_type)].into_iter().chain(encoding).chain(meta);
        let with =
            |request: Request, (name, text): (String, &Bytes)| Some(request.header(name, str::from_utf8(text).ok()?));
        headers.try_fold(request.body(value.data.clone()), with)
    }

    /// The request without what a put stores.
    pub(crate) fn without_value(&self) -> Request {
        let method = match self.op {
            Verb::Get | Verb::Check => Method::GET,
            Verb::Put => Method::PUT,
            Verb::Delete => Method::DELETE,
            Verb::Patch | Verb::Renew => Method::PATCH,
            Verb::Add => Method::POST,
        };
        let quoted = |etag: &str| if etag == "*" { etag.to_owned() } else { format!("\"{etag}\"") };
        let request = Request::object(method, &self.bucket, &self.key)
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
            .optional("If-Match", self.condition.if_match(self.op).map(quoted).as_deref())
            .optional("If-None-Match", self.condition.if_none_match(self.op))
            .with_headers(&self.headers);
        let request = self.condition.fields.iter().fold(request, |request, (pointer, json)| {
            request.query("if_field", Some(pointer.as_str())).query("eq", Some(json.as_str()))
        });
        let request = request.flag("typed", !self.condition.fields.is_empty());
        let media_type =
            if self.is_json_patch() { "application/json-patch+json" } else { "application/merge-patch+json" };
        match &self.patch {
            Some(patch) => request.header("Content-Type", media_type).body(patch.to_string()),
            None => request,
        }
    }

    /// Names what a line cannot say of this operation, if there is anything.
    pub(crate) fn beyond_a_line(&self) -> Option<&str> {
        let options = [
            (self.op == Verb::Renew, "renew"),
            (self.wants_conflicts, "conflicts"),
            (self.known.is_some(), "if_changed"),
        ];
        let header = self.headers.first().map(|(name, _)| &**name);
        options.into_iter().find_map(|(is_set, name)| is_set.then_some(name)).or(header)
    }

    /// The line, without the fields that are not set. Nodes of earlier releases do not know all of them.
    pub(crate) fn line(&self) -> Bytes {
        let mut line = json!(self);
        line["if_match"] = self.condition.if_match(self.op).into();
        line["if_none_match"] = self.condition.if_none_match(self.op).into();
        if let Some(fields) = line.as_object_mut() {
            fields.retain(|_, value| !value.is_null() && *value != false);
        }
        if let Some(value) = &self.value {
            line["content_type"] = json!(HeaderText::new(&value.content_type));
            value.content_encoding.iter().for_each(|text| line["content_encoding"] = json!(HeaderText::new(text)));
            value.meta.iter().for_each(|(name, text)| line["meta"][name] = json!(HeaderText::new(text)));
            if self.has_expiry(value) {
                line["expires"] = value.expires.map(|time| time.to_string()).into();
            }
        }
        let (mut line, data) = (line.to_string().into_bytes(), self.value.as_ref().map(|value| &value.data[..]));
        if let Some(tests) = self.condition.if_fields() {
            line.pop();
            line.extend(format!(r#","if_fields":{tests}}}"#).bytes());
        }
        if let Some(form) = data.map(ValueForm::Base64).or(self.patch.as_deref().map(ValueForm::Json)) {
            line.pop();
            line.push(b',');
            let member = line.len();
            form.push(&mut line);
            if self.is_json_patch() {
                line.splice(member..member + br#""value""#.len(), *br#""json_patch""#);
            }
            line.push(b'}');
        }
        line.into()
    }

    fn is_json_patch(&self) -> bool {
        self.patch.as_ref().is_some_and(|patch| patch.get().starts_with('['))
    }

    fn has_expiry(&self, value: &Value) -> bool {
        self.ttl.is_none() && (self.is_expiry_exact || value.expires.is_some())
    }
}
