//! Clients that write while the disk fails, each to its own keys.

use std::net::SocketAddr;
use std::time::Duration;

use rondo_simulation::Random;
use rondo_tests::{encode, request, ticks};

use crate::clock::now;
use crate::content::{content, key};
use crate::history::{Attempt, Content, History, Outcome};
use crate::server::{ANSWERED, Nodes};

const CLIENTS: usize = 4;
/// Writes of each client.
const WRITES: usize = 100;
/// Number of keys with which each client begins.
const KEYS: usize = 24;
/// Consecutive requests without an answer after which a client gives up.
const UNANSWERED_MAX: usize = 50;
/// Pause after a write that was not acknowledged.
const PAUSE: Duration = Duration::from_millis(20);
/// Bucket with durability `interval`: an acknowledged write is in the log and is synced soon.
pub(crate) const INTERVAL_BUCKET: &str = "soon";
const FSYNC_BUCKET: &str = "safe";

/// The results of the clients.
#[derive(Debug, Default)]
pub(crate) struct LoadResult {
    /// Every write.
    pub history: History,
    /// Longest time to an answer.
    pub slowest: Duration,
}

/// The clients of a run.
#[derive(Debug)]
pub(crate) struct Load<'a> {
    nodes: &'a Nodes,
    addresses: Vec<SocketAddr>,
    before: &'a History,
    life: usize,
}

impl<'a> Load<'a> {
    /// Creates clients for the nodes that run. `before` is the history they know. In each life of a directory the
    /// clients leave some keys of the previous life alone.
    pub(crate) fn new(nodes: &'a mut Nodes, before: &'a History, life: usize) -> Self {
        let addresses = nodes.living().collect();
        Self { nodes, addresses, before, life }
    }

    /// Writes until there are enough writes and the disks work again, or until no node answers.
    #[must_use]
    pub(crate) fn run(&self) -> LoadResult {
        let Some(first) = self.addresses.first() else { return LoadResult::default() };
        let bucket = request("PUT", &format!("http://{first}/v1/buckets/{INTERVAL_BUCKET}"));
        let bucket = bucket.header("Content-Type", "application/json").body(r#"{"durability":"interval"}"#);
        // The fault may occur at this request.
        let _ = bucket.patience(2 * ANSWERED).try_send();
        let mut all = LoadResult::default();
        std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || self.client(number))).collect();
            for client in clients {
                let seen = client.join().expect("a client does not panic");
                all.history.extend(seen.history);
                all.slowest = all.slowest.max(seen.slowest);
            }
        });
        all
    }

    fn client(&self, number: usize) -> LoadResult {
        let mut random = Random::new((self.life * CLIENTS + number) as u64);
        let (mut seen, began, mut unanswered) = (LoadResult::default(), now(), 0);
        let bucket = if number == 0 { INTERVAL_BUCKET } else { FSYNC_BUCKET };
        for done in 0.. {
            let is_enough = done >= WRITES && self.nodes.are_disks_well() || now() > began + 3 * ANSWERED;
            // A process that has ended does not answer.
            if is_enough || unanswered > UNANSWERED_MAX {
                break;
            }
            let name = key(number, self.life * KEYS / 2 + random.index(KEYS + done / 8));
            let content = content(&mut random, self.nodes.directory(), &format!(" {}.{number}.{done}", self.life));
            let key = format!("{bucket}/{name}");
            // A single node replaces the values it has, with or without a context.
            let context = seen.history.context(&key).or_else(|| self.before.context(&key));
            let context = context.filter(|_| self.nodes.count() > 1);
            let url = self.url(number, bucket, &name);
            let (attempt, status) = write(&url, content, context);
            unanswered = if status.is_some() { 0 } else { unanswered + 1 };
            seen.slowest = seen.slowest.max(attempt.ended - attempt.began);
            if attempt.outcome != Outcome::Acknowledged {
                ticks(1, PAUSE).for_each(drop);
            }
            seen.history.add(&key, attempt);
        }
        seen
    }

    /// Returns the URL of a key. A client always uses the same node.
    fn url(&self, client: usize, bucket: &str, key: &str) -> String {
        let address = self.addresses[client % self.addresses.len()];
        format!("http://{address}/v1/kv/{bucket}/{}", encode(key))
    }
}

/// Writes once. Returns the write and the status of the answer.
fn write(url: &str, content: Content, context: Option<&String>) -> (Attempt, Option<u16>) {
    let began = now();
    let write = match &content {
        Some(value) => request("PUT", url).body(value.clone()),
        None => request("DELETE", url),
    };
    let write = context.into_iter().fold(write, |write, context| write.context(context));
    let answer = write.patience(2 * ANSWERED).try_send().ok();
    let outcome = match &answer {
        Some(answer) if answer.status == 204 => Outcome::Acknowledged,
        Some(answer) if answer.status < 500 || answer.json()["outcome"] == "not-applied" => Outcome::Refused,
        _ => Outcome::Unknown,
    };
    let done = answer.as_ref().filter(|_| outcome == Outcome::Acknowledged);
    let context = done.and_then(|answer| answer.header("Rondo-Context")).map(String::from);
    (Attempt { began, ended: now(), outcome, content, context }, answer.map(|answer| answer.status))
}
