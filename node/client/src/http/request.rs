//! Builds a request of the HTTP API, together with what the client must know to route and retry it.
//!
//! A *retry* follows an attempt that has failed. A *hedge* is a second attempt that starts while a slow one is still
//! running. Three private flags say what is safe:
//!
//! ```text
//!                                  is_write   sets_key   may_overlap
//! GET of a key                     no         no         no (hedged anyway, as a read)
//! PUT, PATCH or DELETE of a key    yes        yes        yes
//! a POST, by default               yes        no         no
//! ```

use std::borrow::Cow;

use bytes::Bytes;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rondo_ring::{KeyGroup, Token};

/// Characters that are percent-encoded in bucket names and query parameters.
const ESCAPED_IN_NAMES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Characters that are percent-encoded in keys. `/` is not one of them.
const ESCAPED_IN_KEYS: &AsciiSet = &ESCAPED_IN_NAMES.remove(b'/');

/// A request for any route of `docs/reference/api.md`. [`Client::send`](crate::Client::send) sends it.
#[derive(Clone, Debug)]
pub struct Request {
    /// The HTTP method.
    pub method: Method,

    /// The path and the query, percent-encoded.
    pub path: String,

    /// The name and the value of each header.
    pub headers: Vec<(Cow<'static, str>, String)>,

    /// The body.
    pub body: Bytes,

    /// The hash of its key on the ring, if the request can go straight to a replica.
    pub(crate) token: Option<Token>,

    /// Whether it can change anything. A write gets an `Idempotency-Key`.
    pub(crate) is_write: bool,

    /// Whether it is a PUT, PATCH or DELETE of one key. `Client::send` relies on the `Idempotency-Key` to make a retry
    /// harmless only for these writes.
    pub(crate) sets_key: bool,

    /// Whether it may be hedged. Reads of keys are hedged without this flag.
    pub(crate) may_overlap: bool,

    /// The number of keys for which the response can have values, at least 1. It sets the limit on the response's size.
    pub(crate) keys: usize,
}

impl Request {
    /// Creates a request. The path must begin with a slash.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        let is_write = !method.is_safe();

        Self {
            method,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            token: None,
            is_write,
            sets_key: false,
            may_overlap: false,
            keys: 1,
        }
    }

    /// Creates a GET.
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path)
    }

    /// Creates a request on a key.
    pub fn object(method: Method, bucket: &str, key: &str) -> Self {
        let path = format!("/v1/kv/{}/{}", encoded(bucket), utf8_percent_encode(key, ESCAPED_IN_KEYS));
        let token = Token::of(bucket.as_bytes(), key.as_bytes());
        let sets_key = [Method::PUT, Method::PATCH, Method::DELETE].contains(&method);

        Self { token: Some(token), sets_key, may_overlap: sets_key, ..Self::new(method, path) }
    }

    /// Lets a POST be hedged, that is, sent a second time while the first attempt is still running.
    pub(crate) fn allowing_hedge(self) -> Self {
        Self { may_overlap: true, ..self }
    }

    /// Lets a request on the keys of a group go straight to a replica.
    pub(crate) fn routed_to_group(self, group: Option<KeyGroup<'_>>) -> Self {
        Self { token: group.map(KeyGroup::token), ..self }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<Cow<'static, str>>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    pub(crate) fn with_headers(mut self, headers: &[(String, String)]) -> Self {
        for (name, text) in headers {
            self = self.header(name.clone(), text);
        }
        self
    }

    pub(crate) fn has_header(&self, name: &str) -> bool {
        self.headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name))
    }

    /// Adds a header, unless `value` is `None`.
    #[must_use]
    pub fn optional(self, name: &'static str, value: Option<&str>) -> Self {
        match value {
            Some(value) => self.header(name, value),
            None => self,
        }
    }

    /// Adds a query parameter, unless `value` is `None`. Pass `None` for a default, because nodes of earlier releases
    /// reject parameters that they do not know.
    #[must_use]
    pub fn query(mut self, name: &str, value: Option<&str>) -> Self {
        if let Some(value) = value {
            let separator = if self.path.contains('?') { "&" } else { "?" };
            self.path.extend([separator, name, "=", &encoded(value)]);
        }
        self
    }

    /// Adds the query parameter `name=true` if `is_set` is true.
    #[must_use]
    pub fn flag(self, name: &str, is_set: bool) -> Self {
        self.query(name, is_set.then_some("true"))
    }

    /// Sets the body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// Declares that a POST changes nothing, so that its error never says that it may have been applied.
    #[must_use]
    pub fn only_reading(self) -> Self {
        Self { is_write: false, ..self }
    }
}

/// Percent-encodes a bucket name or a query parameter.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED_IN_NAMES).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_is_ever_resolved() {
        let path = |key: &str| Request::object(Method::GET, "b", key).path;
        assert_eq!(path(".."), "/v1/kv/b/..");
        assert_eq!(path("a/../b c?#%é"), "/v1/kv/b/a/../b%20c%3F%23%25%C3%A9");
        assert_eq!(Request::object(Method::GET, "a/b", "c").path, "/v1/kv/a%2Fb/c");
        let request = Request::get("/").query("a", None).query("b", Some("&+")).flag("c", true).flag("d", false);
        assert_eq!(request.path, "/?b=%26%2B&c=true");
    }
}
