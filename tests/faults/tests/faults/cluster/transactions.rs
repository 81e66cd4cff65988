//! Transactions on lists and accounts stay strictly serializable while their nodes are killed and frozen.

use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use rondo_model::HttpResponse;
use rondo_model::transactions::{Attempt, BUCKETS, Clients, Data, Mix, properties};
use rondo_tests::{Cluster, eventually, for_a_while, holds, request};

use super::world::{BACK, fault_duration, seed};

const NODES: [usize; 3] = [0, 1, 2];
const MIX: Mix = Mix {
    data: &[Data::Lists, Data::Accounts],
    clients: 5,
    keys: 4,
    think: Duration::from_millis(20),
    timeout: Duration::from_secs(5),
};
/// The transactions that must succeed in each phase.
const PROGRESS: usize = 30;
const SUCCESSES: [&str; 4] =
    ["transactions that appended", "reads of several lists", "transfers", "reads of several accounts"];

/// The clients, with a thread for each.
struct Driver {
    clients: Mutex<Clients>,
    urls: Vec<String>,
    /// The nodes that the clients ask.
    nodes: Mutex<Vec<usize>>,
    began: Instant,
}

impl Driver {
    /// Makes the next attempt of a client. Returns the pause after it, or `None` if the client has finished.
    fn attempt(&self, client: usize) -> Option<Duration> {
        let nodes = self.nodes.lock().unwrap().clone();
        let attempt = self.clients.lock().unwrap().attempt(client, &nodes, self.began.elapsed());
        let Attempt { node, request: sent, patience, .. } = attempt?;
        let asked = request(sent.method, &format!("{}{}", self.urls[node], sent.target)).patience(patience);
        let asked = sent.headers.iter().fold(asked, |asked, (name, value)| asked.header(name, value));
        let response = asked.body(sent.body).try_send().ok().map(|answer| {
            let headers = answer.header_names().map(|name| (name.into(), answer.header(name).unwrap().into()));
            HttpResponse { status: answer.status, headers: headers.collect(), body: answer.text() }
        });
        Some(self.clients.lock().unwrap().receive(client, response.as_ref(), self.began.elapsed()))
    }

    /// Runs the clients during the faults. They also stop if those panic.
    fn during(&self, faults: impl FnOnce()) {
        std::thread::scope(|scope| {
            let start = |client| {
                let (running, stopped) = mpsc::channel::<()>();
                scope.spawn(move || {
                    while let Some(pause) = self.attempt(client) {
                        if stopped.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Disconnected) {
                            self.clients.lock().unwrap().stop();
                        }
                    }
                });
                running
            };
            let _running: Vec<_> = (0..MIX.clients).map(start).collect();
            faults();
        });
    }

    /// Reads and writes all keys once more. A client goes on at once unless it has failed, or has finished.
    fn survey(&self) {
        let clients = self.clients.lock().unwrap().survey();
        for client in clients {
            while let Some(pause) = self.attempt(client) {
                if !pause.is_zero() {
                    for_a_while(pause, "the pause of a client");
                }
            }
        }
    }

    fn count(&self, fates: &[&str]) -> usize {
        let counts = self.clients.lock().unwrap().counts();
        counts.into_iter().filter(|(fate, _)| fates.contains(fate)).map(|(_, count)| count).sum()
    }

    /// Lets the clients use these nodes for the duration of a fault, and until some transactions have succeeded.
    fn work_on(&self, nodes: &[usize]) {
        *self.nodes.lock().unwrap() = nodes.into();
        let (began, before) = (Instant::now(), self.count(&SUCCESSES));
        eventually(BACK + fault_duration(), "transactions that succeed", || {
            let done = self.count(&SUCCESSES) - before;
            holds(began.elapsed() >= fault_duration() && done >= PROGRESS, || {
                format!("{done} in {:?}", began.elapsed())
            })
        });
    }
}

/// All clients ask the node that fails next, so that it coordinates the transactions of that moment.
#[test]
fn transactions_stay_strictly_serializable_while_their_coordinators_are_killed_and_frozen() {
    let mut cluster = Cluster::for_faults(NODES.len()).start();
    for bucket in BUCKETS {
        let wanted = cluster[0].set_bucket(bucket, &properties()).expect(200).json();
        let has_it = |&node: &usize| {
            let shown = cluster[node].get(&format!("/v1/buckets/{bucket}")).json();
            shown["mode"] == wanted["mode"] && shown["indexes"] == wanted["indexes"]
        };
        eventually(BACK, "the properties", || holds(NODES.iter().all(has_it), || bucket.into()));
    }
    let driver = Driver {
        clients: Mutex::new(Clients::new(MIX, seed())),
        urls: cluster.nodes().iter().map(|node| node.url("")).collect(),
        nodes: Mutex::new(NODES.into()),
        began: Instant::now(),
    };
    let rounds: usize = std::env::var("RONDO_CLUSTER_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    driver.during(|| {
        for round in 0..rounds {
            let [killed, frozen, third] = NODES.map(|node| (node + round) % NODES.len());
            driver.work_on(&[killed]);
            cluster[killed].kill();
            driver.work_on(&[frozen, third]);
            cluster[killed].start();
            cluster[killed].wait_ready();
            driver.work_on(&[frozen]);
            cluster[frozen].pause();
            driver.work_on(&[killed, third]);
            cluster[frozen].resume();
            driver.work_on(&NODES);
        }
    });
    cluster.settled(&NODES, "healthy");
    driver.survey();

    let clients = driver.clients.lock().unwrap();
    let (counts, broken) = (clients.counts(), clients.judge(Duration::MAX));
    drop(clients);
    println!("{counts:?}");
    let broken = Vec::from_iter(broken.iter().map(|(promise, what)| format!("{promise}: {what}")));
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(SUCCESSES.iter().all(|fate| driver.count(&[fate]) > 2), "{counts:?}");
}
