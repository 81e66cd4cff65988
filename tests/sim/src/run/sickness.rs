//! One node is sick while clients send every kind of request on a fixed schedule. They must hardly notice it (C20, C21).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_model::HttpRequest;
use serde_json::json;

use crate::history::At;
use crate::plan::faults::{Ailment, FaultPlan};
use crate::plan::kinds::{contract, fixed, millis, registers, transactions};
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant that no request fails.
pub const SERVED: &str = "a sick node fails no request";
/// Name of the invariant that no request takes over 500 ms, and at most 1 % take over 150 ms.
pub const PROMPT: &str = "a sick node delays hardly any request";
/// Name of the invariant for keys whose writes have met full disks (L9).
pub const READABLE: &str = "full disks leave every key readable";

pub(crate) const KIND: &str = "sick";
pub(crate) const FULL_KIND: &str = "full";

/// The ailment of each seed. `None` is a healthy cluster.
pub const AILMENTS: [Option<Ailment>; 10] = [
    Some(Ailment::Stuttering),
    Some(Ailment::HungDisk),
    Some(Ailment::Frozen),
    Some(Ailment::SlowDisk),
    Some(Ailment::FullDisk),
    Some(Ailment::CutOff),
    Some(Ailment::Starved),
    Some(Ailment::Killed),
    Some(Ailment::Restarted),
    None,
];
const LATE: Duration = Duration::from_millis(150);
const LATENCY_MAX: Duration = Duration::from_millis(500);
/// Each kind of request is sent once in a turn.
const TURN: Duration = Duration::from_millis(91);
/// Twelve seconds, of which the node is sick for eight.
const TURNS: usize = 132;
const SICK_FOR: Duration = Duration::from_secs(8);
/// The keys of each bucket. As many turns before the fault create them.
pub(super) const KEYS: usize = 16;

/// Ten seeds in a row have each of the [`AILMENTS`], in turns with three and with five nodes.
#[must_use]
pub fn sick(seed: u64) -> Setup {
    let nodes = [3, 5][seed as usize / AILMENTS.len() % 2];
    Setup { kind: KIND, nodes, n: 3, buckets: Vec::new(), plan: FaultPlan::default(), ..fixed(seed) }
}

/// The disks of all nodes fill up in the middle of transactions, again and again.
#[must_use]
pub fn full(seed: u64) -> Setup {
    Setup { kind: FULL_KIND, nodes: 3 + seed as usize % 2, ..sick(seed) }
}

/// A run of another kind, in which one node after the other is sick too. Its checkers judge what failovers do to busy keys.
#[must_use]
pub fn ailing(seed: u64) -> Setup {
    let ailments = [Ailment::Stuttering, Ailment::HungDisk, Ailment::FullDisk, Ailment::Starved, Ailment::SlowDisk];
    let mut setup = [contract, transactions, registers, fixed][seed as usize % 4](seed / 4);
    setup.plan.rates.ailment = Some(ailments[seed as usize % ailments.len()]);
    Setup { kind: "ailing", seed, ..setup }
}

fn with_header(mut request: HttpRequest, name: &'static str, value: String) -> HttpRequest {
    request.headers.push((name, value));
    request
}

/// Moves 1 from one account of a pair to the other.
pub(super) fn transfer(pair: usize, timeout: &str) -> HttpRequest {
    let add =
        |side: &str, by: i8| json!({"op": "add", "bucket": "accounts", "key": format!("{side}{pair}"), "add": by});
    let lines = format!("{}\n{}", add("a", -1), add("b", 1));
    HttpRequest { headers: Vec::new(), ..request("POST", format!("/v1/transaction?timeout={timeout}"), lines) }
}

/// The requests of a turn. `timeout` is that of the transaction.
pub(super) fn requests_of(turn: usize, timeout: &str) -> [(&'static str, HttpRequest); 13] {
    let key = turn % KEYS;
    let earlier = (turn + KEYS / 2) % KEYS;
    let get = |path: String| request("GET", format!("/v1/kv/{path}"), "");
    let write = |method, path: String| request(method, format!("/v1/kv/{path}"), json!({"turn": turn}));
    let keyed = |request| with_header(request, "Idempotency-Key", format!("turn-{turn}"));
    [
        ("GET", get(format!("plain/{earlier}"))),
        ("PUT", write("PUT", format!("plain/{key}"))),
        ("keyed PUT", keyed(write("PUT", format!("rooms~grouped/{key}/1")))),
        ("DELETE", request("DELETE", format!("/v1/kv/new/{}", turn.wrapping_sub(KEYS)), "")),
        ("PATCH", write("PATCH", format!("docs/{key}"))),
        ("add", keyed(request("POST", format!("/v1/kv/docs/sum{key}?add=1"), ""))),
        ("create", with_header(write("PUT", format!("new/{turn}")), "If-None-Match", "*".into())),
        ("replace", with_header(write("PUT", format!("plain/{earlier}")), "If-Match", "*".into())),
        ("group", get(format!("rooms~grouped?prefix={earlier}/&values=true"))),
        ("listing", get("plain?limit=5".into())),
        ("linearizable GET", get(format!("accounts/{earlier}"))),
        ("linearizable PUT", write("PUT", format!("accounts/{key}"))),
        ("transaction", keyed(transfer(key, timeout))),
    ]
}

/// For each kind of request: when each was due, at which node, and how long it took.
type Latencies = BTreeMap<&'static str, Vec<(At, usize, Duration)>>;

impl World {
    async fn bootstrap_with_buckets(&mut self) {
        self.bootstrap().await;
        for (name, properties) in
            [("docs", json!({"conflict": "merge"})), ("accounts", json!({"mode": "linearizable"}))]
        {
            let response = self.call(0, request("PUT", format!("/v1/buckets/{name}"), properties)).await;
            assert!(response.as_ref().is_some_and(|it| it.status < 300), "{response:?}");
        }
        self.run_for(Duration::from_secs(2)).await;
    }

    /// Bootstraps a cluster that has the keys of [`requests_of`].
    pub(super) async fn bootstrap_with_keys(&mut self) {
        self.bootstrap_with_buckets().await;
        for turn in 0..KEYS {
            self.call_all(turn % self.nodes.len(), requests_of(turn, "2s").map(|(_, request)| request)).await;
        }
        self.reset_time();
    }

    pub(super) async fn live_beside_sick_node(&mut self) {
        self.bootstrap_with_keys().await;
        let ailment = AILMENTS[self.setup.seed as usize % AILMENTS.len()];
        let sick = self.random.index(self.nodes.len());
        let onset = millis(&mut self.random, 0, 200);
        self.at(onset, move |world| ailment.into_iter().for_each(|ailment| world.afflict(sick, ailment, SICK_FOR)));
        // A node cannot hide from its own clients that its process stands still, or that it is cut off.
        let is_asked = matches!(ailment, None | Some(Ailment::SlowDisk | Ailment::HungDisk | Ailment::FullDisk));
        let targets = Vec::from_iter((0..self.nodes.len()).filter(|node| is_asked || *node != sick));

        let before = self.traffic;
        let latencies = Arc::<Mutex<Latencies>>::default();
        for turn in KEYS..KEYS + TURNS {
            let requests = requests_of(turn, "2s");
            let pause = TURN / requests.len() as u32;
            for (kind, request) in requests {
                let node = targets[self.random.index(targets.len())];
                self.time_request(kind, node, request, latencies.clone());
                self.run_for(pause).await;
            }
        }
        self.history.add("messages", self.traffic.since(before).messages as usize);
        assert!(self.run_until(SICK_FOR, |_| Arc::strong_count(&latencies) == 1).await, "a request has no answer");
        self.judge_latencies(&latencies.lock(), &format!("{ailment:?} at node {sick} from {onset:?} on"));
    }

    fn time_request(&self, kind: &'static str, node: usize, request: HttpRequest, latencies: Arc<Mutex<Latencies>>) {
        let due = self.now;
        self.send_http(node, request, move |world, response| {
            latencies.lock().entry(kind).or_default().push((due, node, world.now - due));
            world.history.count("timed requests");
            let failure = || format!("{kind} of {due:?} at node {node}: {}", response.body);
            world.violated(SERVED, (response.status >= 300).then(failure));
        });
    }

    fn judge_latencies(&mut self, latencies: &Latencies, fault: &str) {
        let all = || latencies.iter().flat_map(|(kind, times)| times.iter().map(move |time| (kind, time)));
        let late = Vec::from_iter(all().filter(|(_, (.., took))| *took > LATE));
        self.history.add("late requests", late.len());
        let is_too_late = late.iter().any(|(_, (.., took))| *took > LATENCY_MAX);
        if is_too_late || late.len() * 100 > all().count() {
            self.violated(PROMPT, [format!("{fault}; kind, start, node and time: {late:?}")]);
        }
    }

    pub(super) async fn live_with_full_disks(&mut self) {
        const PAIRS: usize = 6;
        const FULL_FOR: Duration = Duration::from_secs(3);
        self.bootstrap_with_buckets().await;
        self.call_all(0, (0..PAIRS).map(|pair| transfer(pair, "2s"))).await;
        for round in 0..6 {
            // One disk fills early, so that all three copies of a key can differ in the end.
            self.afflict(round % self.nodes.len(), Ailment::FullDisk, FULL_FOR);
            self.call_all(0, (0..PAIRS).map(|pair| transfer(pair, "2s"))).await;
            for pair in 0..PAIRS {
                let delay = millis(&mut self.random, 0, 30);
                self.after(delay, move |world| world.send_http(pair % 3, transfer(pair, "2s"), |_, _| {}));
            }
            for node in 0..self.nodes.len() {
                let delay = millis(&mut self.random, 10, 50);
                self.after(delay, move |world| world.afflict(node, Ailment::FullDisk, FULL_FOR));
            }
            self.run_for(FULL_FOR / 2).await;
            for pair in 0..PAIRS {
                self.judge_balance(pair).await;
            }
            self.run_for(FULL_FOR).await;
        }
    }

    async fn judge_balance(&mut self, pair: usize) {
        let reads = ["a", "b"].map(|side| request("GET", format!("/v1/kv/accounts/{side}{pair}?timeout=500ms"), ""));
        let node = self.random.index(self.nodes.len());
        let responses = self.call_all(node, reads).await;
        let sum: Option<i64> = responses.iter().map(|it| it.as_ref()?.body.trim().parse::<i64>().ok()).sum();
        self.history.count("balances read");
        self.violated(READABLE, (sum != Some(0)).then(|| format!("pair {pair} at node {node}: {responses:?}")));
    }
}
