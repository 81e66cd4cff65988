//! The router, which does everything that all requests have in common.
//!
//! A connection calls [`Http::answer`] for each request that hyper has parsed. The router then:
//!
//! 1. looks up the request's route in the [table](crate::routes::table), and gives the request an id;
//! 2. checks the common headers and the access token, and admits the request unless the node is overloaded;
//! 3. runs the route's handler, and turns a [`Problem`] or a panic into an error response;
//! 4. adds the common response headers, and records the request in the logs and metrics.
//!
//! Most requests have only a few usual headers, such as `Host`, `Content-Type` and `Rondo-Context`. Every other header
//! is *rare*. To save look-ups, [`RareHeaders`] checks once whether a request has any rare header. If it has none,
//! `rare.are_sent()` is false and `rare.among(headers)` returns an empty map. Otherwise that returns `headers` itself.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, HeaderName, ORIGIN};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body as _, Incoming};
use rondo_coordinator::Outcome;
use rondo_server::Service;
use rondo_server::panics::contained;
use rondo_traces::Span;
use serde::Serialize;
use tokio::time::Instant;
use tower::BoxError;

use crate::admission::Permit;
use crate::auth::audit::{AuditNote, AuditedRequest};
use crate::auth::{access, cluster, cross_origin, hosts, proxies};
use crate::connection::unread_body::{self, RequestBody, UnreadBody};
use crate::mistake::{Mistakes, Warning};
use crate::problem::{Kind, Problem};
use crate::request::rare_headers::RareHeaders;
use crate::request::{aliases, body, min_version, path, restoring, write_headers};
use crate::routes::Call;
use crate::routes::bulk::compress;
use crate::routes::kv::objects;
use crate::routes::route::{Route, RouteMatch};
use crate::state::{HttpState, SharedHttpState};
use crate::telemetry::metrics::Operation;
use crate::telemetry::request_id::{IdempotencyKey, X_REQUEST_ID};
use crate::telemetry::request_timing::RequestTiming;
use crate::telemetry::slow;
use crate::telemetry::trace::TraceParent;

/// Path prefix of objects. The rest of the path is bucket and key.
pub(crate) const OBJECTS: &str = "/v1/kv/";

const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The body of a response: in one piece (left), or a stream (right).
pub(crate) type Body = Either<Full<Bytes>, Stream>;
pub(crate) type Stream = UnsyncBoxBody<Bytes, io::Error>;

/// Erases the type of a body, so that different kinds of body can be sent as a [`Stream`].
pub(crate) fn boxed(body: impl hyper::body::Body<Data = Bytes, Error = BoxError> + Send + 'static) -> Stream {
    body.map_err(io::Error::other).boxed_unsync()
}

/// The HTTP server of one worker.
pub struct Http {
    state: Arc<HttpState>,
}

impl Http {
    /// Creates the server for a worker's service.
    pub fn new(service: Arc<Service>, shared: Arc<SharedHttpState>) -> Arc<Self> {
        Arc::new(Self { state: Arc::new(HttpState::new(service, shared)) })
    }

    pub(crate) fn state(&self) -> &HttpState {
        &self.state
    }

    /// Answers one request, with CORS headers and compression if the client wants them.
    ///
    /// The future is boxed, because hyper keeps room for it on every connection, also on idle ones.
    pub(crate) fn answer(
        &self,
        mut request: Request<Incoming>,
        client: Option<SocketAddr>,
    ) -> BoxFuture<'_, Response<Body>> {
        // Removes a trailing slash from the path of a read. `/v1/kv/fruit/` then lists the bucket, and counts as a
        // likely mistake, because the client may have meant to append a key.
        if let Some(mistake) = path::drop_last_slash(&mut request) {
            Mistakes::add(request.extensions_mut(), mistake);
        }

        // `found` is the result of the look-up in the route table. If there is no such route, `admit` reports that.
        let found = RouteMatch::of(request.method(), request.uri().path());
        // If the route is audited, this attaches the client's address and the action to the request.
        AuditedRequest::begin(&mut request, client, found.audit());

        let headers = request.headers();
        let cors_layer = match &self.state.shared.cross_origin {
            Some(layer) if headers.contains_key(ORIGIN) => Some(layer),
            _ => None,
        };
        let may_be_long = matches!(found.metric(), Operation::List | Operation::Batch | Operation::Transaction);
        let compresses = may_be_long && headers.contains_key(ACCEPT_ENCODING);

        // Most requests need neither layer.
        if cors_layer.is_none() && !compresses {
            return Box::pin(self.answer_uncompressed(request, found));
        }

        // CORS wraps compression, which wraps the handler.
        Box::pin(async move {
            let plain = |request| async { self.answer_uncompressed(request, found).await.map(boxed) };
            let compressed = |request| async {
                if compresses { compress::compressed(request, plain).await } else { plain(request).await }
            };

            let response = match cors_layer {
                Some(layer) => cross_origin::answered(layer, request, compressed).await,
                None => compressed(request).await,
            };
            response.map(Either::Right)
        })
    }

    /// Handles a request from its id to its metrics, which is everything but CORS and compression.
    async fn answer_uncompressed(&self, request: Request<Incoming>, found: RouteMatch) -> Response<Body> {
        let began = Instant::now();
        let rare = RareHeaders::of(request.headers());
        let operation = found.metric();

        // Identify the request, and continue the client's trace if it has sent one.
        let parent = TraceParent::read(rare.among(request.headers()));
        let id = self.state.ids().request_id_for(rare.among(request.headers()), parent);
        // `trace_position` identifies the parent for the spans of further work: this node's span if it records one, and
        // otherwise the client's.
        let mut span = begin_span(operation, parent);
        let trace_position = span.as_deref().map(Span::place).or(parent.map(TraceParent::place));
        let mut timing = RequestTiming::new(trace_position, &id);

        // The note writes to the audit log when it is dropped, so a request that is cancelled is recorded too.
        let service = self.state.service();
        let audited = request.extensions().get::<Arc<AuditedRequest>>().cloned();
        let mut audit_note = audited.map(|request| AuditNote { request, service, request_id: &id, status: None });

        let is_read = request.method().is_safe();
        let is_head = request.method() == Method::HEAD;
        let (mut parts, incoming) = request.into_parts();
        // `unread` later receives the part of the body that the handler leaves unread.
        let (mut incoming, unread) = unread_body::wrap_body(&parts, rare, incoming);

        // These two are declared outside the block, because an error response gets them too.
        let mut confirmed_cluster_id = None;
        let mut warnings = Vec::new();

        // `contained` catches a panic, so that it ends only this request.
        let handling = contained(&id, async {
            if rare.are_sent() {
                // Translate other spellings of Rondo's headers, such as `X-Rondo-W`. Then refuse the request if its
                // `Rondo-Cluster` names another cluster. If it names this one, the response repeats the id.
                aliases::translate(&self.state, &mut parts, found);
                confirmed_cluster_id = cluster::confirm(&mut parts.headers, || service.cluster_id())?;
            }

            let (route, mut permit) = self.admit(&mut parts, &mut incoming, found, rare)?;

            // Likely mistakes, such as an empty key, become warnings. A bucket with the property `strict` refuses them
            // instead.
            if let Some(mistakes) = parts.extensions.get::<Arc<Mistakes>>() {
                let bucket = found.bucket(parts.uri.path()).map(|name| service.bucket(&name));
                warnings = mistakes.check(bucket.as_deref())?;
            }

            // This route's handler would ignore a body, so `body::refuse` fails unless the body turns out to be empty.
            if route.refuses_body() && !incoming.is_end_stream() {
                let checked = Box::pin(body::refuse(&mut incoming, self.state.limits().body_stall())).await;
                checked.map_err(|refusal| route.explain_body(refusal))?;
            }

            let handler = route.handler.answer(Call {
                state: &self.state,
                parts: &parts,
                rare: rare.among(&parts.headers),
                incoming: &mut incoming,
                rest: found.rest(parts.uri.path()),
                id: &id,
                timing: &mut timing,
                permit: &mut permit,
            });
            handler.await
        });
        let handled = handling.await;

        // Dropping the body hands the part that the handler has not read over to `unread`.
        drop(incoming);

        let mut result = handled.unwrap_or_else(|panicked| Err(panicked.into()));
        // A retry that is turned away or times out has not found out whether an earlier attempt has committed. So
        // `of_retry` changes the outcome in such an error from "not applied" to "unknown".
        if matches!(operation, Operation::Transaction) && IdempotencyKey::marks_retry(&parts.headers) {
            result = result.map_err(Problem::of_retry);
        }

        let mut response = response_of(result, warnings, &id);
        if is_head {
            drop_body(&mut response);
        }

        // In HTTP/1, the unread rest of a body blocks the connection's next request. So it is read and discarded, or
        // the connection is closed.
        if let Some(rest) = unread.and_then(UnreadBody::rest) {
            Box::pin(rest.finish_request(&mut response)).await;
        }

        // Record the request in the trace and the logs.
        let took = began.elapsed();
        let status = response.status().as_u16();
        if let Some(span) = &mut span {
            span.note("http.response.status_code", i64::from(status));
            span.note("rondo.request_id", id.clone());
        }
        if operation.is_of_objects() {
            tracing::debug!(request_id = id, trace = timing.trace_text(), operation = operation.name(), status, ?took);
            response.headers_mut().insert(SERVER_TIMING, timing.server_timing(took));
        }
        slow::log(&self.state, &id, operation, status, took, &timing);

        if let Some(note) = &mut audit_note {
            note.status = Some(status);
        }
        drop(audit_note);

        // Add the headers that are common to all routes.
        if is_read {
            proxies::forbid_caching(response.headers_mut());
        }
        if let Some(cluster_id) = confirmed_cluster_id {
            response.headers_mut().insert(cluster::CLUSTER, cluster_id);
        }
        response.headers_mut().insert(X_REQUEST_ID, objects::header_text(id));

        // `shard` holds this worker's counters for the metrics.
        self.state.shard.record(operation, status, took);
        response
    }

    /// Runs the checks that all routes have in common. Returns the route, and a permit that counts the request towards
    /// the node's limits until it is dropped.
    fn admit(
        &self,
        parts: &mut Parts,
        body: &mut RequestBody,
        found: RouteMatch,
        rare: RareHeaders,
    ) -> Result<(&'static Route, Permit), Problem> {
        tracing::trace!(target: "rondo::step", "route {} {}", parts.method, parts.uri);
        let state = &self.state;

        check_host(&parts.headers, parts.version)?;
        // Refuses a host name that the setting `allowed_hosts` excludes, which protects against DNS rebinding.
        hosts::check(&state.shared.allowed_hosts, parts)?;
        check_expectation(rare.among(&parts.headers))?;
        // Refuses a POST that another site's page has made a browser send, such as that of a form.
        cross_origin::check_post(&state.shared.cors_origins, parts)?;
        // Checks the access token, and that it permits this route.
        let client = access::check(state, parts, found)?;

        // A node that is not in a cluster yet has no `view` of the ring, and an empty catalogue. A handler would take
        // that to mean that no bucket has properties of its own, so none may run (Y5).
        if found.needs_cluster() && state.service().view().is_none() {
            let problem = state.not_ready();
            return Err(if parts.method.is_safe() { problem } else { problem.outcome(Outcome::NotApplied) });
        }

        if rare.are_sent() {
            // Refuses a path that a proxy has altered.
            proxies::check_path(parts)?;
            // Refuses a header that the handler of a write would ignore.
            write_headers::check(parts, body)?;
            // Refuses the request if the cluster version is below `Rondo-Min-Version`.
            min_version::check(state, &mut parts.headers)?;
            // Moves `Rondo-Restoring`, which marks a restore from a backup, into the request's extensions.
            restoring::take(parts)?;
        }

        let route = found.route(parts.uri.path())?;
        // The route's class selects a limit on concurrent requests. At that limit, `admit` returns a 429.
        let permit = state.admit(route.class, &client)?;
        Ok((route, permit))
    }
}

/// Begins the span of a request that is traced. Only requests on objects can be.
#[inline]
fn begin_span(operation: Operation, parent: Option<TraceParent>) -> Option<Box<Span>> {
    if !operation.is_of_objects() {
        return None;
    }
    Span::begin(operation.name(), parent.map(TraceParent::place)).map(Box::new)
}

/// The response for a handler's result, with the warnings about the client's likely mistakes.
#[inline]
fn response_of(result: Result<Response<Body>, Problem>, warnings: Vec<Warning>, request_id: &str) -> Response<Body> {
    let mut response = result.unwrap_or_else(|problem| problem.respond(request_id).map(Either::Left));
    for warning in warnings {
        warning.add_to(response.headers_mut());
    }
    response
}

/// Turns a GET response into a HEAD response, which has no body but still states the body's length.
fn drop_body(response: &mut Response<Body>) {
    let body = std::mem::replace(response.body_mut(), Either::Left(Full::default()));

    // The body of a 304 is empty, so its length is not the length of the value.
    if let Some(length) = body.size_hint().exact()
        && response.status() != StatusCode::NOT_MODIFIED
    {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
}

/// Requires exactly one `Host`. HTTP/1.0 may omit it, as some health checkers do. HTTP/2 has `:authority` instead.
fn check_host(headers: &HeaderMap, version: Version) -> Result<(), Problem> {
    let detail = match headers.get_all(HOST).iter().count() {
        1 => return Ok(()),
        0 if [Version::HTTP_10, Version::HTTP_2].contains(&version) => return Ok(()),
        0 => "the request has no Host header",
        _ => "the request has more than one Host header",
    };
    Err(Problem::new(Kind::BadRequest, detail).naming("Host", "").closing())
}

/// Refuses any `Expect` header other than `100-continue`.
fn check_expectation(headers: &HeaderMap) -> Result<(), Problem> {
    let is_unknown = |value: &&HeaderValue| !value.as_bytes().eq_ignore_ascii_case(b"100-continue");
    let Some(value) = headers.get_all(EXPECT).iter().find(is_unknown) else { return Ok(()) };

    let shown = String::from_utf8_lossy(value.as_bytes());
    let problem = Problem::new(Kind::ExpectationFailed, "Expect: only 100-continue is supported");
    Err(problem.naming("Expect", &shown).allowing("100-continue").closing())
}

/// Serialises one of the public API's types as JSON.
pub(crate) fn json_text(body: &impl Serialize) -> String {
    serde_json::to_string(body).expect("the public shapes have string keys and plain values")
}

/// A 200 response with a line of JSON.
pub(crate) fn json(body: &impl Serialize) -> Response<Full<Bytes>> {
    let mut bytes = json_text(body).into_bytes();
    bytes.push(b'\n');
    with_type("application/json", bytes)
}

/// A 200 response with a body of this content type.
pub(crate) fn with_type(content_type: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_host_is_needed() {
        let mut headers = HeaderMap::new();
        let refused = |headers: &HeaderMap, version| check_host(headers, version).err().map(|problem| problem.kind());
        assert_eq!(refused(&headers, Version::HTTP_11), Some(Kind::BadRequest));
        assert_eq!(refused(&headers, Version::HTTP_10), None);
        headers.append(HOST, HeaderValue::from_static("a"));
        assert_eq!(refused(&headers, Version::HTTP_11), None);
        headers.append(HOST, HeaderValue::from_static("a"));
        assert_eq!(refused(&headers, Version::HTTP_10), Some(Kind::BadRequest));
    }

    #[test]
    fn one_expectation_is_known() {
        let mut headers = HeaderMap::new();
        headers.append(EXPECT, HeaderValue::from_static("100-Continue"));
        assert!(check_expectation(&headers).is_ok());
        headers.append(EXPECT, HeaderValue::from_static("tea"));
        assert_eq!(check_expectation(&headers).unwrap_err().kind(), Kind::ExpectationFailed);
    }
}
