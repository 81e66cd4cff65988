//! The clients of a bucket that is being converted. They ask every node that runs, also one that is cut off.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_model::{HttpRequest, HttpResponse};
use serde_json::{Value, json};

use super::RUNNER;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant on the responses during a conversion.
pub const TELLS_THE_TRUTH: &str = "no client of a conversion gets a false 404, a short listing or an old value";
/// Name of the invariant on the keys after it.
pub const KEEPS_WRITES: &str = "a conversion keeps every acknowledged write, with its metadata and expiry time";
/// Name of the invariant on their ETags.
pub const VERSIONS_ARE_NEW: &str = "a conversion gives each key a new ETag, and each register a higher one";
/// Name of the invariant on retries after it.
pub const COUNTS_ONCE: &str = "a retry of a write from before a conversion is not applied again";

/// For how long a key of an eventual bucket recognises a retry.
const RETRY_WINDOW: Duration = Duration::from_secs(60);
/// The keys that are written once, to all replicas.
const OLD_KEYS: usize = 24;
/// The keys that are written once, and then expire or are deleted.
const GONE_KEYS: usize = 6;
/// The pairs of keys that transactions write.
const PAIRS: u64 = 4;
/// The time between two requests.
const TURN: Duration = Duration::from_millis(15);
/// The same while they fail, which they may do for many seconds.
const SLOW_TURN: Duration = Duration::from_millis(100);

#[derive(Default)]
struct State {
    is_stopped: bool,
    is_linearizable: bool,
    has_failed: bool,
    turns: u64,
    /// When the writes of the old keys began.
    filled_at: Duration,
    /// The responses to reads of the old keys, before the conversion.
    old: Vec<HttpResponse>,
    /// The numbers of the new keys whose writes were acknowledged.
    written: BTreeSet<u64>,
    /// The numbers of the old keys' duplicates whose deletes were acknowledged.
    deleted: BTreeSet<u64>,
}

#[derive(Clone)]
pub(super) struct Clients(Arc<Mutex<State>>);

pub(super) fn with(mut request: HttpRequest, name: &'static str, value: &str) -> HttpRequest {
    request.headers.push((name, value.into()));
    request
}

/// Sets R or W to 1, unless the node takes the bucket for linearizable.
fn at_one_replica(world: &World, node: usize, request: HttpRequest, header: &'static str) -> HttpRequest {
    if world.process(node).service.bucket("b").is_linearizable() { request } else { with(request, header, "1") }
}

fn get(key: &str) -> HttpRequest {
    request("GET", format!("/v1/kv/b/{key}"), "")
}

fn put_old_key(key: usize) -> HttpRequest {
    let ttl = if key.is_multiple_of(2) { "?ttl=1h" } else { "" };
    let put = request("PUT", format!("/v1/kv/b/old/{key}{ttl}"), json!({"is_old": true, "key": key}));
    with(with(put, "Rondo-Meta-Colour", "red"), "Idempotency-Key", "once")
}

/// Its key is deleted or has expired when the conversion begins.
fn put_gone_key(key: usize) -> HttpRequest {
    let ttl = if key.is_multiple_of(2) { "?ttl=1s" } else { "" };
    with(request("PUT", format!("/v1/kv/b/gone/{key}{ttl}"), json!({"key": key})), "Idempotency-Key", "once")
}

fn header<'a>(response: &'a HttpResponse, name: &str) -> Option<&'a str> {
    response.headers.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

fn may_be_retried(response: &HttpResponse) -> bool {
    matches!(response.status, 429 | 503 | 504)
}

/// The counter in the ETag of a register.
fn counter(response: &HttpResponse) -> Option<u64> {
    u64::from_str_radix(header(response, "etag")?.trim_matches('"').split_once('-')?.1, 16).ok()
}

impl Clients {
    /// Writes the old keys, and a duplicate of each that a client will delete. The gone keys get a value and lose it.
    pub(super) async fn fill(world: &mut World, is_linearizable: bool) -> Self {
        let filled_at = world.now;
        let mut puts = Vec::new();
        for key in 0..OLD_KEYS {
            puts.push(put_old_key(key));
            puts.push(request("PUT", format!("/v1/kv/b/twin/{key}"), json!({"key": key})));
        }
        puts.extend((0..GONE_KEYS).map(put_gone_key));
        let deletes = (1..GONE_KEYS).step_by(2).map(|key| request("DELETE", format!("/v1/kv/b/gone/{key}"), ""));

        for writes in [puts, deletes.collect()] {
            let writes = writes.into_iter().map(|it| if is_linearizable { it } else { with(it, "Rondo-W", "all") });
            for response in world.call_all(RUNNER, writes).await {
                assert_eq!(response.as_ref().map(|it| it.status), Some(204), "{response:?}");
            }
        }
        world.run_for(Duration::from_secs(1)).await;

        let old = Self::read_old_keys(world, RUNNER).await;
        Self(Arc::new(Mutex::new(State { is_linearizable, filled_at, old, ..State::default() })))
    }

    pub(super) async fn write_sloppily(&self, world: &mut World, node: usize) {
        const KEYS: Range<u64> = 1_000_000..1_000_016;
        if self.0.lock().is_linearizable {
            return;
        }

        let put = |key| request("PUT", format!("/v1/kv/b/new/{key}"), json!({"key": key}));
        let puts = KEYS.map(|key| with(with(put(key), "Rondo-Quorum", "sloppy"), "Rondo-W", "1"));
        for response in world.call_all(node, puts).await {
            assert_eq!(response.as_ref().map(|it| it.status), Some(204), "{response:?}");
        }

        self.0.lock().written.extend(KEYS);
    }

    pub(super) fn start(&self, world: &mut World) {
        let (turn, has_failed) = {
            let mut state = self.0.lock();
            if state.is_stopped {
                return;
            }
            state.turns += 1;
            (state.turns, std::mem::take(&mut state.has_failed))
        };

        if let Some(node) = world.any_answering() {
            match turn % 7 {
                0 => self.write_new_key(world, node, turn),
                1 => self.read_old_key(world, node, turn),
                2 => self.list_old_keys(world, node, "prefix=old/"),
                3 => self.list_old_keys(world, node, "index=all&eq=true"),
                4 => self.delete_duplicate(world, node, turn),
                5 => self.read_deleted_duplicate(world, node),
                _ => self.write_pair(world, node, turn),
            }
        }

        let this = self.clone();
        let is_calm = turn < 150 && !has_failed;
        world.after(if is_calm { TURN } else { SLOW_TURN }, move |world| this.start(world));
    }

    /// Sends a request. `judge` gets the response, unless it says that the client should retry.
    fn send(
        &self,
        world: &World,
        node: usize,
        request: HttpRequest,
        judge: impl FnOnce(&mut State, &HttpResponse) -> bool + Send + 'static,
    ) {
        let (this, asked) = (self.clone(), format!("{} {} at node {node}", request.method, request.target));
        world.send_http(node, request, move |world, response| {
            if may_be_retried(&response) {
                this.0.lock().has_failed = true;
                return world.history.count("requests that a client has to retry");
            }
            let is_right = judge(&mut this.0.lock(), &response);
            world.violated(
                TELLS_THE_TRUTH,
                (!is_right).then(|| format!("{asked}: {} {}", response.status, response.body)),
            );
        });
    }

    fn write_new_key(&self, world: &World, node: usize, key: u64) {
        let put = request("PUT", format!("/v1/kv/b/new/{key}"), json!({"key": key}));
        self.send(world, node, at_one_replica(world, node, put, "Rondo-W"), move |state, response| {
            state.written.insert(key);
            response.status == 204
        });
    }

    pub(super) fn read_each_old_key(&self, world: &World, node: usize) {
        for turn in 0..OLD_KEYS as u64 {
            self.read_old_key(world, node, turn);
        }
    }

    /// Any single replica must have it.
    fn read_old_key(&self, world: &World, node: usize, turn: u64) {
        let key = turn as usize % OLD_KEYS;
        self.send(
            world,
            node,
            at_one_replica(world, node, get(&format!("old/{key}")), "Rondo-R"),
            move |state, response| response.status == 200 && response.body == state.old[key].body,
        );
    }

    fn list_old_keys(&self, world: &World, node: usize, query: &str) {
        self.send(world, node, request("GET", format!("/v1/kv/b?{query}"), ""), |_, response| {
            response.status == 200 && response.body.matches(r#""key":"old/"#).count() == OLD_KEYS
        });
    }

    /// Few of them before the conversion, so that some are left for a stale runner to bring back.
    fn delete_duplicate(&self, world: &World, node: usize, turn: u64) {
        let key = turn / 7 / 4 % OLD_KEYS as u64;
        self.send(world, node, request("DELETE", format!("/v1/kv/b/twin/{key}"), ""), move |state, response| {
            state.deleted.insert(key);
            response.status == 204
        });
    }

    fn read_deleted_duplicate(&self, world: &World, node: usize) {
        let Some(key) = self.0.lock().deleted.last().copied() else { return };
        self.send(world, node, get(&format!("twin/{key}")), |_, response| response.status == 404);
    }

    /// A transaction on two buckets. It is a bad request once one of them is eventual.
    fn write_pair(&self, world: &World, node: usize, turn: u64) {
        if !self.0.lock().is_linearizable {
            return;
        }
        let key = format!("pair/{}", turn % PAIRS);
        let lines = ["b", "other"].map(|bucket| json!({"op": "put", "bucket": bucket, "key": key, "value": turn}));
        let mut transaction = request("POST", "/v1/transaction", format!("{}\n{}\n", lines[0], lines[1]));
        transaction.headers.clear();
        self.send(world, node, transaction, |_, response| {
            response.status == 200 || response.status == 400 && response.body.contains("is an eventual bucket")
        });
    }

    async fn read_old_keys(world: &mut World, node: usize) -> Vec<HttpResponse> {
        let responses = world.call_all(node, (0..OLD_KEYS).map(|key| get(&format!("old/{key}")))).await;
        responses.into_iter().map(|response| response.expect("the node runs")).collect()
    }

    /// Stops the clients, and reads all that they have written.
    pub(super) async fn judge(&self, world: &mut World, to: &Value) {
        self.0.lock().is_stopped = true;
        world.run_for(Duration::from_secs(6)).await;
        let State { old, written, deleted, is_linearizable, filled_at, .. } = std::mem::take(&mut *self.0.lock());

        let properties = world.call(RUNNER, request("GET", "/v1/buckets/b", "")).await.expect("the node runs").body;
        let properties: Value = serde_json::from_str(&properties).expect("properties are JSON");
        for (name, value) in to.as_object().expect("the fields are an object") {
            assert_eq!(&properties[name], value, "{properties}");
        }

        let stays_linearizable = is_linearizable && properties["mode"] == "linearizable";
        for (before, after) in old.iter().zip(Self::read_old_keys(world, 1).await) {
            let complaint = || format!("{before:?} is now {after:?}");
            let has_same = |name| header(before, name) == header(&after, name);
            let is_kept = before.body == after.body && has_same("rondo-expires") && has_same("rondo-meta-colour");
            world.violated(KEEPS_WRITES, (!is_kept).then(complaint));

            let has_risen = !stays_linearizable || counter(&after) > counter(before);
            world.violated(VERSIONS_ARE_NEW, (has_same("etag") || !has_risen).then(complaint));
        }

        let is_in_window = world.now < filled_at + RETRY_WINDOW;
        let mut retries = Vec::new();
        if is_in_window || stays_linearizable {
            retries.extend((0..OLD_KEYS).map(put_old_key));
        }
        if is_in_window {
            retries.extend((0..GONE_KEYS).map(put_gone_key));
        }
        for response in world.call_all(RUNNER, retries).await {
            let is_refused = response.as_ref().is_some_and(|it| it.body.contains("outcome-forgotten"));
            world.violated(COUNTS_ONCE, (!is_refused).then(|| format!("{response:?}")));
        }

        let keys = written.iter().map(|key| (format!("new/{key}"), 200));
        let keys = keys.chain((0..GONE_KEYS).map(|key| (format!("gone/{key}"), 404)));
        let keys = Vec::from_iter(keys.chain(deleted.iter().map(|key| (format!("twin/{key}"), 404))));
        let responses = world.call_all(RUNNER, keys.iter().map(|(key, _)| get(key))).await;
        for ((key, status), response) in keys.iter().zip(responses) {
            let is_right = response.as_ref().is_some_and(|response| response.status == *status);
            world.violated(KEEPS_WRITES, (!is_right).then(|| format!("{key} is {response:?}")));
        }

        for pair in 0..PAIRS {
            let reads = ["b", "other"].map(|bucket| request("GET", format!("/v1/kv/{bucket}/pair/{pair}"), ""));
            let halves = world.call_all(RUNNER, reads).await.into_iter().flatten();
            let halves =
                Vec::from_iter(halves.map(|it| if it.status == 200 { it.body } else { it.status.to_string() }));
            world.violated(KEEPS_WRITES, (halves[0] != halves[1]).then(|| format!("half a transaction: {halves:?}")));
        }
    }
}
