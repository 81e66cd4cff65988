//! Builds requests as bytes. The constant parts are built once.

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

/// The number of pools of series, as in the client libraries.
const POOLS: usize = 1_024;

/// What all requests of a run share.
#[derive(Debug)]
pub(crate) struct Recipe {
    pub(crate) bucket: String,
    pub(crate) mix: Mix,
    pub(crate) keys: Keys,
    pub(crate) values: Values,
    pub(crate) r: Option<String>,
    pub(crate) w: Option<String>,
    pub(crate) has_idempotency_keys: bool,
    pub(crate) routes: Option<Routes>,
}

/// Builds the requests of one connection.
#[derive(Debug)]
pub(crate) struct Requests {
    put: Head,
    patch: Head,
    get: Head,
    add: Head,
    list: Head,
}

/// The bytes before and after the key.
#[derive(Debug)]
struct Head {
    before_key: Vec<u8>,
    after_key: Vec<u8>,
    /// What follows the `Idempotency-Key` of a write.
    last: Vec<u8>,
}

/// Writes that follow each other, as in a client library.
#[derive(Debug)]
pub(crate) struct Series {
    /// Not from the seed, or the nodes would take a later run for a retry.
    name: u64,
    writes: u32,
}

/// The series without a write in progress. A key always uses those of one pool, so that its row keeps few receipts.
#[derive(Debug)]
pub(crate) struct IdleSeries(Vec<Mutex<Vec<Series>>>);

impl IdleSeries {
    pub(crate) fn new() -> Self {
        Self(std::iter::repeat_with(Mutex::default).take(POOLS).collect())
    }

    pub(crate) fn take(&self, key: &[u8]) -> Series {
        self.pool(key).lock().pop().unwrap_or_else(Series::new)
    }

    pub(crate) fn give_back(&self, key: &[u8], series: Series) {
        self.pool(key).lock().push(series);
    }

    fn pool(&self, key: &[u8]) -> &Mutex<Vec<Series>> {
        &self.0[xxh3_64(key) as usize % POOLS]
    }
}

impl Series {
    fn new() -> Self {
        Self { name: RandomState::new().hash_one(0), writes: 0 }
    }

    fn write_headers(&mut self, out: &mut Vec<u8>) {
        let Self { name, writes } = *self;
        let _ = write!(out, "Idempotency-Key: {name:016x}{writes:016x}\r\n");
        if writes > 0 {
            let _ = write!(out, "Idempotency-Series: {name:x}:{writes}\r\n");
        }
        self.writes += 1;
    }
}

impl Requests {
    pub(crate) fn new(recipe: &Recipe, endpoint: &Endpoint) -> Self {
        // An earlier request of the run would have failed with the error.
        let authorization = credentials::token(endpoint).ok().flatten();
        let authorization = authorization.map(|token| format!("Authorization: Bearer {token}\r\n"));
        let authorization = authorization.unwrap_or_default();
        let cluster = recipe.routes.as_ref().map(|routes| format!("Rondo-Cluster: {}\r\n", routes.cluster_id));
        let cluster = cluster.unwrap_or_default();
        let common = format!(" HTTP/1.1\r\nHost: {}\r\n{authorization}{cluster}", endpoint.authority());
        let quorum = |name: &str, value: &Option<String>| {
            value.as_ref().map(|value| format!("{name}: {value}\r\n")).unwrap_or_default()
        };
        let objects = Request::object(Method::GET, &recipe.bucket, "").path;
        let head = |method: Method, last: String| Head {
            before_key: format!("{method} {}", endpoint.target(&objects)).into(),
            after_key: common.clone().into(),
            last: last.into(),
        };
        let get = || head(Method::GET, quorum("Rondo-R", &recipe.r) + "\r\n");
        let mut list = get();
        // The last byte is the slash before the key.
        list.before_key.pop();
        list.before_key.extend_from_slice(b"?limit=1000&after=");
        Self {
            list,
            put: head(Method::PUT, quorum("Rondo-W", &recipe.w) + "Content-Length: "),
            patch: head(Method::PATCH, quorum("Rondo-W", &recipe.w) + "Content-Length: 33\r\n\r\n"),
            get: get(),
            add: Head {
                after_key: format!("?add=1{common}").into(),
                ..head(Method::POST, "Content-Length: 0\r\n\r\n".into())
            },
        }
    }

    /// Replaces the content of `out` with a request for this key. A write in a series gets an `Idempotency-Key`. Returns the
    /// operation.
    pub(crate) fn write(
        &self,
        recipe: &Recipe,
        key: &[u8],
        series: Option<&mut Series>,
        random: &mut SmallRng,
        out: &mut Vec<u8>,
    ) -> Operation {
        out.clear();
        let operation = recipe.mix.pick(random);
        let head = match operation {
            Operation::Get => &self.get,
            Operation::Put => &self.put,
            Operation::Patch => &self.patch,
            Operation::Add => &self.add,
            Operation::List => &self.list,
        };
        out.extend_from_slice(&head.before_key);
        out.extend_from_slice(key);
        out.extend_from_slice(&head.after_key);
        if let Some(series) = series.filter(|_| !matches!(operation, Operation::Get | Operation::List)) {
            series.write_headers(out);
        }
        out.extend_from_slice(&head.last);
        if operation == Operation::Patch {
            let _ = write!(out, r#"{{"field-{:02}":"{:018x}"}}"#, random.random_range(0..32), random.random::<u64>());
        }
        if operation == Operation::Put {
            let value = recipe.values.pick(random);
            // Writing to a vector cannot fail.
            let _ = write!(out, "{}\r\n\r\n", value.len());
            out.extend_from_slice(value);
        }
        operation
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn requests_are_what_the_contract_says() {
        let recipe = |mix: &str| Recipe {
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
            let (recipe, mut out) = (recipe(mix), b"old".to_vec());
            Requests::new(&recipe, &endpoint).write(&recipe, b"002", None, &mut random, &mut out);
            out
        };
        assert_eq!(text("get"), b"GET /v1/kv/b/002 HTTP/1.1\r\nHost: h:7700\r\nRondo-R: 1\r\n\r\n");
        assert_eq!(text("add"), b"POST /v1/kv/b/002?add=1 HTTP/1.1\r\nHost: h:7700\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(text("list"), b"GET /v1/kv/b?limit=1000&after=002 HTTP/1.1\r\nHost: h:7700\r\nRondo-R: 1\r\n\r\n");
        let put = text("put");
        let head = b"PUT /v1/kv/b/002 HTTP/1.1\r\nHost: h:7700\r\nContent-Length: 5\r\n\r\n";
        assert!(put.starts_with(head) && put.len() == head.len() + 5);

        let keyed = Recipe { has_idempotency_keys: true, ..recipe("add") };
        let (requests, mut out) = (Requests::new(&keyed, &endpoint), Vec::new());
        let mut series = Series { name: 0xab, writes: 0 };
        for headers in ["0", "1\r\nIdempotency-Series: ab:1"] {
            requests.write(&keyed, b"002", Some(&mut series), &mut random, &mut out);
            let end = format!("Idempotency-Key: 00000000000000ab000000000000000{headers}\r\nContent-Length: 0\r\n\r\n");
            assert!(out.ends_with(end.as_bytes()), "{}", String::from_utf8_lossy(&out));
        }
    }
}
