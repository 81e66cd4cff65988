//! The request handlers, and the [`table`] that says which request goes to which handler.
//!
//! A handler is an async function that takes a [`Call`] from the router, and returns a response or a [`Problem`].

pub(crate) mod admin;
pub(crate) mod bulk;
pub(crate) mod cluster;
pub(crate) mod console;
pub(crate) mod index;
pub(crate) mod kv;
pub(crate) mod openapi;
pub(crate) mod route;
pub(crate) mod table;

use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Response};
use http_body_util::Full;

use crate::admission::Permit;
use crate::connection::unread_body::RequestBody;
use crate::problem::Problem;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// The argument of every handler: a request that the router has authorised and admitted.
pub(crate) struct Call<'a> {
    pub(crate) state: &'a Arc<HttpState>,
    pub(crate) parts: &'a Parts,
    /// Where to look for a [rarely used](crate::request::rare_headers) header. These are the request's headers if it
    /// has any such header, and otherwise an empty map, in which a lookup is cheaper.
    pub(crate) rare: &'a HeaderMap,
    /// The request body, which has not been read yet.
    pub(crate) incoming: &'a mut RequestBody,
    /// The path from the route's first variable on, still percent-encoded: `fruit/apple` for `/v1/kv/fruit/apple`.
    pub(crate) rest: &'a str,
    /// The request id.
    pub(crate) id: &'a str,
    pub(crate) timing: &'a mut RequestTiming,
    /// Counts the request towards the node's limit on concurrent requests of its class, until it is dropped. A handler
    /// that streams its response moves it into the stream.
    pub(crate) permit: &'a mut Permit,
}

/// The result of a handler that does not stream its response.
pub(crate) type HandlerResult = Result<Response<Full<Bytes>>, Problem>;
