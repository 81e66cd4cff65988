//! All nodes are slow, from one moment to the next, but none fails. Then one of them hangs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_model::{Bucket, HttpRequest, Kind, Workload};
use rondo_ring::Random;
use rondo_storage::Key;
use rondo_storage::versions::Receipts;

use crate::plan::faults::{FaultPlan, Rates};
use crate::plan::kinds::{fixed, millis};
use crate::plan::setup::{Setup, factor};
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant that no request fails.
pub const SERVED: &str = "slow nodes fail no request";
/// Name of the invariant for conditions, in both kinds of buckets.
pub const ONE_JUDGE: &str = "slow nodes create no key twice";
/// Name of the invariant that the first replica of a partition keeps the lead.
pub const ONE_LEADER: &str = "slow nodes depose no leader";
/// Name of the invariant that a leader which hangs is replaced as soon as among quick nodes.
pub const REPLACED: &str = "slow disks hide no hung leader";

pub(crate) const KIND: &str = "slow";
/// The deadline of a request. An election and a write take up to ten syncs, of 400 ms at most.
const TIMEOUT_MS: u32 = 10_000;
/// The mean time between two new keys of a bucket.
const KEY_INTERVAL: Duration = Duration::from_millis(120);
/// The time to the first probe, the time in which it must be answered, and a little more.
const REPLACED_WITHIN: Duration = Duration::from_millis(700);

/// The disks of all nodes are slow, or all are short of CPU, or both.
#[must_use]
pub fn slow(seed: u64) -> Setup {
    let mut random = Random::new(seed);
    let longest = millis(&mut random, 100, 400);
    let slow_syncs = (seed % 3 != 1).then(|| (random.duration(Duration::from_millis(50), longest), longest));
    let starved_for = (!seed.is_multiple_of(3)).then(|| millis(&mut random, 100, 300));
    let buckets = [Kind::Linearizable, Kind::Siblings].map(Bucket::of).into();
    Setup {
        kind: KIND,
        nodes: [3, 3, 4, 5][random.index(4)],
        n: 3,
        partitions: 8,
        buckets: Vec::new(),
        workload: Some(Workload::new(buckets, (1, 1), KEY_INTERVAL)),
        plan: FaultPlan { rates: Rates { slow_syncs, starved_for, ..Rates::default() }, ..FaultPlan::default() },
        heals_at: Duration::from_secs(60),
        ..fixed(seed)
    }
}

fn key_of(kind: Kind, name: &str) -> Key {
    Key::new(&Bucket::of(kind).name(), name).expect("a valid key")
}

fn create(key: &Key, value: usize) -> HttpRequest {
    let mut put = request("PUT", format!("/v1/kv/{}/{}?timeout={TIMEOUT_MS}ms", key.bucket(), key.key()), value);
    put.headers.push(("If-None-Match", "*".into()));
    put
}

fn add_one(key: &Key) -> HttpRequest {
    request("POST", format!("/v1/kv/{}/{}?add=1&timeout={TIMEOUT_MS}ms", key.bucket(), key.key()), "")
}

impl World {
    pub(super) async fn live_slowly(&mut self) {
        self.bootstrap().await;
        self.run_for(Duration::from_secs(2)).await;
        self.begin_faults();
        let (created, mut partitions) = (Arc::default(), BTreeSet::new());
        for turn in 0..60 {
            let keys = [Kind::Linearizable, Kind::Siblings].map(|kind| key_of(kind, &format!("k{turn}")));
            partitions.insert(self.topology().current().partition_of(keys[0].token()));
            keys.iter().for_each(|key| self.race_for(key, &created));
            let pause = self.random.around(KEY_INTERVAL);
            self.run_for(pause).await;
        }
        let requests = 120 * self.nodes.len() as u64;
        let is_answered = |world: &Self| world.history.times("slow requests") == requests;
        assert!(self.run_until(Duration::from_millis(2 * u64::from(TIMEOUT_MS)), is_answered).await, "no answer");
        let leaders = rondo_simulation::with(|it| it.reached.get("leaders").copied()).flatten().unwrap_or(0);
        if leaders > partitions.len() as u64 {
            self.violated(ONE_LEADER, [format!("{leaders} elections in {} partitions", partitions.len())]);
        }
        if self.rates.starved_for.is_none() {
            self.hang_a_leader().await;
        }
    }

    /// Asks each node to create the key.
    fn race_for(&mut self, key: &Key, created: &Arc<Mutex<BTreeSet<String>>>) {
        for node in 0..self.nodes.len() {
            let (name, created) = (format!("{key:?}"), created.clone());
            self.send_http(node, create(key, node), move |world, response| {
                world.history.count("slow requests");
                match response.status {
                    412 => world.history.count("conditions refused"),
                    200..300 if created.lock().insert(name.clone()) => world.history.count("keys created"),
                    200..300 => world.violated(ONE_JUDGE, [format!("{name} at node {node}")]),
                    _ => world.violated(SERVED, [format!("{name} at node {node}: {}", response.body)]),
                }
            });
        }
    }

    /// Stops the leader of a counter that has forgotten receipts, and of which no other node has heard. The next replica must ask for
    /// a round in time, and count on.
    async fn hang_a_leader(&mut self) {
        let key = key_of(Kind::Linearizable, "counter");
        let (replicas, additions) = (self.replicas(&key), Receipts::KEPT + 10);
        self.call_all(replicas[0], (0..additions).map(|_| add_one(&key))).await;
        let promised = |world: &Self| {
            let registers = world.process(replicas[1]).store.registers();
            registers.group(key.token(), factor(3)).map(|group| registers.promised(group))
        };
        let before = promised(self);
        self.nodes[replicas[0]].paused_until = self.setup.heals_at;
        let node = self.any_answering().expect("the other nodes run");
        self.send_http(node, add_one(&key), move |world, response| {
            world.history.count("requests after a hang");
            world.violated(REPLACED, (response.body.trim().parse() != Ok(additions + 1)).then_some(response.body));
        });
        self.run_for(REPLACED_WITHIN).await;
        self.violated(REPLACED, (promised(self) == before).then(|| format!("node {node} still waits")));
        let is_answered = |world: &Self| world.history.times("requests after a hang") > 0;
        assert!(self.run_until(Duration::from_millis(2 * u64::from(TIMEOUT_MS)), is_answered).await, "no answer");
    }
}
