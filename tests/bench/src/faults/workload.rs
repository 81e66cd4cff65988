//! The kinds of requests, their data, and their form in plain HTTP. `library.rs` and `library.py` make the same requests.
//!
//! No two writes compete for a key, so every failure or delay is due to the fault.

use std::sync::Arc;

use http::request::Builder;
use http::{Method, Request};
use rondo_client::new_key;
use serde_json::{Value, json};

use super::http::Balancer;
use super::schedule::{Client, Schedule};
use crate::Result;

/// The number of preloaded keys in each bucket. It is prime, so that each key is read through every node.
pub(super) const KEYS: u32 = 53;
pub(super) const VALUE_BYTES: usize = 1_000;
/// The limit of a listing or a query.
pub(super) const PAGE_KEYS: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Get,
    Put,
    Group,
    KeyedPut,
    Patch,
    List,
    Create,
    LinearizableGet,
    LinearizablePut,
    Delete,
    Query,
    Add,
    IfMatch,
    Batch,
    Transaction,
}

impl Kind {
    pub(super) const ALL: [Self; 15] = [
        Self::Get,
        Self::Put,
        Self::Group,
        Self::KeyedPut,
        Self::Patch,
        Self::List,
        Self::Create,
        Self::LinearizableGet,
        Self::LinearizablePut,
        Self::Delete,
        Self::Query,
        Self::Add,
        Self::IfMatch,
        Self::Batch,
        Self::Transaction,
    ];
}

pub(super) fn value() -> String {
    "x".repeat(VALUE_BYTES)
}

/// The keys that one client writes in one trial.
pub(super) struct Keys {
    prefix: String,
    rate: u32,
}

impl Keys {
    pub(super) fn new(schedule: Schedule) -> Result<Self> {
        Ok(Self { prefix: new_key()?, rate: schedule.rate })
    }

    pub(super) fn of(&self, tick: impl Into<i64>) -> String {
        format!("{}.{}", self.prefix, tick.into())
    }

    /// The key that was written a second before this tick.
    pub(super) fn earlier(&self, tick: u32) -> String {
        self.of(i64::from(tick) - i64::from(self.rate))
    }
}

/// Creates the buckets, the index, and the keys that are read.
pub(super) async fn preload(endpoints: &str) -> Result<()> {
    let db = rondo_client::Client::new(endpoints)?;
    for (bucket, properties) in [("docs", r#"{"conflict":"merge"}"#), ("registers", r#"{"mode":"linearizable"}"#)] {
        let request = rondo_client::Request::new(Method::PUT, format!("/v1/buckets/{bucket}")).body(properties);
        db.send(&request).await?.successful()?;
    }
    db.add_index("orders", "customer", &["/customer"]).await?;
    for number in 0..KEYS {
        let key = number.to_string();
        db.put("read", &key, value()).w("all").await?;
        db.put("registers", &key, value()).await?;
        db.put("rooms~grouped", &format!("{key}/1"), value()).w("all").await?;
        db.put("orders", &key, json!({"customer": key})).w("all").await?;
    }
    // The library waits until the index is built.
    db.list("orders", "").index("customer").count().await?;
    Ok(())
}

/// Rondo over plain HTTP.
pub(super) struct Plain {
    balancer: Arc<Balancer>,
    keys: Keys,
    /// For the conditional write of each tick.
    etags: Vec<String>,
}

impl Plain {
    pub(super) async fn prepare(balancer: Arc<Balancer>, schedule: Schedule) -> Result<Self> {
        let keys = Keys::new(schedule)?;
        let mut etags = Vec::new();
        for tick in 0..schedule.ticks() {
            let request = Request::put(format!("/v1/kv/matched/{}", keys.of(tick)));
            let response = balancer.send(balancer.choose(tick), request, "x".into()).await?;
            etags.push(response.headers().get("etag").ok_or("a PUT has returned no ETag")?.to_str()?.into());
        }
        Ok(Self { balancer, keys, etags })
    }

    fn request(&self, kind: Kind, tick: u32) -> (Builder, String) {
        let key = self.keys.of(tick);
        let stored = tick % KEYS;
        let get = |path: String| (Request::get(format!("/v1/kv/{path}")), String::new());
        let put = |bucket: &str| Request::put(format!("/v1/kv/{bucket}/{key}"));
        let keyed = |request: Builder| request.header("idempotency-key", format!("{key}.{kind:?}"));
        let add =
            |amount: i64| json!({"op": "add", "bucket": "registers", "key": format!("{key}.{amount}"), "add": amount});
        match kind {
            Kind::Get => get(format!("read/{stored}")),
            Kind::LinearizableGet => get(format!("registers/{stored}")),
            Kind::Group => get(format!("rooms~grouped?prefix={stored}/&values=true")),
            Kind::List => get(format!("read?limit={PAGE_KEYS}")),
            Kind::Query => get(format!("orders?index=customer&eq={stored}&limit={PAGE_KEYS}")),
            Kind::Put => (put("plain"), value()),
            Kind::KeyedPut => (keyed(put("keyed")), value()),
            Kind::LinearizablePut => (keyed(put("registers")), value()),
            Kind::Create => (keyed(put("created")).header("if-none-match", "*"), value()),
            Kind::IfMatch => (keyed(put("matched")).header("if-match", &self.etags[tick as usize]), value()),
            Kind::Patch => (keyed(Request::patch(format!("/v1/kv/docs/{key}"))), json!({"tick": tick}).to_string()),
            Kind::Add => (keyed(Request::post(format!("/v1/kv/docs/{key}.sum?add=1"))), String::new()),
            Kind::Delete => (Request::delete(format!("/v1/kv/plain/{}", self.keys.earlier(tick))), String::new()),
            Kind::Transaction => (keyed(Request::post("/v1/transaction")), format!("{}\n{}", add(-1), add(1))),
            Kind::Batch => {
                let write = json!({"op": "put", "bucket": "batched", "key": key, "text": "x"});
                let read = json!({"op": "get", "bucket": "orders", "key": stored.to_string()});
                (keyed(Request::post("/v1/batch")), format!("{write}\n{read}"))
            }
        }
    }
}

impl Client for Plain {
    const NAME: &str = "HTTP";
    type Node = usize;

    fn choose(&self, turn: u32) -> usize {
        self.balancer.choose(turn)
    }

    async fn send(&self, node: usize, kind: Kind, tick: u32) -> Result<()> {
        let (request, body) = self.request(kind, tick);
        let response = self.balancer.send(node, request, body).await?;
        match kind {
            Kind::Batch => response.body().lines().try_for_each(check_line),
            Kind::Group | Kind::List | Kind::Query => found(response.body().find(r#""key":"#)),
            _ => Ok(()),
        }
    }
}

/// A batch has the status 200 even if its lines fail.
fn check_line(line: &str) -> Result<()> {
    let line: Value = serde_json::from_str(line)?;
    match line["status"].as_u64() {
        Some(200..300) => Ok(()),
        _ => Err(format!("a line has {} {}", line["status"], line["error"]).into()),
    }
}

/// A read that misses a preloaded key has failed.
pub(super) fn found<T>(item: Option<T>) -> Result<()> {
    item.map(drop).ok_or_else(|| "nothing was found".into())
}

/// etcd over plain HTTP, through its JSON gateway.
pub(super) struct Etcd(pub(super) Arc<Balancer>);

impl Client for Etcd {
    const NAME: &str = "etcd";
    /// The same ratio of reads to writes as for Rondo.
    const KINDS: &[Kind] = [[Kind::LinearizableGet, Kind::LinearizablePut, Kind::LinearizablePut]; 5].as_flattened();
    type Node = usize;

    fn choose(&self, turn: u32) -> usize {
        self.0.choose(turn)
    }

    async fn send(&self, node: usize, kind: Kind, tick: u32) -> Result<()> {
        // Any four digits or letters are the base64 of three bytes.
        let key = format!("{:04}", tick % KEYS);
        let (path, body) = match kind {
            Kind::LinearizableGet => ("/v3/kv/range", json!({"key": key})),
            _ => ("/v3/kv/put", json!({"key": key, "value": "xxxx".repeat(VALUE_BYTES / 3)})),
        };
        self.0.send(node, Request::post(path), body.to_string()).await.map(drop)
    }
}
