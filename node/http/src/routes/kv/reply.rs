//! The result of a successful request on one key, and its HTTP response.
//!
//! Reads and writes return a [`Reply`] rather than a response, because they also serve batches and transactions. A
//! single request ends with [`Reply::into_response`], whereas [`result`](crate::routes::bulk::result) renders a reply
//! as a line.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::Full;
use rondo_storage::versions::{ETag, Sibling};

use crate::mistake::Warning;
use crate::request::conditions::{PREFERENCE_APPLIED, REPRESENTATION};
use crate::request::representation_headers::{add_times, confine, describe};
use crate::request::restoring::WRITTEN;
use crate::routes::kv::documents::CONFLICTS;
use crate::routes::kv::objects::{
    self, ACKS, CONTEXT, EXPIRES, HINTED, IDEMPOTENCY_REPLAYED, QUORUM, SIBLINGS, etag_header, header_text,
};
use crate::routes::kv::siblings;

/// The number of headers in a usual response. Room for them is reserved, so that the map does not have to grow.
const HEADERS_USUAL: usize = 12;

/// What a read has found, or a write has done. The default is that of an operation without effect.
#[derive(Default)]
pub(crate) struct Reply {
    pub(crate) payload: Payload,
    pub(crate) etag: Option<ETag>,
    /// The token for `Rondo-Context`, which the client sends with its next write.
    pub(crate) context: Option<String>,
    pub(crate) acks: Option<Acks>,
    /// The number of versions, if some are concurrent.
    pub(crate) siblings: Option<usize>,
    /// The number of a document's conflicts: values of fields that concurrent writes have set, but that are not shown.
    pub(crate) conflicts: usize,
    /// The value's expiry time after a patch, an increment or a renewal. 0 if it has no TTL, and for other requests.
    pub(crate) expires_us: u64,
    /// Whether a write returns the value because the client has sent `Prefer: return=representation`.
    pub(crate) is_representation: bool,
    /// Whether the write is a retry, and gets the result of an earlier attempt with the same `Idempotency-Key`.
    pub(crate) is_replayed: bool,
    pub(crate) warning: Option<Warning>,
    /// When the key was last written. Only an operator who is restoring the bucket gets this.
    pub(crate) written: Option<Box<HeaderValue>>,
}

/// The body of a reply, which also determines its status.
#[derive(Default)]
pub(crate) enum Payload {
    #[default]
    Nothing,
    Value(Sibling),
    /// A 304: the client already has this version or, with `None`, the list of all versions.
    Unchanged(Option<Sibling>),
    /// All versions, encoded in this media type.
    List(HeaderValue, Bytes),
    /// The result of an increment.
    Sum(i64),
}

/// How many replicas have acknowledged the request.
#[derive(Clone, Copy)]
pub(crate) struct Acks {
    pub(crate) count: u8,
    /// The replication factor.
    pub(crate) n: u8,
    /// The number of durable hints for replicas that have missed the write.
    pub(crate) hinted: u8,
    /// Whether the quorum was sloppy rather than strict.
    pub(crate) sloppy: bool,
}

impl Reply {
    pub(crate) fn status(&self) -> StatusCode {
        match self.payload {
            Payload::Nothing => StatusCode::NO_CONTENT,
            Payload::Unchanged(_) => StatusCode::NOT_MODIFIED,
            Payload::Value(_) | Payload::List(..) | Payload::Sum(_) => StatusCode::OK,
        }
    }

    pub(crate) fn into_response(self) -> Response<Full<Bytes>> {
        let status = self.status();
        let mut headers = HeaderMap::with_capacity(HEADERS_USUAL);
        let body = self.payload.into_body(&mut headers);

        // The key's versions, and the quorum that has reported them.
        if let Some(count) = self.siblings {
            headers.insert(SIBLINGS, count.into());
        }
        if let Some(acks) = self.acks {
            acks.add_to(&mut headers);
        }
        if let Some(etag) = self.etag {
            let (name, value) = etag_header(etag.as_str());
            headers.insert(name, value);
        }
        if let Some(token) = self.context {
            headers.insert(CONTEXT, header_text(token));
        }
        if self.conflicts > 0 {
            headers.insert(CONFLICTS, self.conflicts.into());
        }
        if self.expires_us != 0 {
            headers.insert(EXPIRES, header_text(siblings::rfc3339(self.expires_us)));
        }

        // How the request was handled.
        if self.is_representation {
            headers.insert(PREFERENCE_APPLIED, HeaderValue::from_static(REPRESENTATION));
        }
        if self.is_replayed {
            headers.insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
        }
        if let Some(written) = self.written {
            headers.insert(WRITTEN, *written);
        }
        if let Some(warning) = self.warning {
            warning.add_to(&mut headers);
        }

        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        response
    }
}

impl Payload {
    /// Returns the body, and adds the headers that describe it. For a stored value, `confine` also adds the headers
    /// that keep a browser from running it as a page of this node.
    fn into_body(self, headers: &mut HeaderMap) -> Bytes {
        match self {
            Self::Nothing | Self::Unchanged(None) => Bytes::new(),
            Self::Value(version) => {
                describe(headers, &version);
                confine(headers, &version);
                version.value.unwrap_or_default()
            }
            Self::Unchanged(Some(version)) => {
                add_times(headers, &version);
                confine(headers, &version);
                Bytes::new()
            }
            Self::List(content_type, body) => {
                headers.insert(CONTENT_TYPE, content_type);
                body
            }
            Self::Sum(sum) => {
                headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
                format!("{sum}\n").into()
            }
        }
    }
}

impl Acks {
    fn add_to(self, headers: &mut HeaderMap) {
        headers.insert(ACKS, objects::acks(self.count, self.n));
        headers.insert(QUORUM, objects::quorum_kind_header(self.sloppy));
        if self.hinted > 0 {
            headers.insert(HINTED, u16::from(self.hinted).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_client_has_is_not_sent_again() {
        use rondo_storage::versions::{ActorId, Dot, Metadata};
        let dot = Dot { actor: ActorId(1), counter: 1 };
        let sibling = Sibling { dot, value: Some(Bytes::from_static(b"v")), metadata: Metadata::default() };
        let response = |payload| Reply { payload, ..Reply::default() }.into_response();
        assert_eq!(response(Payload::Value(sibling.clone())).headers()[CONTENT_TYPE], siblings::DEFAULT_TYPE);
        let unchanged = response(Payload::Unchanged(Some(sibling)));
        assert_eq!(unchanged.status(), StatusCode::NOT_MODIFIED);
        assert!(!unchanged.headers().contains_key(CONTENT_TYPE) && unchanged.headers().contains_key("last-modified"));
    }
}
