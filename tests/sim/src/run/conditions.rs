//! Clients race with conditional writes in an eventual bucket, while the replica that evaluates them changes for a planned reason.
//! Exactly one of them wins each race (C31).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_model::{HttpRequest, HttpResponse};
use rondo_ring::Phase;
use rondo_storage::Key;

use super::sickness::sick;
use crate::plan::faults::Ailment;
use crate::plan::kinds::millis;
use crate::plan::setup::{Setup, factor};
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant that one client wins.
pub const ONE_WINNER: &str = "a planned change lets one conditional write win";
/// Name of the invariant that the others are told so.
pub const SERVED: &str = "a planned change fails no conditional write";

pub(crate) const KIND: &str = "conditions";

/// The change of each seed.
pub const CHANGES: [Change; 4] = [Change::Restart, Change::SlowDisk, Change::FullDisk, Change::Move];
/// How often the role changes hands and comes back in a run.
const REPEATS: usize = 3;
/// The number of races at a time.
const LANES: usize = 4;
/// A key is created in one race, and replaced in the next ones.
const RACES_PER_KEY: usize = 4;
const BUCKET: &str = "names";
/// How long a node serves its own clients after it has closed its peer port.
const DRAINING: Duration = Duration::from_millis(400);
const MOVED_WITHIN: Duration = Duration::from_secs(120);
/// More than the timeout of a request.
const ANSWERED_WITHIN: Duration = Duration::from_secs(6);

/// Why another replica evaluates the conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// One node after the other gets SIGTERM, and starts again.
    Restart,
    /// A node steps down while its disk is slow.
    SlowDisk,
    /// A node steps down while its disk is full.
    FullDisk,
    /// Nodes join, and take partitions over.
    Move,
}

/// Four seeds in a row have each of the [`CHANGES`], in turns with three and with five nodes.
#[must_use]
pub fn conditions(seed: u64) -> Setup {
    let nodes = [3, 5][seed as usize / CHANGES.len() % 2];
    Setup { kind: KIND, nodes, ..sick(seed) }
}

/// What the lanes share.
#[derive(Default)]
struct Clients {
    /// The nodes that get requests.
    nodes: Vec<usize>,
    /// New keys have this node as their first replica.
    evaluator: usize,
    keys_used: usize,
    is_paused: bool,
}

type SharedClients = Arc<Mutex<Clients>>;

/// The same conditional write, sent to several nodes at nearly the same time.
struct Race {
    key: Key,
    /// The ETag to replace. `None` if the key is to be created.
    etag: Option<String>,
    /// The number of earlier races for the key.
    number: usize,
    w: &'static str,
    outstanding: usize,
    responses: Vec<(usize, HttpResponse)>,
}

impl Race {
    fn request(&self, node: usize) -> HttpRequest {
        let mut put = request("PUT", format!("/v1/kv/{BUCKET}/{}", self.key.key()), node);
        put.headers.push(("Rondo-W", self.w.into()));
        match &self.etag {
            Some(etag) => put.headers.push(("If-Match", etag.clone())),
            None => put.headers.push(("If-None-Match", "*".into())),
        }
        put
    }
}

impl World {
    pub(super) async fn live_with_racing_conditions(&mut self) {
        self.bootstrap().await;
        self.run_for(Duration::from_secs(2)).await;

        let clients = SharedClients::default();
        clients.lock().nodes = self.answering();

        let first = self.random.index(self.nodes.len());
        for repeat in 0..REPEATS {
            let node = (first + repeat) % self.setup.nodes;
            match CHANGES[self.setup.seed as usize % CHANGES.len()] {
                Change::Restart => self.race_through_restart(node, &clients).await,
                Change::SlowDisk => self.race_through_ailment(node, Ailment::SlowDisk, &clients).await,
                Change::FullDisk => self.race_through_ailment(node, Ailment::FullDisk, &clients).await,
                Change::Move => self.race_through_join(&clients).await,
            }
        }
    }

    async fn race_through_restart(&mut self, node: usize, clients: &SharedClients) {
        self.begin_races(node, clients).await;
        self.begin_to_stop(node);
        self.run_for(DRAINING).await;

        // The clients of the node get their responses before it ends.
        clients.lock().nodes.retain(|other| *other != node);
        self.end_races(clients).await;
        self.shut_down(node);

        // The longer it is away, the later the others notice that it is back.
        let downtime = millis(&mut self.random, 0, 6_000);
        self.run_for(downtime).await;
        self.begin_races(node, clients).await;
        self.start(node);
        while !self.is_ready(node) {
            self.run_for(Duration::from_millis(5)).await;
        }

        clients.lock().nodes.push(node);
        self.run_for(Duration::from_millis(700)).await;
        self.end_races(clients).await;
        self.run_for(Duration::from_secs(3)).await;
    }

    async fn race_through_ailment(&mut self, node: usize, ailment: Ailment, clients: &SharedClients) {
        let lasts = millis(&mut self.random, 800, 1_500);

        self.begin_races(node, clients).await;
        self.afflict(node, ailment, lasts);
        self.run_for(lasts).await;

        let has_recovered = |world: &Self| world.process(node).service.view().is_some_and(|view| view.can_write());
        assert!(self.run_until(Duration::from_secs(20), has_recovered).await, "the node takes its role back");
        self.run_for(Duration::from_millis(200)).await;
        self.end_races(clients).await;
        self.run_for(Duration::from_secs(6)).await;
    }

    async fn race_through_join(&mut self, clients: &SharedClients) {
        // Each node takes its own time to store a topology, so they switch to the new replicas one after the other.
        self.slow_disks.lock().files = 500;

        let members = self.topology().members().len();
        assert!(self.join(), "there is room for another node");
        let joiner = self.nodes.len() - 1;
        let deadline = self.now + MOVED_WITHIN;

        while self.topology().members().len() == members || self.topology().is_changing() {
            assert!(self.now < deadline, "the partitions move");
            if self.is_taking_over(joiner) {
                self.begin_races(joiner, clients).await;
                self.run_for(Duration::from_millis(400)).await;
                self.end_races(clients).await;
            }
            self.run_for(Duration::from_millis(5)).await;
        }
    }

    /// Whether the reads of a partition are switching to replicas of which this node is the first.
    fn is_taking_over(&self, node: usize) -> bool {
        self.topology().current().partitions().all().any(|partition| {
            let placement = self.topology().placement(partition, factor(self.setup.n));
            placement.phase == Phase::Filled && self.index_of(placement.read_set()[0]) == node
        })
    }

    fn is_ready(&self, node: usize) -> bool {
        self.process(node).service.readiness() == rondo_server::Readiness::Ready
    }

    /// Starts the lanes, and lets them run for a moment.
    async fn begin_races(&mut self, evaluator: usize, clients: &SharedClients) {
        clients.lock().evaluator = evaluator;
        clients.lock().is_paused = false;

        for _ in 0..LANES {
            self.race_for_new_key(clients.clone());
        }
        let moment = millis(&mut self.random, 30, 100);
        self.run_for(moment).await;
    }

    async fn end_races(&mut self, clients: &SharedClients) {
        clients.lock().is_paused = true;
        let is_answered = |_: &Self| Arc::strong_count(clients) == 1;
        assert!(self.run_until(ANSWERED_WITHIN, is_answered).await, "a request has no answer");
    }

    fn race_for_new_key(&mut self, clients: SharedClients) {
        let key = self.unused_key(&mut clients.lock());

        // The role changes hands when a majority has the write, however few replicas its client waits for.
        let w = ["quorum", "quorum", "1"][self.random.index(3)];
        self.start_race(Race { key, etag: None, number: 0, w, outstanding: 0, responses: Vec::new() }, clients);
    }

    fn unused_key(&self, clients: &mut Clients) -> Key {
        loop {
            clients.keys_used += 1;
            let key = Key::new(BUCKET, &format!("k{}", clients.keys_used)).expect("a valid key");
            if self.replicas(&key)[0] == clients.evaluator {
                return key;
            }
        }
    }

    fn start_race(&mut self, race: Race, clients: SharedClients) {
        if clients.lock().is_paused {
            return;
        }

        let nodes = clients.lock().nodes.clone();
        let race = Arc::new(Mutex::new(Race { outstanding: nodes.len(), ..race }));
        for node in nodes {
            let (race, clients) = (race.clone(), clients.clone());
            let delay = millis(&mut self.random, 0, 4);
            self.after(delay, move |world| {
                let put = race.lock().request(node);
                world.send_http(node, put, move |world, response| {
                    world.on_race_response(&mut race.lock(), node, response, clients);
                });
            });
        }
    }

    fn on_race_response(&mut self, race: &mut Race, node: usize, response: HttpResponse, clients: SharedClients) {
        race.responses.push((node, response));
        race.outstanding -= 1;
        if race.outstanding > 0 {
            return;
        }

        let etag = self.judge_race(race);
        let number = race.number + 1;
        if etag.is_none() || number == RACES_PER_KEY {
            return self.race_for_new_key(clients);
        }
        self.start_race(Race { key: race.key.clone(), etag, number, responses: Vec::new(), ..*race }, clients);
    }

    /// Returns the ETag of the winner, if there is exactly one.
    fn judge_race(&mut self, race: &Race) -> Option<String> {
        self.history.count("conditional races");
        let name = format!("race {} for {:?} with W={}", race.number, race.key, race.w);

        let mut winners = Vec::new();
        for (node, response) in &race.responses {
            match response.status {
                200..300 => winners.push((*node, response.headers["etag"].clone())),
                412 => {}
                _ => self.violated(SERVED, [format!("{name} at node {node}: {}", response.body)]),
            }
        }

        let is_decided = race.responses.iter().all(|(_, response)| response.status == 412);
        match winners.as_slice() {
            [(_, etag)] => return Some(etag.clone()),
            [] if !is_decided => {}
            _ => self.violated(ONE_WINNER, [format!("{name}: {winners:?}")]),
        }
        None
    }
}
