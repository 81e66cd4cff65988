//! kill -9 under load, round after round, of one node, two, or all at once. At the end every acknowledged write is
//! there, and deleted keys are still deleted. `RONDO_KILL_ROUNDS` (default: 20) and `RONDO_TEST_SEED` can be set.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rondo_ring::Random;
use rondo_tests::{Answer, Cluster, Node, eventually, holds, request};

const WRITERS: usize = 6;
/// Acknowledged writes between two kills.
const WRITES_PER_ROUND: usize = 150;
const PROGRESS: Duration = Duration::from_secs(60);

/// The acknowledged writes.
#[derive(Default)]
struct Acknowledged {
    /// Keys that were written once.
    once: Vec<String>,
    /// Keys that were written, then deleted.
    deleted: Vec<String>,
    /// Keys that were written again and again, with the highest acknowledged number.
    counters: BTreeMap<String, u64>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    writes: AtomicUsize,
    acknowledged: Mutex<Acknowledged>,
}

/// A client that switches to another node if one does not answer.
struct Writer {
    number: usize,
    addresses: Vec<SocketAddr>,
    current: usize,
    shared: Arc<Shared>,
}

impl Writer {
    fn run(mut self) {
        let (mut counter, mut context) = (0, None::<String>);
        for turn in 0.. {
            if self.shared.stop.load(Ordering::Relaxed) {
                return;
            }
            let key = format!("once-{}-{turn}", self.number);
            let written = self.put(&key, &key, None);
            if let Some(written) = written {
                self.after_write(turn, key, &written);
            }
            let key = format!("counter-{}", self.number);
            counter += 1;
            match self.put(&key, &counter.to_string(), context.as_deref()) {
                Some(answer) if answer.status == 409 => context = Some(answer.context()),
                Some(answer) => {
                    context = Some(answer.context());
                    self.shared.acknowledged.lock().unwrap().counters.insert(key, counter);
                }
                None => {}
            }
        }
    }

    /// Deletes every third key again.
    fn after_write(&mut self, turn: usize, key: String, written: &Answer) {
        if !turn.is_multiple_of(3) {
            self.shared.acknowledged.lock().unwrap().once.push(key);
            return;
        }
        let url = self.url(&key);
        if self.acknowledged(request("DELETE", &url).context(&written.context()).w(2)).is_some() {
            self.shared.acknowledged.lock().unwrap().deleted.push(key);
        }
    }

    fn url(&self, key: &str) -> String {
        format!("http://{}/v1/kv/kill/{key}?timeout=2s", self.addresses[self.current])
    }

    fn put(&mut self, key: &str, value: &str, context: Option<&str>) -> Option<Answer> {
        let put = request("PUT", &self.url(key)).w(2).body(value);
        self.acknowledged(context.into_iter().fold(put, rondo_tests::Request::context))
    }

    /// Returns `None` if the write may or may not be there.
    fn acknowledged(&mut self, request: rondo_tests::Request) -> Option<Answer> {
        match request.try_send() {
            Ok(answer) if answer.status == 204 => {
                self.shared.writes.fetch_add(1, Ordering::Relaxed);
                Some(answer)
            }
            // Each of the failed writes may be there. The answer has a context that replaces them all.
            Ok(answer) if answer.status == 409 && answer.text().contains("too-many-siblings") => Some(answer),
            Ok(answer) => {
                assert!([503, 504].contains(&answer.status), "unexpected answer to a write: {answer:?}");
                self.current = (self.current + 1) % self.addresses.len();
                None
            }
            Err(_) => {
                self.current = (self.current + 1) % self.addresses.len();
                None
            }
        }
    }
}

/// Returns the nodes to kill in a round. Every fifth round kills all of them.
fn victims(random: &mut Random, round: usize) -> Vec<usize> {
    match round % 5 {
        4 => vec![0, 1, 2],
        2 => {
            let spared = random.index(3);
            (0..3).filter(|&node| node != spared).collect()
        }
        _ => vec![random.index(3)],
    }
}

fn setting(name: &str, default: u64) -> u64 {
    let set = std::env::var(name).ok();
    set.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

#[test]
fn no_acknowledged_write_is_lost() {
    let rounds = setting("RONDO_KILL_ROUNDS", 20) as usize;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64;
    let seed = setting("RONDO_TEST_SEED", now);
    println!("{rounds} rounds, RONDO_TEST_SEED={seed}");
    let mut cluster = Cluster::for_faults(3).start();
    let shared = Arc::new(Shared::default());
    let addresses: Vec<SocketAddr> = cluster.nodes().iter().map(Node::client_addr).collect();
    let writer = |number: usize| {
        let (addresses, shared) = (addresses.clone(), shared.clone());
        std::thread::spawn(move || Writer { number, addresses, current: number % 3, shared }.run())
    };
    let writers: Vec<_> = (0..WRITERS).map(writer).collect();
    let mut random = Random::new(seed);
    for round in 0..rounds {
        under_load(&shared);
        let victims = victims(&mut random, round);
        victims.iter().for_each(|&victim| cluster[victim].begin_kill());
        victims.iter().for_each(|&victim| cluster[victim].kill());
        cluster.start_missing();
    }
    under_load(&shared);
    shared.stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.join().expect("a writer does not panic");
    }
    verify(&cluster, &shared.acknowledged.lock().unwrap(), rounds);
}

fn under_load(shared: &Shared) {
    let goal = shared.writes.load(Ordering::Relaxed) + WRITES_PER_ROUND;
    eventually(PROGRESS, "acknowledged writes", || {
        let done = shared.writes.load(Ordering::Relaxed);
        holds(done >= goal, || format!("{done} of {goal}"))
    });
}

fn verify(cluster: &Cluster, writes: &Acknowledged, rounds: usize) {
    println!("{} values, {} deletes, {} counters", writes.once.len(), writes.deleted.len(), writes.counters.len());
    assert!(writes.once.len() + writes.deleted.len() >= rounds * WRITES_PER_ROUND / 4 && !writes.deleted.is_empty());
    assert_eq!(writes.counters.len(), WRITERS);
    for (index, key) in writes.once.iter().enumerate() {
        let get = cluster[index % 3].object("GET", "kill", key).r(2).send();
        assert_eq!((get.status, get.text().as_str()), (200, key.as_str()), "an acknowledged write is lost");
    }
    for (index, key) in writes.deleted.iter().enumerate() {
        let get = cluster[index % 3].object("GET", "kill", key).r(2).send();
        assert_eq!(get.status, 404, "a deleted value is back: {get:?}");
    }
    for (key, acknowledged) in &writes.counters {
        let list = cluster[0].object("GET", "kill", key).header("Accept", "application/vnd.rondo.siblings+json");
        let list = list.r(2).send().expect(200).json();
        let numbers = list["siblings"].as_array().unwrap().iter().map(|s| s["text"].as_str().unwrap().parse::<u64>());
        let newest = numbers.map(Result::unwrap).max().unwrap();
        // A later write that failed may be there all the same.
        assert!(newest >= *acknowledged, "{key}: {acknowledged} was acknowledged, {list} is there");
    }
}
