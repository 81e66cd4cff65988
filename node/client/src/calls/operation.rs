//! An operation on one key, as a request of its own or as a line of a batch.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Method;
use serde::Serialize;
use serde_json::json;

use crate::{Request, Value};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verb {
    #[default]
    Get,
    Put,
    Delete,
    Patch,
    Add,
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
    pub(crate) if_match: Option<String>,
    pub(crate) if_none_match: Option<&'static str>,
    pub(crate) field: Option<String>,
    pub(crate) add: Option<i64>,
    #[serde(rename = "value")]
    pub(crate) patch: Option<serde_json::Value>,
    #[serde(skip)]
    pub(crate) value: Option<Value>,
    /// Whether a value without a time of expiry stays for good, whatever lifetime its bucket has.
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
            Verb::Get => Method::GET,
            Verb::Put => Method::PUT,
            Verb::Delete => Method::DELETE,
            Verb::Patch => Method::PATCH,
            Verb::Add => Method::POST,
        };
        let request = Request::object(method, &self.bucket, &self.key)
            .query("add", self.add.map(|amount| amount.to_string()).as_deref())
            .query("field", self.field.as_deref())
            .flag("keep_ttl", self.keep_ttl)
            .optional("Rondo-R", self.r.as_deref())
            .optional("Rondo-W", self.w.as_deref())
            .optional("Rondo-Ttl", self.ttl.as_deref())
            .optional("Rondo-Context", self.context.as_deref())
            .optional("If-Match", self.if_match.as_ref().map(|etag| format!("\"{etag}\"")).as_deref())
            .optional("If-None-Match", self.if_none_match);
        match &self.patch {
            Some(patch) => request.header("Content-Type", "application/merge-patch+json").body(patch.to_string()),
            None => request,
        }
    }

    /// The line, without the fields that are not set. Nodes of earlier releases do not know all of them.
    pub(crate) fn line(&self) -> Bytes {
        let mut line = json!(self);
        if let Some(fields) = line.as_object_mut() {
            fields.retain(|_, value| !value.is_null() && *value != false);
        }
        if let Some(value) = &self.value {
            line["base64"] = STANDARD.encode(&value.data).into();
            line["content_type"] = header_text(&value.content_type);
            value.content_encoding.iter().for_each(|text| line["content_encoding"] = header_text(text));
            value.meta.iter().for_each(|(name, text)| line["meta"][name] = header_text(text));
            if self.has_expiry(value) {
                line["expires"] = value.expires.map(|time| time.to_string()).into();
            }
        }
        line.to_string().into()
    }

    fn has_expiry(&self, value: &Value) -> bool {
        self.ttl.is_none() && (self.is_expiry_exact || value.expires.is_some())
    }
}

fn header_text(text: &Bytes) -> serde_json::Value {
    str::from_utf8(text).map_or_else(|_| json!({"base64": STANDARD.encode(text)}), Into::into)
}
