//! Linearizable buckets: whatever happens to the nodes, the history of each key is one of a single copy.
//!
//! The faults come in rounds, and each round has new keys, so that a long run has short histories.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rondo_linearizability::{Action, CasAnswer, Condition, Operation, STEPS_MAX, Verdict, check};
use rondo_ring::Random;
use rondo_tests::{Answer, Cluster, NO_CONNECTION, Node, for_a_while, request};

use super::recorded::{Recorded, save};
use super::world::fault_duration;
use rondo_tests::network::{Network, start_cluster};

/// Two linearizable buckets. In the second one, leaders read with leases.
const BUCKETS: [&str; 2] = ["registers", "leased"];
const CLIENTS: u64 = 8;
const KEYS: usize = 4;
/// Longest time without any successful request, while at most one node has a fault.
const GAP_MAX: Duration = Duration::from_secs(3);

type Histories = BTreeMap<String, Vec<Recorded>>;

/// What all clients share.
struct Stage {
    addresses: Vec<SocketAddr>,
    began: Instant,
    round: AtomicU64,
    stop: AtomicBool,
    /// When the last request succeeded, in ms since the beginning.
    last_success: AtomicU64,
    longest_gap: AtomicU64,
}

impl Stage {
    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    fn succeeded(&self) {
        let now = self.began.elapsed().as_millis() as u64;
        let before = self.last_success.fetch_max(now, Ordering::Relaxed);
        self.longest_gap.fetch_max(now.saturating_sub(before), Ordering::Relaxed);
    }
}

struct Client {
    stage: Arc<Stage>,
    number: u64,
    random: Random,
    writes: u64,
    /// The ETag and the value that the client saw last of each key.
    seen: BTreeMap<String, (String, String)>,
    histories: Histories,
}

impl Client {
    fn run(mut self) -> Histories {
        for _ in rondo_tests::turns(&self.stage.clone().stop) {
            let (round, number) = (self.stage.round.load(Ordering::Relaxed), self.random.index(KEYS));
            // Every other key is a counter.
            let key = format!("{}-{round}-{number}", if number % 2 == 0 { "value" } else { "count" });
            let operation = self.asks(&key, number);
            self.histories.entry(key).or_default().extend(operation);
        }
        self.histories
    }

    /// Sends one request. `None` if there is nothing to ask.
    fn asks(&mut self, key: &str, number: usize) -> Option<Recorded> {
        let is_counter = number % 2 == 1;
        self.writes += 1;
        let value = format!("c{}-{}", self.number, self.writes);
        let (draw, seen) = (self.random.below(100), self.seen.get(key).cloned());
        // Each client leaves out one node. So whichever node hangs, some clients do not wait for it.
        let nodes = self.stage.addresses.len();
        let node = (self.number as usize + 1 + self.random.index(nodes - 1)) % nodes;
        let address = self.stage.addresses[node];
        let url = format!("http://{address}/v1/kv/{}/{key}", BUCKETS[number / 2]);
        let ask = |method: &str, url: &str| {
            request(method, url).header("Rondo-Timeout", "2s").patience(Duration::from_secs(20))
        };
        let (asked, mut action) = match draw {
            0..40 => (ask("GET", &url), Action::Read(None)),
            40..44 => (ask("DELETE", &url), Action::Write(None)),
            _ if is_counter => (ask("POST", &format!("{url}?add=1")), Action::Add { amount: 1, sum: 0 }),
            44..64 => (ask("PUT", &url).body(value.clone()), Action::Write(Some(value))),
            64..74 => {
                let (condition, answer) = (Condition::Is(None), CasAnswer::Done);
                let asked = ask("PUT", &url).header("If-None-Match", "*").body(value.clone());
                (asked, Action::Cas { condition, value: Some(value), answer })
            }
            _ => {
                let (etag, held) = seen?;
                let (condition, answer) = (Condition::Is(Some(held)), CasAnswer::Done);
                let asked = ask("PUT", &url).header("If-Match", format!("\"{etag}\"")).body(value.clone());
                (asked, Action::Cas { condition, value: Some(value), answer })
            }
        };
        let begin = self.stage.now();
        let answer = asked.try_send();
        let end = self.stage.now();
        let (is_known, is_not_applied) = match &answer {
            Ok(answer) if answer.status >= 500 || answer.status == 429 => {
                (false, answer.json()["outcome"] == "not-applied" || matches!(action, Action::Read(_)))
            }
            Ok(answer) => {
                self.stage.succeeded();
                take(&mut action, answer);
                self.remember(key, &action, answer);
                (true, false)
            }
            Err(why) => (false, why.starts_with(NO_CONNECTION) || matches!(action, Action::Read(_))),
        };
        let client = format!("{} at n{}", self.number, node + 1);
        let operation = Operation { client, action, begin, end: is_known.then_some(end) };
        Some(Recorded { operation, is_not_applied })
    }

    fn remember(&mut self, key: &str, action: &Action, answer: &Answer) {
        let value = match action {
            Action::Read(value) | Action::Write(value) => value.clone(),
            Action::Cas { value, answer: CasAnswer::Done, .. } => value.clone(),
            Action::Cas { .. } | Action::Add { .. } => return,
        };
        match value {
            Some(value) => drop(self.seen.insert(key.into(), (answer.etag(), value))),
            None => drop(self.seen.remove(key)),
        }
    }
}

/// Completes the action by what the answer says.
fn take(action: &mut Action, answer: &Answer) {
    match (action, answer.status) {
        (Action::Read(value), 200) => *value = Some(answer.text()),
        (Action::Read(value), 404) => *value = None,
        (Action::Add { sum, .. }, 200) => *sum = answer.text().trim().parse().unwrap(),
        (Action::Cas { answer, .. }, 412) => *answer = CasAnswer::Refused,
        (Action::Write(_) | Action::Cas { .. }, 204) => {}
        (action, status) => panic!("{action:?} was answered with {status}: {}", answer.text()),
    }
}

struct Registers {
    cluster: Cluster,
    network: Network,
    stage: Arc<Stage>,
    clients: Vec<JoinHandle<Histories>>,
}

impl Registers {
    fn start(nodes: usize) -> Self {
        let (cluster, network, _) = start_cluster(nodes, &[]);
        for (bucket, lease_reads) in BUCKETS.into_iter().zip([false, true]) {
            let set = request("PUT", &cluster[0].url(&format!("/v1/buckets/{bucket}")));
            set.body(format!(r#"{{"mode":"linearizable","lease_reads":{lease_reads}}}"#)).send().expect(200);
        }
        let stage = Arc::new(Stage {
            addresses: cluster.nodes().iter().map(Node::client_addr).collect(),
            began: Instant::now(),
            round: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            last_success: AtomicU64::new(0),
            longest_gap: AtomicU64::new(0),
        });
        let client = |number| Client {
            stage: stage.clone(),
            number,
            random: Random::new(number),
            writes: 0,
            seen: BTreeMap::new(),
            histories: Histories::new(),
        };
        let clients = (0..CLIENTS).map(client).map(|client| std::thread::spawn(move || client.run())).collect();
        Self { cluster, network, stage, clients }
    }

    /// Lets the clients work for a while under a fault, then begins a round without one.
    fn under(&mut self, victim: usize, begin: impl FnOnce(&mut Self, usize), end: impl FnOnce(&mut Self, usize)) {
        self.stage.round.fetch_add(1, Ordering::Relaxed);
        for_a_while(fault_duration() / 2, "requests before the fault");
        begin(self, victim);
        for_a_while(fault_duration(), "requests under the fault");
        end(self, victim);
        for_a_while(fault_duration() / 2, "requests after the fault");
    }

    /// Checks the history of every key.
    fn judge(self) {
        self.stage.stop.store(true, Ordering::Relaxed);
        let mut all = Histories::new();
        for client in self.clients {
            for (key, mut operations) in client.join().expect("a client does not panic") {
                all.entry(key).or_default().append(&mut operations);
            }
        }
        let (mut known, mut unknown, mut undecided) = (0, 0, 0);
        for (key, recorded) in &all {
            let happened = recorded.iter().filter(|recorded| !recorded.is_not_applied);
            let operations = happened.map(|recorded| recorded.operation.clone()).collect::<Vec<_>>();
            known += operations.iter().filter(|operation| operation.end.is_some()).count();
            unknown += operations.iter().filter(|operation| operation.end.is_none()).count();
            match check(&operations, STEPS_MAX) {
                Verdict::Linearizable => {}
                Verdict::Undecided => undecided += 1,
                Verdict::Violation(violation) => {
                    panic!("{key}:\n{violation}\nall operations: {}", save(key, recorded).display())
                }
            }
        }
        let gap = Duration::from_millis(self.stage.longest_gap.load(Ordering::Relaxed));
        println!("{known} requests on {} keys, {unknown} with an unknown outcome; longest gap {gap:?}", all.len());
        assert!(known > 100 && undecided * 10 <= all.len(), "{undecided} of {} histories are undecided", all.len());
        assert!(gap < GAP_MAX, "no request succeeded for {gap:?}, although a majority was there");
    }
}

#[test]
fn registers_stay_linearizable_through_every_fault() {
    let mut world = Registers::start(3);
    let rounds: u64 = std::env::var("RONDO_CLUSTER_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    for victim in (0..rounds).flat_map(|_| [0, 1, 2]) {
        world.under(
            victim,
            |world, victim| world.cluster[victim].kill(),
            |world, victim| {
                world.cluster[victim].start();
                world.cluster[victim].wait_ready();
            },
        );
        world.under(
            victim,
            |world, victim| world.cluster[victim].pause(),
            |world, victim| world.cluster[victim].resume(),
        );
        world.under(victim, |world, victim| world.network.isolate(victim), |world, _| world.network.heal());
    }
    world.judge();
}
