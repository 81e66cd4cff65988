//! Public entry points to this crate's private parsers, for the fuzz targets in `tests/decoders`.
//!
//! Each function passes its input to the code that a real request would reach, but needs no running node. Nothing else
//! uses them. See `tests/README.md#fuzzing`.
//!
//! A parser *refuses* input by returning a `Problem`, which `respond` turns into an error response. The argument `"id"`
//! stands in for the request id in such a response.

use std::sync::Arc;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, Response};
use http_body_util::Full;
use rondo_config::HttpLimits;
use rondo_coordinator::{Bucket, Mode, Now};
use rondo_lines::batch::Line;
use rondo_lines::framing::Operations;
use rondo_ring::ClusterVersion;
use rondo_storage::Key;
use rondo_storage::store::Selection;
use rondo_storage::versions::ContextTokens;
use rondo_storage::versions::document::JsonPatch;

use crate::auth::access::{self, Client};
use crate::connection::head;
use crate::problem::Problem;
use crate::request::conditions::{Preconditions, PreferredReturn};
use crate::request::content_negotiation::{self, ResponseFormat};
use crate::request::metadata::metadata;
use crate::request::params::RondoHeaders;
use crate::request::path::{self, PathTarget};
use crate::request::query::{Query, SupportedParams};
use crate::request::read_conditions::ReadConditions;
use crate::request::{cursor, range};
use crate::router::json_text;
use crate::routes::admin::{buckets, tokens};
use crate::routes::bulk::line::{self, LineTask};
use crate::routes::bulk::result;
use crate::routes::kv::operation::Operation;
use crate::routes::kv::request::NodeFacts;
use crate::telemetry::request_id::{IdempotencyKey, RequestIds};
use crate::telemetry::trace::TraceParent;

/// The query parameters that are accepted here: a mix from several routes, so that one target reaches their parsers.
const PARAMS: SupportedParams = SupportedParams {
    values: &["r", "w", "quorum", "timeout", "ttl", "siblings", "sibling", "prefix", "cursor", "after", "limit", "add"],
    flags: &["values"],
};

/// The scanner that checks the request heads on a connection before hyper parses them.
pub struct HeadScanner(head::HeadScanner);

impl Default for HeadScanner {
    fn default() -> Self {
        Self(head::HeadScanner::new(&HttpLimits::default()))
    }
}

impl HeadScanner {
    /// Scans the next bytes of the connection. If a head is refused, the error is the number of these bytes that may
    /// still be passed to hyper.
    pub fn scan(&mut self, bytes: &[u8]) -> Result<(), usize> {
        self.0.scan(bytes).map_err(|refusal| refusal.passed)
    }

    /// Whether a head has begun but not ended.
    pub fn is_in_head(&self) -> bool {
        self.0.is_in_head()
    }

    /// Whether the next request has not begun yet.
    pub fn is_between(&self) -> bool {
        self.0.is_between()
    }
}

/// The key that a path names after `/v1/kv/`.
pub fn key(path: &str) -> Option<Key> {
    match path::parse(path) {
        Ok(PathTarget::Object(key)) => Some(key),
        Ok(PathTarget::Bucket(_)) | Err(_) => None,
    }
}

/// Runs the parsers that handlers apply to the head of a request. Returns the response to each part that is refused.
pub fn refusals(parts: &Parts) -> Vec<Response<Full<Bytes>>> {
    let headers = &parts.headers;

    // These parsers refuse nothing. They run only to show that they do not panic.
    let id = RequestIds::new(0).request_id_for(headers, TraceParent::read(headers));
    PreferredReturn::read(headers);
    for _range in content_negotiation::ranges(headers) {}

    let results = [
        path::parse(parts.uri.path()).map(drop),
        check_options(parts),
        Preconditions::read(headers).and_then(|sent| sent.of_put()).map(drop),
        Preconditions::read(headers).and_then(|sent| sent.of_change()).map(drop),
        Preconditions::read(headers).and_then(|sent| ReadConditions::read(&sent)).map(drop),
        IdempotencyKey::read(headers).map(drop),
        // The second argument is where `Content-Encoding` and user metadata are looked up. A real request passes an
        // empty map if it is known to have neither.
        metadata(headers, headers).map(drop),
        if headers.contains_key(AUTHORIZATION) { access::token(headers).map(drop) } else { Ok(()) },
    ];

    results.into_iter().filter_map(Result::err).map(|problem| problem.respond(&id)).collect()
}

/// Parses the query parameters and the `Rondo-…` headers.
fn check_options(parts: &Parts) -> Result<(), Problem> {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    ResponseFormat::read(&parts.headers, &query)?;
    let headers = RondoHeaders::read(&parts.headers)?;
    headers.request_options(&query, &Bucket::default(), &HttpLimits::default()).map(drop)
}

/// Cuts a response down to the part that `Range` asks for.
pub fn part(response: Response<Full<Bytes>>, headers: &HeaderMap) -> Response<Full<Bytes>> {
    range::part(response, headers).unwrap_or_else(|problem| problem.respond("id"))
}

/// The operations in the body of a batch. There are none if it is refused.
pub fn operations(body: &[u8], count_max: usize) -> Vec<Bytes> {
    match Operations::split(&Bytes::copy_from_slice(body), count_max) {
        Ok(operations) => operations.texts,
        Err(_) => Vec::new(),
    }
}

/// Checks a *line*, one operation of a batch. If it is refused, returns its entry in the batch's response.
pub fn refused_line(text: &[u8]) -> Option<Vec<u8>> {
    let parsed = Line::parse(&Bytes::copy_from_slice(text));
    // The bucket and the key, if the line has them.
    let name = line::name(&parsed);

    let problem = match parsed {
        Ok(Some(line)) => check_line(&line).err()?,
        // The line that marks the end of a dump, which has no effect.
        Ok(None) => return None,
        Err(error) => Problem::from(error),
    };

    let (_, response_line) = result::failed(name.as_ref(), problem, "id");
    Some(response_line)
}

fn check_line(line: &Line) -> Result<(), Problem> {
    let node = StubNode { limits: HttpLimits::default() };
    let bytes_max = node.limits.value_bytes as usize;
    let (_, task) = line::check(&node, &Client::ANYONE, line, bytes_max)?;

    // `line::check` leaves the content of these two tasks unparsed. A real node parses it when it builds the write.
    match task {
        LineTask::Write(Operation::JsonPatch(patch)) => {
            JsonPatch::parse(&patch)?;
        }
        // A put with `siblings`, which lists the versions that replace everything that the key holds.
        LineTask::Replace(versions) => {
            for version in &versions {
                version.content(bytes_max)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Stands in for a node with the default settings. Its buckets are linearizable if their names begin with `l`.
struct StubNode {
    limits: HttpLimits,
}

impl NodeFacts for StubNode {
    fn bucket(&self, name: &str) -> Arc<Bucket> {
        let mode = if name.starts_with('l') { Mode::Linearizable } else { Mode::Eventual };
        Arc::new(Bucket { mode, ..Bucket::default() })
    }

    fn http_limits(&self) -> &HttpLimits {
        &self.limits
    }

    fn context_tokens(&self) -> Result<Arc<ContextTokens>, Problem> {
        Ok(Arc::new(ContextTokens::new(b"", 0)))
    }

    fn cluster_version(&self) -> Result<ClusterVersion, Problem> {
        Ok(ClusterVersion::HIGHEST)
    }

    fn now(&self) -> Now {
        Now::default()
    }

    fn wall_us(&self) -> u64 {
        1_800_000_000_000_000
    }
}

/// Applies the body of `PUT /v1/buckets/{bucket}` to these properties. Returns the new ones, or the error response.
pub fn changed_bucket(before: &Bucket, body: &[u8]) -> Result<Bucket, Box<Response<Full<Bytes>>>> {
    let respond = |problem: Problem| Box::new(problem.respond("id"));
    let fields = buckets::fields(body).map_err(respond)?;
    before.changed(&fields).map_err(|errors| respond(buckets::refused(&errors)))
}

/// Reads the body of `POST /v1/tokens`. Returns the JSON that describes the token, or the response that refuses it.
pub fn new_token(body: &[u8], now_s: u64) -> Result<String, Box<Response<Full<Bytes>>>> {
    let (name, grant) = tokens::wanted(body, now_s).map_err(|problem| Box::new(problem.respond("id")))?;
    Ok(json_text(&tokens::described(name, &grant)))
}

/// Encodes the cursor with which a listing continues after `key`.
pub fn seal_cursor(bucket: &str, prefix: &str, key: &str) -> String {
    let cursor = cursor::Cursor { after: key.to_owned(), watch_id: None, began_us: None };
    cursor.seal(bucket, &Selection::with_prefix(prefix))
}

/// Decodes a cursor, and returns its key. `None` if the cursor is not valid for this bucket and prefix.
pub fn open_cursor(bucket: &str, prefix: &str, cursor: &str) -> Option<String> {
    cursor::Cursor::open(bucket, &Selection::with_prefix(prefix), cursor).map(|cursor| cursor.after)
}
