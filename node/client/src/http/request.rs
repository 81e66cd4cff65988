//! A request of the HTTP API.

use std::borrow::Cow;

use bytes::Bytes;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rondo_ring::{KeyGroup, Token};

/// Characters that are percent-encoded in bucket names and query parameters.
const NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Characters that are percent-encoded in keys. `/` is not one of them.
const KEY: &AsciiSet = &NAME.remove(b'/');

/// A request for any route of `docs/reference/api.md`. [`Client::send`](crate::Client::send) sends it.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// Path and query, percent-encoded.
    pub path: String,
    /// Names and values of headers.
    pub headers: Vec<(Cow<'static, str>, String)>,
    /// The body.
    pub body: Bytes,
    /// The place of its key on the ring, if it can go straight to a replica.
    pub(crate) token: Option<Token>,
    pub(crate) is_write: bool,
    /// Whether it sets or deletes a key, so that an `Idempotency-Key` makes a retry harmless.
    pub(crate) sets_key: bool,
    /// Whether two attempts may run at once, although the method is not a safe one.
    pub(crate) may_overlap: bool,
    /// For how many keys the response can have values. At least 1.
    pub(crate) keys: usize,
}

impl Request {
    /// Creates a request. The path begins with a slash.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        let (is_write, sets_key) = (!method.is_safe(), false);
        Self {
            method,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            token: None,
            is_write,
            sets_key,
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
        let path = format!("/v1/kv/{}/{}", encoded(bucket), utf8_percent_encode(key, KEY));
        let request = Self::new(method, path);
        let token = Some(Token::of(bucket.as_bytes(), key.as_bytes()));
        let sets_key = [Method::PUT, Method::PATCH, Method::DELETE].contains(&request.method);
        Self { token, sets_key, may_overlap: sets_key, ..request }
    }

    /// Allows a hedge of a POST.
    pub(crate) fn overlapping(self) -> Self {
        Self { may_overlap: true, ..self }
    }

    /// Lets a request on the keys of a group go straight to a replica.
    pub(crate) fn within(self, group: Option<KeyGroup<'_>>) -> Self {
        Self { token: group.map(KeyGroup::token), ..self }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<Cow<'static, str>>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    pub(crate) fn with_headers(self, headers: &[(String, String)]) -> Self {
        headers.iter().fold(self, |request, (name, text)| request.header(name.clone(), text))
    }

    pub(crate) fn has_header(&self, name: &str) -> bool {
        self.headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name))
    }

    /// Adds a header if it has a value.
    #[must_use]
    pub fn optional(self, name: &'static str, value: Option<&str>) -> Self {
        value.into_iter().fold(self, |request, value| request.header(name, value))
    }

    /// Adds a parameter to the query if it has a value. Nodes of earlier releases refuse those that they do not know.
    #[must_use]
    pub fn query(mut self, name: &str, value: Option<&str>) -> Self {
        if let Some(value) = value {
            let mark = if self.path.contains('?') { "&" } else { "?" };
            self.path.extend([mark, name, "=", &encoded(value)]);
        }
        self
    }

    /// Adds a flag to the query if it is set.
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

    /// Marks a POST that changes nothing, so that its outcome is never in doubt.
    #[must_use]
    pub fn only_reading(self) -> Self {
        Self { is_write: false, ..self }
    }
}

/// Percent-encodes a bucket name or a query parameter.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NAME).to_string()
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
