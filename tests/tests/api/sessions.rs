//! Sessions in eventual buckets: a client that sends the context of its last answer never gets an older state, from any
//! node, with R=1 and W=1, whatever happens to the nodes (docs/start/consistency.md, "Reading at least what you have seen").
//!
//! Each key has one writer, which counts upwards, and two readers. So the highest number in an answer tells its age.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rondo_ring::Random;
use rondo_tests::network::{Network, start_cluster};
use rondo_tests::{Answer, Cluster, Node, Request, eventually, for_a_while, holds, request};

const KEYS: u64 = 4;
/// Asks for all versions, so that the status is 200 for any number of them.
const SIBLINGS: &str = "application/vnd.rondo.siblings+json";
const SOON: Duration = Duration::from_secs(60);
/// Duration of a fault.
const FAULT: Duration = Duration::from_secs(2);

/// What all clients share.
struct Stage {
    addresses: Vec<SocketAddr>,
    stop: AtomicBool,
    /// Answers with a value to reads with a context.
    answered: AtomicU64,
    /// Such reads that no reachable replica could answer.
    refused: AtomicU64,
    /// Reads without a context whose answer was older than what the client had seen.
    stale: AtomicU64,
}

/// A session with one key.
struct Client {
    stage: Arc<Stage>,
    key: String,
    writes: bool,
    random: Random,
    /// The highest number that the client has written or read.
    seen: u64,
    /// The context of the answer with this number.
    context: String,
}

impl Client {
    fn run(mut self) -> Self {
        for _ in rondo_tests::turns(&self.stage.clone().stop) {
            match self.random.below(10) {
                0..4 if self.writes => self.write(),
                0..2 => self.read_without_context(),
                _ => self.read(),
            }
        }
        self
    }

    /// A request to any node, which needs one replica.
    fn ask(&mut self, method: &str) -> Request {
        let address = self.stage.addresses[self.random.index(self.stage.addresses.len())];
        let asked = request(method, &format!("http://{address}/v1/kv/sessions/{}", self.key));
        let asked = asked.header("Accept", SIBLINGS);
        asked.r(1).w(1).header("Rondo-Timeout", "1s").patience(Duration::from_secs(2))
    }

    /// Writes the next number, and repeats that until a node has confirmed it.
    fn write(&mut self) {
        let number = self.seen + 1;
        while !self.stage.stop.load(Ordering::Relaxed) {
            let context = self.context.clone();
            let put = self.ask("PUT").context(&context).header("Idempotency-Key", number).body(number.to_string());
            if let Ok(answer) = put.try_send()
                && answer.status == 204
            {
                (self.seen, self.context) = (number, answer.context());
                return;
            }
        }
    }

    fn read(&mut self) {
        let context = self.context.clone();
        // A node that dies breaks the connection.
        let Ok(answer) = self.ask("GET").context(&context).try_send() else { return };
        if [503, 504].contains(&answer.status) {
            self.stage.refused.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let number = newest(&answer);
        assert!(number >= self.seen, "{} after {}: {answer:?}\n{}", number, self.seen, answer.text());
        (self.seen, self.context) = (number, answer.context());
        self.stage.answered.fetch_add(1, Ordering::Relaxed);
    }

    #[track_caller]
    fn finds_what_it_has_seen(&self, node: &Node) {
        let number = eventually(SOON, "what the client has seen", || {
            let get = node.object("GET", "sessions", &self.key).r(1).context(&self.context);
            let answer = get.header("Accept", SIBLINGS).try_send()?;
            holds(answer.status == 200, || answer.text()).map(|()| newest(&answer))
        });
        assert!(number >= self.seen, "{}: {number} after {}", self.key, self.seen);
    }

    /// What happens without a context shows that the test would notice an old answer.
    fn read_without_context(&mut self) {
        let answer = self.ask("GET").try_send().ok().filter(|answer| answer.status == 200);
        if answer.is_some_and(|answer| newest(&answer) < self.seen) {
            self.stage.stale.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The highest number among the versions in an answer. 0 if there is none.
fn newest(answer: &Answer) -> u64 {
    let answer = answer.clone().expect_any(&[200, 404]).json();
    let versions = answer["siblings"].as_array().into_iter().flatten();
    versions.map(|version| version["text"].as_str().unwrap().parse().unwrap()).max().unwrap_or_default()
}

struct Sessions {
    cluster: Cluster,
    network: Network,
    stage: Arc<Stage>,
    clients: Vec<JoinHandle<Client>>,
}

impl Sessions {
    /// Starts four nodes, so that each key has a node that does not own it.
    fn start() -> Self {
        let (cluster, network, _) = start_cluster(4, &[]);
        let stage = Arc::new(Stage {
            addresses: cluster.nodes().iter().map(Node::client_addr).collect(),
            stop: AtomicBool::new(false),
            answered: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            stale: AtomicU64::new(0),
        });
        let keys = (0..KEYS).map(|number| format!("key-{number}"));
        let first = |key: &str| cluster[0].object("PUT", "sessions", key).w(3).body("0").send().expect(204).context();
        let keys: Vec<(String, String)> = keys.map(|key| (key.clone(), first(&key))).collect();
        let client = |number: u64| {
            let (key, context) = keys[(number % KEYS) as usize].clone();
            let (stage, writes, random) = (stage.clone(), number < KEYS, Random::new(number));
            Client { stage, key, writes, random, seen: 0, context }
        };
        let clients: Vec<Client> = (0..3 * KEYS).map(client).collect();
        let clients = clients.into_iter().map(|client| std::thread::spawn(move || client.run())).collect();
        Self { cluster, network, stage, clients }
    }

    /// Lets the clients work until they have got some answers.
    fn proceed(&self, why: &str) {
        let before = self.stage.answered.load(Ordering::Relaxed);
        for_a_while(FAULT, why);
        eventually(SOON, "answers", || {
            let answers = self.stage.answered.load(Ordering::Relaxed) - before;
            holds(answers >= 50, || format!("{answers} {why}"))
        });
    }

    /// Ends the sessions. Each of them then finds what it has seen, through every node.
    fn judge(self) {
        self.stage.stop.store(true, Ordering::Relaxed);
        let clients = self.clients.into_iter().map(|client| client.join().expect("no answer was older"));
        let clients: Vec<Client> = clients.collect();
        for node in self.cluster.nodes() {
            clients.iter().for_each(|client| client.finds_what_it_has_seen(node));
        }
        let [answered, refused, stale] =
            [&self.stage.answered, &self.stage.refused, &self.stage.stale].map(|count| count.load(Ordering::Relaxed));
        println!("{answered} reads answered, {refused} refused; without a context, {stale} were stale");
        assert!(stale > 0, "the run proves nothing: the owners were never behind");
    }
}

#[test]
fn a_session_never_goes_back_while_nodes_are_killed_or_paused() {
    let mut sessions = Sessions::start();
    // A replica is behind only for a moment, so it can take more faults until a read meets one.
    let stage = sessions.stage.clone();
    let further = (2..12).map(|round| round % 4).take_while(|_| stage.stale.load(Ordering::Relaxed) == 0);
    for victim in [0, 1].into_iter().chain(further) {
        sessions.proceed("without a fault");
        sessions.cluster[victim].kill();
        sessions.proceed("while a node is dead");
        sessions.cluster[victim].start();
        sessions.cluster[victim].wait_ready();
        sessions.proceed("after a restart");
        sessions.cluster[victim].pause();
        sessions.proceed("while a node hangs");
        sessions.cluster[victim].resume();
    }
    sessions.judge();
}

/// The clients reach all nodes, also the one that the other nodes do not reach.
#[test]
fn a_session_never_goes_back_through_a_node_that_is_cut_off() {
    let sessions = Sessions::start();
    for victim in [2, 3] {
        sessions.proceed("without a fault");
        sessions.network.isolate(victim);
        sessions.proceed("while a node is cut off");
        sessions.network.heal();
    }
    sessions.proceed("after the cuts");
    assert!(sessions.network.kept_back() > 0, "no bytes met a cut");
    sessions.judge();
}

/// A node that is cut off still has the old value. It shows it only to a client that has not seen the later write.
#[test]
fn a_client_does_not_see_what_it_has_replaced_or_deleted() {
    let (cluster, network, _) = start_cluster(3, &[]);
    let writes = [("replaced", "PUT", 200), ("deleted", "DELETE", 404)];
    for (key, _, _) in writes {
        cluster[0].object("PUT", "sessions", key).w(3).body("old").send().expect(204);
    }
    network.isolate(2);
    let contexts = writes.map(|(key, method, _)| {
        let write = cluster[0].object(method, "sessions", key).w(1).body("new").send();
        write.expect(204).context()
    });
    for ((key, _, _), context) in writes.iter().zip(&contexts) {
        let get = || cluster[2].object("GET", "sessions", key).r(1).header("Rondo-Timeout", "1s");
        assert_eq!(get().send().expect(200).text(), "old");
        get().context(context).send().expect_any(&[503, 504]);
    }
    network.heal();
    for ((key, _, status), context) in writes.iter().zip(&contexts) {
        eventually(SOON, "the last write at every node", || {
            let answer = cluster[2].object("GET", "sessions", key).r(1).context(context).try_send()?;
            holds(answer.status == *status && answer.text() != "old", || answer.text())
        });
    }
}
