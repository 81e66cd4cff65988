//! Wide reads, transfers and single writes compete for the same keys, on slow disks. Nothing fails, so every request must succeed.

use std::time::Duration;

use rondo_model::transactions::BUCKETS;
use rondo_model::{HttpRequest, HttpResponse};
use serde_json::{Value, json};

use super::deaths::deaths;
use super::{Report, run_with};
use crate::plan::faults::{FaultPlan, Rates};
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant that every request succeeds within its timeout.
pub const SERVED: &str = "no client of busy keys starves";
/// Name of the invariant about what the readers see.
pub const BALANCED: &str = "a wide read sees whole transfers";

const LOAD_FOR: Duration = Duration::from_secs(8);
/// Longer than the default timeout of a request.
const ANSWERED_WITHIN: Duration = Duration::from_secs(6);
/// The mean time between two requests of a reader.
const READER_PAUSE: Duration = Duration::from_millis(200);
/// A write of all keys takes about as long. Without this pause, the keys would have too little time left for the transfers.
const WIDE_WRITER_PAUSE: Duration = Duration::from_secs(1);
/// A single write stands in no queue of its node, so it waits only for a few transactions.
const SINGLE_WRITE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Nor does a read, but it needs all keys.
const READ_TIMEOUT: Duration = Duration::from_millis(3_500);
/// Like those of a network volume.
const SYNCS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(20));

/// The clients of a run, and their keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Crowd {
    /// The number of keys in each read.
    pub keys: usize,
    /// How many of them are written. At least 2.
    pub written_keys: usize,
    /// Clients that read all keys in one transaction.
    pub readers: usize,
    /// Clients that add 0 to all keys in one transaction.
    pub wide_writers: usize,
    /// Clients that move 1 from one key to another.
    pub transferrers: usize,
    /// Whether each transfer also checks a key that is never written. Reads then wait for it.
    pub has_checks: bool,
    /// Clients that add 0 to one key, without a transaction.
    pub adders: usize,
}

#[derive(Clone, Copy, Debug)]
enum Role {
    Reader,
    WideWriter,
    Transferrer,
    Adder,
}

/// Runs three nodes under this load. The report counts the successful requests of each kind.
#[must_use]
pub fn contend(seed: u64, crowd: Crowd, mutant: &'static str) -> Report {
    let plan = FaultPlan { rates: Rates { slow_syncs: Some(SYNCS), ..Rates::default() }, ..FaultPlan::default() };
    let setup = Setup { kind: "scene", mutant, nodes: 3, plan, heals_at: Duration::from_secs(60), ..deaths(seed) };
    run_with(setup, async |world| {
        world.bootstrap().await;
        world.begin_faults();
        let roles = [
            (Role::Reader, crowd.readers),
            (Role::WideWriter, crowd.wide_writers),
            (Role::Transferrer, crowd.transferrers),
            (Role::Adder, crowd.adders),
        ];
        let until = world.now + LOAD_FOR;
        for (role, clients) in roles {
            (0..clients).for_each(|_| world.compete(crowd, role, until));
        }
        world.run_for(LOAD_FOR + ANSWERED_WITHIN).await;
    })
}

fn account(number: usize) -> String {
    format!("account-{number}")
}

fn transaction(lines: impl Iterator<Item = Value>) -> HttpRequest {
    request("POST", "/v1/transaction", Value::from_iter(lines))
}

/// The sum of the values that a transaction has read.
fn total(response: &HttpResponse) -> i64 {
    let results: Vec<Value> = serde_json::from_str(&response.body).expect("the results are an array");
    let number = |result: &Value| result["value"].as_i64().or_else(|| result["text"].as_str()?.parse().ok());
    results.iter().filter_map(number).sum()
}

impl World {
    /// Sends the requests of one client.
    fn compete(&mut self, crowd: Crowd, role: Role, until: Duration) {
        if self.now >= until {
            return;
        }
        let node = match role {
            // On a shared node, the queues would keep some of the others out of its way.
            Role::WideWriter => 0,
            _ if crowd.wide_writers > 0 => 1 + self.random.index(2),
            _ => self.random.index(3),
        };
        let request = self.draw_request(crowd, role);
        self.send_http(node, request, move |world, response| {
            world.judge_competitor(role, &response);
            let pause = match role {
                Role::Reader => world.random.around(READER_PAUSE),
                Role::WideWriter => WIDE_WRITER_PAUSE,
                Role::Transferrer | Role::Adder => Duration::ZERO,
            };
            world.after(pause, move |world| world.compete(crowd, role, until));
        });
    }

    fn draw_request(&mut self, crowd: Crowd, role: Role) -> HttpRequest {
        let from = self.random.index(crowd.written_keys);
        let to = (from + 1 + self.random.index(crowd.written_keys - 1)) % crowd.written_keys;
        let get = |key| json!({ "op": "get", "bucket": BUCKETS[0], "key": account(key) });
        let add = |(key, amount)| json!({ "op": "add", "bucket": BUCKETS[0], "key": account(key), "add": amount });
        match role {
            Role::Reader => {
                let target = format!("/v1/transaction?timeout={}ms", READ_TIMEOUT.as_millis());
                request("POST", target, Value::from_iter((0..crowd.keys).map(get)))
            }
            Role::WideWriter => transaction((0..crowd.keys).map(|key| add((key, 0)))),
            Role::Transferrer => {
                let check = json!({ "op": "check", "bucket": BUCKETS[0], "key": "frozen", "if_none_match": "*" });
                transaction([(from, -1), (to, 1)].into_iter().map(add).chain(crowd.has_checks.then_some(check)))
            }
            Role::Adder => {
                let timeout_ms = SINGLE_WRITE_TIMEOUT.as_millis();
                request("POST", format!("/v1/kv/{}/{}?add=0&timeout={timeout_ms}ms", BUCKETS[0], account(from)), "")
            }
        }
    }

    fn judge_competitor(&mut self, role: Role, response: &HttpResponse) {
        match role {
            _ if response.status != 200 => self.violated(SERVED, [format!("{role:?}: {}", response.body)]),
            Role::Reader if total(response) != 0 => self.violated(BALANCED, [response.body.clone()]),
            Role::Reader => self.history.count("crowded reads"),
            Role::WideWriter => self.history.count("crowded wide writes"),
            Role::Transferrer => self.history.count("crowded transfers"),
            Role::Adder => self.history.count("crowded additions"),
        }
    }
}
