//! The router: gives each request an id, passes it to its handler and counts it.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::routing::{MethodRouter, delete, get, post};
use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, HeaderName, ORIGIN};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Version};
use http_body_util::{Either, Full};
use hyper::body::{Body as _, Incoming};
use rondo_server::Service;
use rondo_server::panics::contained;
use rondo_traces::Span;
use serde::Serialize;
use tokio::time::Instant;
use tower::ServiceExt;

use crate::auth::audit::{AuditNote, AuditedRequest};
use crate::auth::{access, cross_origin, hosts, proxies};
use crate::connection::unread_body::{self, RequestBody};
use crate::problem::{Kind, Problem};
use crate::request::{path, write_headers};
use crate::routes::admin::{buckets, repair, tokens};
use crate::routes::bulk::{batch, compress, delete_many, listing, watch};
use crate::routes::cluster::{events, health, hints, local, nodes, partitions, replicas, ring, staleness, transfers};
use crate::routes::console::{self, CONSOLE};
use crate::routes::kv::objects::HandlerResult;
use crate::routes::kv::{objects, terraform};
use crate::routes::{admin, cluster, index, openapi};
use crate::state::{HttpState, SharedHttpState};
use crate::telemetry::metrics::{Operation, Shard};
use crate::telemetry::request_timing::RequestTiming;
use crate::telemetry::trace::TraceParent;

/// Path prefix of objects. The rest of the path is bucket and key.
pub(crate) const OBJECTS: &str = "/v1/kv/";

const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The body of a response: from an object handler (left), or from axum (right).
pub(crate) type Body = Either<Full<Bytes>, axum::body::Body>;

/// The HTTP server of one worker.
pub struct Http {
    state: Arc<HttpState>,
    shard: Arc<Shard>,
    router: Router,
}

impl Http {
    /// Creates the server for a worker's service.
    pub fn new(service: Arc<Service>, shared: Arc<SharedHttpState>) -> Arc<Self> {
        let shard = shared.counters.shard();
        let state = Arc::new(HttpState::new(service, shared));
        let router = router().with_state(state.clone());
        Arc::new(Self { state, shard, router })
    }

    pub(crate) fn state(&self) -> &HttpState {
        &self.state
    }

    /// Answers one request, with CORS headers and compression if the client wants them.
    pub(crate) async fn answer(&self, mut request: Request<Incoming>) -> Response<Body> {
        path::drop_last_slash(&mut request);
        let headers = request.headers();
        let cross_origin = self.state.shared.cross_origin.as_ref().filter(|_| headers.contains_key(ORIGIN));
        let is_long = matches!(operation(request.method(), request.uri().path()), Operation::List | Operation::Batch);
        let compresses = is_long && headers.contains_key(ACCEPT_ENCODING);
        if cross_origin.is_none() && !compresses {
            return self.answer_uncompressed(request).await;
        }
        let plain = |request| async { self.answer_uncompressed(request).await.map(axum::body::Body::new) };
        let compressed = |request| async {
            if compresses { compress::compressed(request, plain).await } else { plain(request).await }
        };
        let response = match cross_origin {
            Some(layer) => cross_origin::answered(layer, request, compressed).await,
            None => compressed(request).await,
        };
        response.map(Either::Right)
    }

    async fn answer_uncompressed(&self, request: Request<Incoming>) -> Response<Body> {
        let began = Instant::now();
        let parent = TraceParent::read(request.headers());
        let id = self.state.ids().request_id_for(request.headers(), parent);
        let operation = operation(request.method(), request.uri().path());
        let begin_span = || Span::begin(operation.name(), parent.map(TraceParent::place));
        let mut span = operation.is_of_objects().then(begin_span).flatten();
        let place = span.as_ref().map(Span::place).or(parent.map(TraceParent::place));
        let mut timing = RequestTiming::new(place, &id);
        let audited = request.extensions().get::<Arc<AuditedRequest>>().cloned();
        let service = self.state.service();
        let mut audited = audited.map(|request| AuditNote { request, service, request_id: &id, status: None });
        let is_read = request.method().is_safe();
        let is_http_1 = request.version() < Version::HTTP_2;
        let (request, unread) = unread_body::wrap_body(request);
        let routed = contained(&id, self.route(request, &id, &mut timing)).await;
        let mut response = routed.unwrap_or_else(|panicked| Problem::from(panicked).respond(&id).map(Either::Left));
        if let Some(unread) = unread {
            unread.finish_request(&mut response).await;
        }
        let took = began.elapsed();
        if let Some(span) = &mut span {
            span.note("http.response.status_code", i64::from(response.status().as_u16()));
            span.note("rondo.request_id", id.clone());
        }
        if operation.is_of_objects() {
            let status = response.status().as_u16();
            tracing::debug!(request_id = id, trace = timing.trace_text(), operation = operation.name(), status, ?took);
            response.headers_mut().insert(SERVER_TIMING, timing.server_timing(took));
            // A load balancer sends only new connections elsewhere.
            if service.is_drained() && is_http_1 {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
        }
        if operation.is_of_one_object() {
            let status = response.status().as_u16();
            self.state.shared.slow.note(took, service.now(), |omitted| {
                let (operation, steps) = (operation.name(), timing.steps.as_deref());
                let (trace, upload, quorum) = (timing.trace_text(), timing.body, timing.quorum);
                tracing::warn!(
                    request_id = id,
                    trace,
                    operation,
                    status,
                    ?took,
                    ?upload,
                    ?quorum,
                    steps,
                    omitted,
                    "slow request"
                );
            });
        }
        if let Some(note) = &mut audited {
            note.status = Some(response.status().as_u16());
        }
        drop(audited);
        if is_read {
            proxies::forbid_caching(response.headers_mut());
        }
        response.headers_mut().insert(X_REQUEST_ID, objects::header_text(id));
        self.shard.record(operation, response.status().as_u16(), took);
        response
    }

    async fn route(&self, mut request: Request<RequestBody>, id: &str, timing: &mut RequestTiming) -> Response<Body> {
        tracing::trace!(target: "rondo::step", "route {} {}", request.method(), request.uri());
        let checked = check_host(request.headers(), request.version())
            .and_then(|()| hosts::check(&self.state.shared.allowed_hosts, &request))
            .and_then(|()| check_expectation(request.headers()))
            .and_then(|()| cross_origin::check_post(&self.state.shared.cors_origins, &request));
        match checked.and_then(|()| access::check(&self.state, &request)) {
            Err(problem) => return problem.respond(id).map(Either::Left),
            Ok(None) => {}
            // The handlers of many keys and buckets check each of them.
            Ok(Some(sender)) => drop(request.extensions_mut().insert(sender)),
        }
        if let Err(problem) = proxies::check_path(&request).and_then(|()| write_headers::check(&mut request)) {
            return problem.respond(id).map(Either::Left);
        }
        if let Some(rest) = request.uri().path().strip_prefix(OBJECTS) {
            if is_of_many_keys(request.method(), rest) {
                let answer = self.answer_many_keys(request, id, timing).await;
                return answer.unwrap_or_else(|problem| problem.respond(id).map(Either::Left));
            }
            let (parts, incoming) = request.into_parts();
            let method = parts.method.clone();
            let answer = objects::answer(&self.state, parts, incoming, timing).await;
            return in_one_piece(answer, &method, id);
        }
        if request.uri().path().starts_with(terraform::STATES) {
            let (parts, incoming) = request.into_parts();
            let answer = terraform::answer(&self.state, &parts, incoming, timing).await;
            return in_one_piece(answer, &parts.method, id);
        }
        if request.uri().path() == batch::PATH {
            let answer = batch::answer(&self.state, request, id, timing).await;
            return answer.unwrap_or_else(|problem| problem.respond(id).map(Either::Left));
        }
        let mut response = match self.router.clone().oneshot(request).await {
            Ok(response) => response,
            Err(impossible) => match impossible {},
        };
        match response.extensions_mut().remove::<Problem>() {
            Some(problem) => problem.respond(id).map(Either::Left),
            None => response.map(Either::Right),
        }
    }

    async fn answer_many_keys(
        &self,
        request: Request<RequestBody>,
        id: &str,
        timing: &mut RequestTiming,
    ) -> Result<Response<Body>, Problem> {
        let bucket = path::bucket(request.uri().path().strip_prefix(OBJECTS).unwrap_or_default())?;
        let (parts, _) = request.into_parts();
        match parts.method {
            Method::DELETE => delete_many::answer(&self.state, bucket, &parts, id, timing).await,
            _ => listing::answer(&self.state, bucket, &parts, id, timing).await,
        }
    }
}

/// A route: its path template, its methods for `Allow`, and its handlers.
struct Route(&'static str, &'static str, MethodRouter<Arc<HttpState>>);

const READ: &str = "GET, HEAD";

/// All routes except `/v1/kv`, `/v1/terraform` and `/v1/batch`. `openapi.json` describes each of them.
fn routes() -> [Route; 44] {
    let bucket = get(buckets::read).put(buckets::set).delete(buckets::reset);
    [
        Route("/", READ, get(index::page)),
        Route(CONSOLE, READ, get(console::page)),
        Route("/ui/{file}", READ, get(console::part)),
        Route("/v1/partitions", READ, get(partitions::read)),
        Route("/livez", READ, get(health::live)),
        Route("/readyz", READ, get(health::ready)),
        Route("/metrics", READ, get(health::metrics)),
        Route("/openapi.json", READ, get(openapi::document)),
        Route("/v1/buckets", READ, get(buckets::list)),
        Route("/v1/buckets/{bucket}", "GET, HEAD, PUT, DELETE", bucket),
        Route("/v1/watch/{bucket}", READ, get(watch::watch)),
        Route("/v1/tokens", "GET, HEAD, POST", get(tokens::list).post(tokens::create)),
        Route("/v1/tokens/{name}", "DELETE", delete(tokens::revoke)),
        Route("/v1/cluster", READ, get(cluster::read)),
        Route("/v1/nodes", READ, get(nodes::read)),
        Route("/v1/ring", READ, get(ring::read)),
        Route("/v1/hints", READ, get(hints::read)),
        Route("/v1/staleness", READ, get(staleness::read)),
        Route("/v1/repair", READ, get(repair::read)),
        Route("/v1/transfers", READ, get(transfers::read)),
        Route("/v1/events", READ, get(events::read)),
        Route("/v1/admin/repair", "POST", post(repair::begin)),
        Route("/v1/admin/log", "GET, HEAD, POST", get(admin::log::read).post(admin::log::set)),
        Route("/v1/admin/join", "POST", post(admin::plan_join)),
        Route("/v1/admin/leave", "POST", post(admin::change::<admin::Leave>)),
        Route("/v1/admin/stay", "POST", post(admin::change::<admin::Stay>)),
        Route("/v1/admin/remove", "POST", post(admin::change::<admin::Remove>)),
        Route("/v1/admin/replace", "POST", post(admin::change::<admin::Replace>)),
        Route("/v1/admin/weight", "POST", post(admin::change::<admin::Weight>)),
        Route("/v1/admin/zone", "POST", post(admin::change::<admin::Zone>)),
        Route("/v1/admin/drain", "POST", post(admin::drain)),
        Route("/v1/admin/upgrade", "POST", post(admin::upgrade::command)),
        Route("/v1/admin/recover", "POST", post(admin::recover)),
        Route("/v1/admin/backup", "GET, HEAD, POST", get(admin::backup::last).post(admin::backup::note)),
        Route("/v1/admin/backup/{partition}", "POST", post(admin::backup::page)),
        Route("/v1/admin/backup/definitions", "GET, HEAD", get(admin::backup::definitions)),
        Route("/v1/admin/tokens", "POST", post(tokens::restore)),
        Route("/v1/admin/backups", "GET, HEAD, POST", get(admin::backup::list).post(admin::backup::begin)),
        // The first two of each kind have no key. The handlers refuse them with a 400.
        Route("/v1/local/{bucket}", READ, get(local::read)),
        Route("/v1/local/{bucket}/", READ, get(local::read)),
        Route("/v1/local/{bucket}/{*key}", READ, get(local::read)),
        Route("/v1/replicas/{bucket}", READ, get(replicas::read)),
        Route("/v1/replicas/{bucket}/", READ, get(replicas::read)),
        Route("/v1/replicas/{bucket}/{*key}", READ, get(replicas::read)),
    ]
}

/// The response to a request on a single object or state.
fn in_one_piece(answer: HandlerResult, method: &Method, id: &str) -> Response<Body> {
    let mut response = answer.unwrap_or_else(|problem| problem.respond(id));
    if method == Method::HEAD {
        set_empty_length(&mut response);
    }
    response.map(Either::Left)
}

/// Adds `Content-Length: 0` to an empty response to HEAD, where hyper omits it.
fn set_empty_length(response: &mut Response<Full<Bytes>>) {
    if response.status() != StatusCode::NOT_MODIFIED && response.body().is_end_stream() {
        response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
}

fn router() -> Router<Arc<HttpState>> {
    let add = |router: Router<Arc<HttpState>>, Route(path, methods, handlers)| {
        router.route(path, handlers.fallback(async move || objects::not_allowed(methods)))
    };
    let other_spelling = Route(console::WITHOUT_SLASH, READ, get(console::page_without_slash));
    routes().into_iter().chain([other_spelling]).fold(Router::new(), add).fallback(not_found)
}

async fn not_found(request: Request) -> Problem {
    let path = shown_path(&request);
    Problem::new(Kind::NoSuchRoute, format!("there is no {path}; objects are at {OBJECTS}{{bucket}}/{{key}}"))
}

fn shown_path(request: &Request) -> String {
    request.uri().path().chars().take(100).collect()
}

/// Requires exactly one `Host`. HTTP/1.0 may omit it, as some health checkers do. HTTP/2 has `:authority` instead.
fn check_host(headers: &HeaderMap, version: Version) -> Result<(), Problem> {
    match headers.get_all(HOST).iter().count() {
        1 => Ok(()),
        0 if [Version::HTTP_10, Version::HTTP_2].contains(&version) => Ok(()),
        0 => Err(Problem::new(Kind::BadRequest, "the request has no Host header").naming("Host", "").closing()),
        _ => Err(Problem::new(Kind::BadRequest, "the request has more than one Host header")
            .naming("Host", "")
            .closing()),
    }
}

fn check_expectation(headers: &HeaderMap) -> Result<(), Problem> {
    let unknown = |value: &&HeaderValue| !value.as_bytes().eq_ignore_ascii_case(b"100-continue");
    let Some(value) = headers.get_all(EXPECT).iter().find(unknown) else { return Ok(()) };
    let shown = String::from_utf8_lossy(value.as_bytes());
    let problem = Problem::new(Kind::ExpectationFailed, "Expect: only 100-continue is supported");
    Err(problem.naming("Expect", &shown).allowing("100-continue").closing())
}

/// Paths that are counted as [`Operation::Cluster`].
const CLUSTER_PATHS: [&str; 8] = [
    "/v1/partitions",
    "/v1/nodes",
    "/v1/cluster",
    "/v1/ring",
    "/v1/staleness",
    "/v1/repair",
    "/v1/transfers",
    "/v1/events",
];

/// Whether this is a request for a listing, or a delete of many keys. `rest` is the path after `/v1/kv/`.
fn is_of_many_keys(method: &Method, rest: &str) -> bool {
    !rest.contains('/') && matches!(*method, Method::GET | Method::HEAD | Method::DELETE)
}

fn operation(method: &Method, path: &str) -> Operation {
    match (path.starts_with(OBJECTS), method) {
        (true, method) if is_of_many_keys(method, &path[OBJECTS.len()..]) => match *method {
            Method::DELETE => Operation::DeleteMany,
            _ => Operation::List,
        },
        (true, &Method::GET | &Method::HEAD) => Operation::Get,
        (true, &Method::PUT) => Operation::Put,
        (true, &Method::DELETE) => Operation::Delete,
        (true, &Method::POST) => Operation::Post,
        (true, &Method::PATCH) => Operation::Patch,
        _ if path == batch::PATH => Operation::Batch,
        _ if path.starts_with(terraform::STATES) => Operation::Terraform,
        _ if path.starts_with("/v1/buckets") => Operation::Bucket,
        _ if CLUSTER_PATHS.contains(&path) => Operation::Cluster,
        _ if path.starts_with(local::LOCAL) || path.starts_with(replicas::REPLICAS) => Operation::Local,
        _ if ["/livez", "/readyz", "/metrics"].contains(&path) => Operation::Probe,
        _ => Operation::Other,
    }
}

/// The JSON of a public shape.
pub(crate) fn json_text(body: &impl Serialize) -> String {
    serde_json::to_string(body).expect("the public shapes have string keys and plain values")
}

/// A 200 response with a line of JSON.
pub(crate) fn json(body: &impl Serialize) -> axum::response::Response {
    let mut bytes = json_text(body).into_bytes();
    bytes.push(b'\n');
    with_type("application/json", bytes)
}

/// A 200 response with a body of this content type.
pub(crate) fn with_type(content_type: &'static str, body: impl Into<Bytes>) -> axum::response::Response {
    let mut response = Response::new(axum::body::Body::from(body.into()));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Every path as `openapi.json` writes it, sorted.
    pub(crate) fn paths() -> Vec<String> {
        let of_router = routes().into_iter().map(|Route(path, ..)| path.replace("{*", "{"));
        let unfinished = |path: &String| {
            [local::LOCAL, replicas::REPLICAS].iter().any(|route| path.starts_with(route)) && !path.ends_with("{key}")
        };
        let others = [
            format!("{OBJECTS}{{bucket}}"),
            format!("{OBJECTS}{{bucket}}/{{key}}"),
            format!("{}{{bucket}}/{{name}}", terraform::STATES),
            batch::PATH.to_owned(),
        ];
        let mut paths: Vec<String> = of_router.filter(|path| !unfinished(path)).chain(others).collect();
        paths.sort_unstable();
        paths
    }

    #[test]
    fn the_documentation_lists_every_route() {
        let page = include_str!("../../../docs/api.md");
        let section = page.split("## Routes").nth(1).and_then(|rest| rest.split("\n## ").next()).unwrap();
        let described = |text: &str, path: &str| {
            // The commands for the members share a row.
            let command = path.strip_prefix("/v1/admin/").unwrap_or(path);
            [path, command].iter().any(|name| ["`", "?"].iter().any(|end| text.contains(&format!("`{name}{end}"))))
        };
        for path in paths() {
            assert!(described(section, &path), "{path} is not in docs/api.md");
        }
    }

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

    #[test]
    fn every_route_of_the_contract_is_counted_as_what_it_is() {
        assert_eq!(operation(&Method::HEAD, "/v1/kv/b/k"), Operation::Get);
        assert_eq!(operation(&Method::POST, "/v1/kv/b"), Operation::Post);
        assert_eq!(operation(&Method::PATCH, "/v1/kv/b/k"), Operation::Patch);
        assert_eq!(operation(&Method::GET, "/v1/kv/b"), Operation::List);
        assert_eq!(operation(&Method::DELETE, "/v1/kv/b"), Operation::DeleteMany);
        assert_eq!(operation(&Method::DELETE, "/v1/kv/b/k"), Operation::Delete);
        assert_eq!(operation(&Method::PUT, "/v1/buckets/b"), Operation::Bucket);
        assert_eq!(operation(&Method::GET, "/v1/terraform/b/n"), Operation::Terraform);
        assert_eq!(operation(&Method::GET, "/readyz"), Operation::Probe);
        assert_eq!(operation(&Method::GET, "/nowhere"), Operation::Other);
    }
}
