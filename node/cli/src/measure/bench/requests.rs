//! Builds the HTTP requests of `rondo bench` as bytes.
//!
//! The command may share a machine with the nodes, so a request must cost little CPU time. Each operation therefore
//! has a template that is built in advance, and a request only fills in its key, its idempotency key and its body.

use std::hash::{BuildHasher, RandomState};
use std::io::Write;

use http::Method;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use rondo_client::{Endpoint, Request};
use xxhash_rust::xxh3::xxh3_64;

use super::keys::Keys;
use super::mix::{Mix, Operation};
use super::routes::Routes;
use super::values::Values;
use crate::connection::credentials;

/// The number of pools in [`IdleSeries`], as in the client libraries.
const POOL_COUNT: usize = 1_024;

/// The number of fields from which a PATCH picks one.
const DOCUMENT_FIELDS: i32 = 32;

/// Which requests a run sends.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) bucket: String,

    /// The share of each operation.
    pub(crate) mix: Mix,

    pub(crate) keys: Keys,
    pub(crate) values: Values,
    pub(crate) r: Option<String>,
    pub(crate) w: Option<String>,
    pub(crate) has_idempotency_keys: bool,

    /// The first replica of each key. Only with `--route`.
    pub(crate) routes: Option<Routes>,
}

/// Builds the requests for one node.
#[derive(Debug)]
pub(crate) struct RequestWriter {
    put: Template,
    patch: Template,
    get: Template,
    add: Template,
    list: Template,
}

/// The constant parts of one operation's requests.
#[derive(Debug)]
struct Template {
    /// The request line up to the key.
    before_key: Vec<u8>,

    /// The rest of the request line, and the headers that all operations share.
    after_key: Vec<u8>,

    /// The operation's own headers, which follow the idempotency headers of a write.
    last_headers: Vec<u8>,
}

impl RequestWriter {
    pub(crate) fn new(workload: &Workload, endpoint: &Endpoint) -> Self {
        let common = version_and_common_headers(workload, endpoint);
        let r_header = optional_header("Rondo-R", workload.r.as_deref());
        let w_header = optional_header("Rondo-W", workload.w.as_deref());

        let path_before_key = Request::object(Method::GET, &workload.bucket, "").path;
        let template = |method: Method, last_headers: String| Template {
            before_key: format!("{method} {}", endpoint.target(&path_before_key)).into(),
            after_key: common.clone().into(),
            last_headers: last_headers.into(),
        };

        let get = template(Method::GET, r_header.clone() + "\r\n");

        // The length of a value varies, so `write` completes this header.
        let put = template(Method::PUT, w_header.clone() + "Content-Length: ");

        // The body of a PATCH has a fixed length, because `write` pads its numbers with zeros.
        let patch = template(Method::PATCH, w_header + "Content-Length: 33\r\n\r\n");

        let mut add = template(Method::POST, "Content-Length: 0\r\n\r\n".into());
        add.after_key = format!("?add=1{common}").into();

        // A listing has the key in its query: `/v1/kv/BUCKET/KEY` becomes `/v1/kv/BUCKET?limit=1000&after=KEY`.
        let mut list = template(Method::GET, r_header + "\r\n");
        list.before_key.pop();
        list.before_key.extend_from_slice(b"?limit=1000&after=");

        Self { put, patch, get, add, list }
    }

    /// Picks an operation, replaces the content of `out` with its request for this key, and returns the operation.
    ///
    /// `series` generates the idempotency keys. Without it, a write has none.
    pub(crate) fn write(
        &self,
        workload: &Workload,
        key: &[u8],
        series: Option<&mut Series>,
        random: &mut SmallRng,
        out: &mut Vec<u8>,
    ) -> Operation {
        let operation = workload.mix.pick(random);
        let template = self.template(operation);

        out.clear();
        out.extend_from_slice(&template.before_key);
        out.extend_from_slice(key);
        out.extend_from_slice(&template.after_key);
        if let Some(series) = series
            && operation.is_write()
        {
            series.write_headers(out);
        }
        out.extend_from_slice(&template.last_headers);

        // Writing to a vector cannot fail.
        match operation {
            Operation::Patch => {
                let field = random.random_range(0..DOCUMENT_FIELDS);
                let value: u64 = random.random();
                let _ = write!(out, r#"{{"field-{:02}":"{:018x}"}}"#, field, value);
            }
            Operation::Put => {
                let value = workload.values.pick(random);
                let _ = write!(out, "{}\r\n\r\n", value.len());
                out.extend_from_slice(value);
            }
            Operation::Get | Operation::Add | Operation::List => {}
        }

        operation
    }

    fn template(&self, operation: Operation) -> &Template {
        match operation {
            Operation::Get => &self.get,
            Operation::Put => &self.put,
            Operation::Patch => &self.patch,
            Operation::Add => &self.add,
            Operation::List => &self.list,
        }
    }
}

/// Returns the end of the request line, and the headers that all operations share.
fn version_and_common_headers(workload: &Workload, endpoint: &Endpoint) -> String {
    // If the access token could not be read, the command's first request would have failed with that error.
    let token = credentials::token(endpoint).ok().flatten();
    let authorization = token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();

    // With `--route`, this header makes a node reject the request if its address belongs to another cluster by then.
    let cluster = match &workload.routes {
        Some(routes) => format!("Rondo-Cluster: {}\r\n", routes.cluster_id),
        None => String::new(),
    };

    format!(" HTTP/1.1\r\nHost: {}\r\n{authorization}{cluster}", endpoint.authority())
}

/// Returns the line of a header, or an empty string if it has no value.
fn optional_header(name: &str, value: Option<&str>) -> String {
    match value {
        Some(value) => format!("{name}: {value}\r\n"),
        None => String::new(),
    }
}

/// A sequence of writes that are sent one at a time, as in the client libraries.
///
/// Replicas keep a *receipt* of each write with an idempotency key, to recognise its retries. Each write of a series
/// tells them that the earlier ones will not be retried, so that they can forget those receipts.
#[derive(Debug)]
pub(crate) struct Series {
    /// A random name. If it came from `--seed`, the nodes would take the writes of a later run for retries.
    name: u64,

    /// The number of writes so far.
    writes: u32,
}

impl Series {
    fn new() -> Self {
        Self { name: RandomState::new().hash_one(0), writes: 0 }
    }

    /// Appends the idempotency headers of the next write.
    fn write_headers(&mut self, out: &mut Vec<u8>) {
        let Self { name, writes } = *self;

        let _ = write!(out, "Idempotency-Key: {name:016x}{writes:016x}\r\n");
        if writes > 0 {
            let _ = write!(out, "Idempotency-Series: {name:x}:{writes}\r\n");
        }

        self.writes += 1;
    }
}

/// The series that have no write in progress, in pools.
///
/// A key keeps a receipt for each series that has written it. To keep those receipts few, all writes of a key take
/// their series from the same pool.
#[derive(Debug)]
pub(crate) struct IdleSeries(Vec<Mutex<Vec<Series>>>);

impl IdleSeries {
    pub(crate) fn new() -> Self {
        Self(std::iter::repeat_with(Mutex::default).take(POOL_COUNT).collect())
    }

    /// Takes a series from the key's pool, or starts a new one if the pool is empty.
    pub(crate) fn take(&self, key: &[u8]) -> Series {
        self.pool(key).lock().pop().unwrap_or_else(Series::new)
    }

    pub(crate) fn give_back(&self, key: &[u8], series: Series) {
        self.pool(key).lock().push(series);
    }

    fn pool(&self, key: &[u8]) -> &Mutex<Vec<Series>> {
        &self.0[xxh3_64(key) as usize % POOL_COUNT]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn requests_are_what_the_contract_says() {
        let workload = |mix: &str| Workload {
            bucket: "b".into(),
            mix: mix.parse().unwrap(),
            keys: Keys::new(10, 3, "sequential".parse().unwrap()).unwrap(),
            values: Values::new("5".parse().unwrap(), 1),
            r: Some("1".into()),
            w: None,
            has_idempotency_keys: false,
            routes: None,
        };
        let (endpoint, mut random) = ("h:7700".parse().unwrap(), SmallRng::seed_from_u64(1));
        let mut text = |mix: &str| {
            let (workload, mut out) = (workload(mix), b"old".to_vec());
            RequestWriter::new(&workload, &endpoint).write(&workload, b"002", None, &mut random, &mut out);
            out
        };
        assert_eq!(text("get"), b"GET /v1/kv/b/002 HTTP/1.1\r\nHost: h:7700\r\nRondo-R: 1\r\n\r\n");
        assert_eq!(text("add"), b"POST /v1/kv/b/002?add=1 HTTP/1.1\r\nHost: h:7700\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(text("list"), b"GET /v1/kv/b?limit=1000&after=002 HTTP/1.1\r\nHost: h:7700\r\nRondo-R: 1\r\n\r\n");
        let put = text("put");
        let head = b"PUT /v1/kv/b/002 HTTP/1.1\r\nHost: h:7700\r\nContent-Length: 5\r\n\r\n";
        assert!(put.starts_with(head) && put.len() == head.len() + 5);

        let keyed = Workload { has_idempotency_keys: true, ..workload("add") };
        let (requests, mut out) = (RequestWriter::new(&keyed, &endpoint), Vec::new());
        let mut series = Series { name: 0xab, writes: 0 };
        for headers in ["0", "1\r\nIdempotency-Series: ab:1"] {
            requests.write(&keyed, b"002", Some(&mut series), &mut random, &mut out);
            let end = format!("Idempotency-Key: 00000000000000ab000000000000000{headers}\r\nContent-Length: 0\r\n\r\n");
            assert!(out.ends_with(end.as_bytes()), "{}", String::from_utf8_lossy(&out));
        }
    }
}
