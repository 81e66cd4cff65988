//! The handlers, and the [`table`] that says which request goes to which.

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

/// What a handler gets: a request that has the scope of its route, and was admitted.
pub(crate) struct Call<'a> {
    pub(crate) state: &'a Arc<HttpState>,
    pub(crate) parts: &'a Parts,
    /// The headers in which to look for a [rare](crate::request::rare_headers) one.
    pub(crate) rare: &'a HeaderMap,
    pub(crate) incoming: &'a mut RequestBody,
    /// The path from the first variable of the route on, percent-encoded.
    pub(crate) rest: &'a str,
    pub(crate) id: &'a str,
    pub(crate) timing: &'a mut RequestTiming,
    /// The permit for the class of the route. A handler whose response is a stream takes it along.
    pub(crate) permit: &'a mut Permit,
}

/// The result of a handler whose response is in one piece.
pub(crate) type HandlerResult = Result<Response<Full<Bytes>>, Problem>;
