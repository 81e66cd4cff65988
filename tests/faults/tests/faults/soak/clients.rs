//! Clients that store new keys, read them, and delete the oldest ones, so that the amount of data stays the same.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use rondo_tests::{Request, request, ticks};

const THREADS: usize = 4;
/// Keys of each client that exist at the same time.
const KEYS: usize = 10_000;
/// Pause after each request. A machine that is always busy hides what creeps.
const PAUSE: Duration = Duration::from_millis(10);
const NONE: usize = usize::MAX;

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The node that no client uses at the moment.
    avoided: AtomicUsize,
    /// Durations of the requests since the last sample.
    latencies: Mutex<Vec<Duration>>,
    wrong: Mutex<Vec<String>>,
}

pub(super) struct Clients {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Clients {
    pub(super) fn start(nodes: &[SocketAddr], seed: u64) -> Self {
        let shared = Arc::new(Shared { avoided: NONE.into(), ..Shared::default() });
        let start = |thread: usize| {
            let client = Client { shared: shared.clone(), nodes: nodes.to_vec(), turn: thread };
            std::thread::spawn(move || client.run(&format!("{seed}-{thread}")))
        };
        Self { threads: Mutex::new((0..THREADS).map(start).collect()), shared }
    }

    /// Lets the clients use the other nodes during `event`, as behind a service that knows which ones are ready.
    pub(super) fn without(&self, node: usize, event: impl FnOnce()) {
        self.shared.avoided.store(node, Ordering::Relaxed);
        event();
        self.shared.avoided.store(NONE, Ordering::Relaxed);
    }

    /// Returns the durations of the requests since the last call.
    pub(super) fn latencies(&self) -> Vec<Duration> {
        std::mem::take(&mut *self.shared.latencies.lock().unwrap())
    }

    /// Panics if a request failed or an answer was wrong.
    #[track_caller]
    pub(super) fn check(&self) {
        let wrong = self.shared.wrong.lock().unwrap();
        assert!(wrong.is_empty(), "{} wrong answers: {:#?}", wrong.len(), &wrong[..wrong.len().min(5)]);
    }

    #[track_caller]
    pub(super) fn stop(&self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.threads.lock().unwrap().drain(..).for_each(|thread| thread.join().unwrap());
        self.check();
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

struct Client {
    shared: Arc<Shared>,
    nodes: Vec<SocketAddr>,
    turn: usize,
}

impl Client {
    fn run(mut self, name: &str) {
        let mut keys: VecDeque<String> = VecDeque::new();
        for number in 0_usize.. {
            if self.shared.stop.load(Ordering::Relaxed) {
                return;
            }
            let key = format!("{name}-{number}");
            // Without an idempotency key, a PUT that is repeated after an unknown outcome can leave a sibling of itself.
            let value = vec![b'v'; 100 + number % 2_000];
            self.expect("PUT", &key, |put| put.w(2).header("Idempotency-Key", &key).body(value.clone()), 204);
            keys.push_back(key);
            let some = &keys[number * 7_919 % keys.len()];
            self.expect("GET", some, |get| get.r(2), 200);
            if keys.len() > KEYS {
                let oldest = keys.pop_front().unwrap();
                self.expect("DELETE", &oldest, |delete| delete.w(2), 204);
                self.expect("GET", &oldest, |get| get.r(2), 404);
            }
        }
    }

    /// Sends a request. If a node was killed or paused on the way, another one gets the same request.
    fn expect(&mut self, method: &str, key: &str, with: impl Fn(Request) -> Request, status: u16) {
        let mut broken = Vec::new();
        for _ in 0..self.nodes.len() {
            self.turn += 1;
            if self.turn % self.nodes.len() == self.shared.avoided.load(Ordering::Relaxed) {
                self.turn += 1;
            }
            let node = self.nodes[self.turn % self.nodes.len()];
            match with(request(method, &format!("http://{node}/v1/kv/soak/{key}"))).try_send() {
                Ok(answer) if answer.status == status => {
                    self.shared.latencies.lock().unwrap().push(answer.took);
                    ticks(1, PAUSE).count();
                    return;
                }
                // The key was deleted by the attempt before this one.
                Ok(answer) if method == "DELETE" && answer.status == 404 && !broken.is_empty() => return,
                // A node that was paused says that it does not know the outcome.
                Ok(answer) if answer.status == 503 => broken.push(answer.text()),
                Ok(answer) => {
                    broken.push(format!("{method} {key}: {} {}", answer.status, answer.text()));
                    break;
                }
                Err(why) => broken.push(why),
            }
        }
        self.shared.wrong.lock().unwrap().push(broken.join("; "));
    }
}
