//! A cluster under test, with its network and its clients. Starts it, injects faults, heals it, and judges the history.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rondo_ring::NodeId;
use rondo_sim::exclusions::Loss;
use rondo_sim::history::{History, Violation};
use rondo_sim::invariants::{self, answers, hints};
use rondo_storage::Key;
use rondo_storage::store::StoredKey;
use rondo_storage::versions::{ContextTokens, Dot, Object};
use rondo_tests::{Cluster, Node, eventually, holds, request, ticks};
use serde_json::Value;

use super::client::Client;
use super::http_history;
use super::stage::{Misreport, Stage};
use rondo_tests::network::{Network, start_cluster};

const BUCKET: &str = "histories";
const CLIENTS: usize = 6;
const KEYS: usize = 24;
const PROGRESS: Duration = Duration::from_secs(60);
pub(crate) const BACK: Duration = Duration::from_secs(120);
/// Most checks, one every 200 ms, until all replicas must be equal.
const HEALS_WITHIN: usize = 600;

/// Returns whether a key is never deleted. Every listing must contain such a key.
pub(crate) fn stays(key: &Key) -> bool {
    key.key().starts_with("stays")
}

fn setting(name: &str, default: u64) -> u64 {
    let set = std::env::var(name).ok();
    set.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Returns the seed of the requests, and prints it.
pub(crate) fn seed() -> u64 {
    let seed = setting("RONDO_TEST_SEED", std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64);
    println!("RONDO_TEST_SEED={seed}");
    seed
}

/// Returns the duration of a fault.
pub(crate) fn fault_duration() -> Duration {
    Duration::from_secs(setting("RONDO_CLUSTER_SECONDS", 2))
}

/// A cluster under test.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) network: Network,
    pub(crate) stage: Arc<Stage>,
    clients: Vec<JoinHandle<()>>,
    ids: BTreeMap<NodeId, usize>,
    last_progress: Instant,
}

/// The result of a test.
pub(crate) struct Verdict {
    /// Prints its logs when a test fails.
    _cluster: Cluster,
    pub(crate) violations: Vec<Violation>,
    pub(crate) failures: Vec<String>,
}

impl World {
    pub(crate) fn start(nodes: usize) -> Self {
        Self::build(nodes, &[], Misreport::None)
    }

    pub(crate) fn with_clients(nodes: usize, misreport: Misreport) -> Self {
        Self::build(nodes, &[], misreport)
    }

    /// Starts one node in each of these zones.
    pub(crate) fn with_zones(zones: &[&str]) -> Self {
        Self::build(zones.len(), zones, Misreport::None)
    }

    fn build(nodes: usize, zones: &[&str], misreport: Misreport) -> Self {
        let (cluster, network, ids) = start_cluster(nodes, zones);
        let said = cluster[0].get("/v1/cluster").expect(200).json();
        make_bucket(&cluster);
        let id = u128::from_str_radix(said["cluster_id"].as_str().unwrap(), 16).unwrap();
        // A cluster of the harness has no secret.
        let tokens = ContextTokens::new(&[], id);
        let names = (0..KEYS).map(|number| format!("{}-{number}", if number % 4 == 0 { "stays" } else { "comes" }));
        let keys = names.map(|name| Key::new(BUCKET, &name).unwrap()).collect();
        let addresses = cluster.nodes().iter().map(Node::client_addr).collect();
        let stage = Arc::new(Stage::new(addresses, keys, tokens, misreport));
        let mut world = Self { cluster, network, stage, clients: Vec::new(), ids, last_progress: Instant::now() };
        world.send_clients();
        world
    }

    fn send_clients(&mut self) {
        let seed = seed();
        let client = |number: usize| Client::new(self.stage.clone(), number, seed);
        let threads = (0..CLIENTS).map(client).map(|client| std::thread::spawn(move || client.run()));
        self.clients = threads.collect();
    }

    /// Runs `happens` while the node has a fault. Requests to the node may fail meanwhile.
    pub(crate) fn with_fault(&mut self, node: usize, happens: impl FnOnce(&mut Self)) {
        self.stage.begin_fault(node);
        happens(self);
        self.stage.end_fault(node);
    }

    /// Waits at least this long, and until clients have got 100 more answers.
    pub(crate) fn under_load(&mut self, at_least: Duration) {
        let answered = |world: &Self| world.stage.history().ops.values().filter(|op| op.ended.is_some()).count();
        let (began, before) = (Instant::now(), answered(self));
        eventually(PROGRESS + at_least, "answered requests", || {
            let done = answered(self) - before;
            holds(began.elapsed() >= at_least && done >= 100, || format!("{done} in {:?}", began.elapsed()))
        });
    }

    /// Counts an event.
    pub(crate) fn count(&self, what: &'static str) {
        self.stage.history().count(what);
    }

    /// Kills a node, and starts it again after a while.
    pub(crate) fn killed_under_load(&mut self, victim: usize) {
        self.with_fault(victim, |world| {
            world.cluster[victim].kill();
            world.count("kills");
            world.under_load(fault_duration());
            world.cluster[victim].start();
            world.cluster[victim].wait_ready();
        });
    }

    /// Kills a node and deletes its whole directory.
    pub(crate) fn wipe(&mut self, node: usize) {
        self.cluster[node].kill();
        // The loss counts before the node can answer without its data.
        self.stage.history().losses.push(Loss::of_any_key(self.stage.now(), self.stage.now()));
        fs::remove_dir_all(self.cluster[node].data_dir()).unwrap();
        self.count("wipes");
    }

    /// Waits until a node is ready. A member without its directory takes longer: it joins as a new one.
    pub(crate) fn until_ready(&mut self, node: usize) {
        eventually(BACK, "a node that is ready", || {
            assert!(self.cluster[node].is_running(), "the node has ended\n{}", self.cluster[node].log_tail());
            let answer = request("GET", &self.cluster[node].url("/readyz?verbose")).try_send()?;
            holds(answer.status == 200, || answer.text())
        });
    }

    /// Waits until every node sees all nodes up.
    pub(crate) fn until_all_are_up(&self) {
        let nodes = self.cluster.nodes().iter().enumerate();
        let running: Vec<usize> = nodes.filter(|(_, node)| node.has_process()).map(|(number, _)| number).collect();
        self.cluster.settled(&running, "healthy");
    }

    /// Stops the clients, waits until the cluster has healed, and runs the checkers. The run must have had the events
    /// in `happened`, or it proves nothing.
    pub(crate) fn judge(mut self, happened: &[&'static str]) -> Verdict {
        self.stage.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("a client does not panic");
        }
        let asked = self.last_progress.elapsed();
        self.until_all_are_up();
        let healed = Instant::now();
        let equal = ticks(HEALS_WITHIN, Duration::from_millis(200)).any(|_| self.has_healed());
        println!("equal: {equal}, {:?} after the last request", healed.elapsed());
        let (kept, held) = (self.kept(), self.held());
        let (mut history, at) = (self.stage.history(), self.stage.now());
        answers::in_the_end(&mut history, at);
        hints::in_the_end(&mut history, &kept, at);
        self.stage.suppose_unknown_writes(&mut history);
        for (key, held) in &held {
            invariants::on_key_at_end(&mut history, key, held, at);
        }
        println!("{} requests in {asked:?}: {:?}", history.ops.len(), history.happened);
        let always = ["writes acknowledged", "reads answered", "listings answered", "siblings shown"];
        for &what in always.iter().chain(happened) {
            assert!(history.times(what) > 0, "the run proves nothing: no {what}");
        }
        let (violations, failures) = (history.violations.clone(), self.stage.failures().clone());
        drop(history);
        assert!(
            !happened.contains(&"partitions") || self.network.kept_back() > 0,
            "the run proves nothing: no bytes met a cut"
        );
        Verdict { _cluster: self.cluster, violations, failures }
    }

    fn has_healed(&self) -> bool {
        let is_equal = |(_, held): &(Key, Vec<(usize, StoredKey)>)| held.windows(2).all(|two| two[0].1 == two[1].1);
        self.kept().is_empty() && self.held().iter().all(is_equal)
    }

    /// Returns the hints: which node keeps how many for which target.
    fn kept(&self) -> Vec<(usize, NodeId, u64)> {
        let of_node = |(number, node): (usize, &Node)| {
            let hints = node.get("/v1/hints").expect(200).json();
            let one = move |target: &Value| (number, id(&target["id"]), target["count"].as_u64().unwrap());
            hints["targets"].as_array().unwrap().iter().map(one).collect::<Vec<_>>()
        };
        let nodes = self.cluster.nodes().iter().enumerate();
        nodes.filter(|(_, node)| node.has_process()).flat_map(of_node).collect()
    }

    /// Returns what the replicas' disks hold.
    fn held(&self) -> Vec<(Key, Vec<(usize, StoredKey)>)> {
        let of_key = |key: &Key| {
            let nodes = self.cluster.nodes().iter().enumerate().filter(|(_, node)| node.has_process());
            let held = nodes.filter_map(|(number, node)| Some((number, self.held_by(node, key)?)));
            (key.clone(), held.collect())
        };
        self.stage.keys.iter().map(of_key).collect()
    }

    /// Returns what a node's disk holds of a key, or `None` if the node is not a replica.
    fn held_by(&self, node: &Node, key: &Key) -> Option<StoredKey> {
        let local = node.local(key.bucket(), key.key());
        if local["owner"] != true {
            return None;
        }
        if local["damaged"] == true {
            return Some(StoredKey::Unknown(None));
        }
        let Some(token) = local["context"].as_str() else { return Some(StoredKey::Missing) };
        let context = http_history::opened(&self.stage.tokens, key, token);
        let mut object = http_history::versions(&context, local["versions"].as_array().unwrap());
        let mut history = self.stage.history();
        self.stage.learn(&mut history, key, &object);
        self.name_tombstones(&mut history, key, &mut object);
        Some(StoredKey::Found(object.encode()))
    }

    /// Finds the labels of tombstones, which are stored without them. An unknown dot belongs to a delete that has no
    /// known dot. If there is none, it is the second dot of a delete whose first dot is not in this object. Deletes that
    /// would have replaced a version of the object come last: guessing one of them would invent a resurrection.
    fn name_tombstones(&self, history: &mut History, key: &Key, object: &mut Object) {
        let there: Vec<Dot> = object.siblings.iter().map(|sibling| sibling.dot).collect();
        for tombstone in object.siblings.iter_mut().filter(|sibling| sibling.value.is_none()) {
            let of_key = history.key(key);
            let deletes = of_key.writes.values().filter(|asked| asked.deletes).map(|asked| &asked.label);
            let elsewhere = deletes.filter(|&label| !there.iter().any(|dot| of_key.dots.get(dot) == Some(label)));
            let guess = elsewhere.min_by_key(|&label| {
                let has_dot = of_key.dots.values().any(|other| other == label);
                (self.stage.replaces_any(label, &there), of_key.not_applied.contains(label), has_dot)
            });
            let label = of_key.dots.get(&tombstone.dot).or(guess).cloned();
            if let Some(label) = label {
                self.stage.has_dot(history, key, (&label, true), tombstone.dot);
                tombstone.metadata.content_type = label;
            }
        }
    }

    /// Returns that one of these founders which has the greatest id.
    pub(crate) fn last_by_id(&self, among: &[usize]) -> usize {
        *self.ids.values().rfind(|node| among.contains(node)).expect("a founder")
    }

    /// Returns the numbers of all other nodes.
    pub(crate) fn others(&self, node: usize) -> Vec<usize> {
        (0..self.ids.len()).filter(|&other| other != node).collect()
    }
}

impl Verdict {
    /// Checks that no invariant was violated, and no request failed that a quorum could have served.
    #[track_caller]
    pub(crate) fn is_good(&self) {
        self.has_lost_nothing();
        let failures = &self.failures;
        assert!(failures.is_empty(), "{} failures that a quorum could have served: {failures:#?}", failures.len());
    }

    /// Checks that no invariant was violated. Requests may have failed, because several nodes had a fault at a time.
    #[track_caller]
    pub(crate) fn has_lost_nothing(&self) {
        let shown: Vec<String> = self.violations.iter().map(ToString::to_string).collect();
        assert!(shown.is_empty(), "{shown:#?}");
    }

    /// Checks that this invariant was violated.
    #[track_caller]
    pub(crate) fn shows(&self, invariant: &str) {
        let seen: Vec<String> = self.violations.iter().map(ToString::to_string).collect();
        let there = self.violations.iter().any(|violation| violation.invariant == invariant);
        assert!(there, "{invariant:?} was not violated; violations: {seen:#?}");
    }
}

fn id(text: &Value) -> NodeId {
    text.as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("not a node id: {text}"))
}

/// Creates the bucket. Its blind writes replace nothing. So the client alone determines what a write replaces.
fn make_bucket(cluster: &Cluster) {
    let path = format!("/v1/buckets/{BUCKET}");
    let set = request("PUT", &cluster[0].url(&path)).header("Content-Type", "application/json");
    set.body(r#"{"blind_put":"sibling"}"#).send().expect(200);
    for node in cluster.nodes() {
        eventually(PROGRESS, "the properties on every node", || {
            let there = node.get(&path).expect(200).json();
            holds(there["blind_put"] == "sibling", || there.to_string())
        });
    }
}
