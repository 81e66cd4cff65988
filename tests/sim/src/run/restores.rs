//! A restore and a client write each missing key at almost the same time, through different nodes, and one node may be sick.

use std::time::Duration;

use rondo_model::HttpRequest;
use serde_json::{Value, json};

use super::sickness::{AILMENTS, SERVED, sick};
use super::{Report, SETTLING, run_with};
use crate::plan::faults::Ailment;
use crate::plan::kinds::millis;
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant that holds with any fault (V17).
pub const YIELDS: &str = "a conditional restore neither hides a client's value nor adds a sibling to it";
/// Name of the invariant that holds while the nodes agree on the replica that evaluates conditions.
pub const UNMIXED: &str = "without a failover, a client's document gets no field from a restore";

/// Each has the name of its conflict policy.
const BUCKETS: [&str; 3] = ["siblings", "lww", "merge"];
const KEYS: usize = 150;
/// The time between two keys.
const TURN: Duration = Duration::from_millis(20);
const SICK_FOR: Duration = Duration::from_secs(2);

/// Ten seeds in a row have each of the [`AILMENTS`], in turns with three and with five nodes.
#[must_use]
pub fn race(seed: u64, mutant: &'static str) -> Report {
    run_with(Setup { kind: "scene", mutant, ..sick(seed) }, async |world| {
        world.begin_restore().await;
        let (ailment, nodes) = (AILMENTS[seed as usize % AILMENTS.len()], world.nodes.len());
        let (onset, sick) = (millis(&mut world.random, 100, 500), nodes - 1);
        world.after(onset, move |world| ailment.into_iter().for_each(|it| world.afflict(sick, it, SICK_FOR)));
        // A node cannot hide from its own clients that its process stands still, or that it is cut off.
        let is_asked = matches!(ailment, None | Some(Ailment::SlowDisk | Ailment::HungDisk | Ailment::FullDisk));
        for key in 0..KEYS {
            BUCKETS.into_iter().for_each(|bucket| world.write_twice(bucket, key, if is_asked { nodes } else { sick }));
            world.run_for(TURN).await;
        }
        world.run_for(2 * SICK_FOR).await;
        for bucket in BUCKETS {
            world.judge_values(bucket, ailment).await;
        }
    })
}

fn put(bucket: &str, key: usize, value: &Value) -> HttpRequest {
    request("PUT", format!("/v1/kv/{bucket}/{key}"), value)
}

fn restore(bucket: &str, key: usize) -> HttpRequest {
    let mut put = put(bucket, key, &json!({"by": "restore", "old": true}));
    put.headers.extend([("If-None-Match", "*".into()), ("Rondo-Restoring", "true".into())]);
    put
}

impl World {
    /// The first write of a restore waits until all nodes know of it.
    async fn begin_restore(&mut self) {
        self.bootstrap().await;
        let settings = BUCKETS.map(|name| request("PUT", format!("/v1/buckets/{name}"), json!({"conflict": name})));
        let mut responses = self.call_all(0, settings).await;
        assert!(self.run_until(SETTLING, World::is_at_rest).await, "the buckets do not get their properties");
        self.run_for(Duration::from_secs(2)).await;
        responses.extend(self.call_all(0, BUCKETS.map(|bucket| restore(bucket, KEYS))).await);
        assert!(responses.iter().all(|it| it.as_ref().is_some_and(|it| it.status < 300)), "{responses:?}");
    }

    /// The restore asks the first node, and the client one of the first `nodes`.
    fn write_twice(&mut self, bucket: &'static str, key: usize, nodes: usize) {
        let node = self.random.index(nodes);
        let [restores_after, writes_after] =
            [(); 2].map(|()| self.random.duration(Duration::ZERO, Duration::from_millis(5)));
        self.after(restores_after, move |world| {
            world.send_http(0, restore(bucket, key), |world, response| match response.status {
                204 => world.history.count("restored keys"),
                412 => world.history.count("keys that a client wrote first"),
                _ => world.history.count("failed writes of a restore"),
            });
        });
        self.after(writes_after, move |world| {
            world.send_http(node, put(bucket, key, &json!({"by": "client"})), move |world, response| {
                let failure = || format!("{bucket}/{key} at node {node}: {}", response.body);
                world.violated(SERVED, (response.status >= 300).then(failure));
            });
        });
    }

    /// In either order of the two writes, the key ends with the client's value.
    async fn judge_values(&mut self, bucket: &str, ailment: Option<Ailment>) {
        let reads = (0..KEYS).map(|key| request("GET", format!("/v1/kv/{bucket}/{key}"), ""));
        for (key, response) in self.call_all(0, reads).await.into_iter().enumerate() {
            let body = response.expect("the first node runs").body;
            let value = serde_json::from_str::<Value>(&body).unwrap_or_default();
            let complaint = || format!("{bucket}/{key} is {body}");
            self.violated(YIELDS, (value["by"] != "client").then(complaint));
            self.violated(UNMIXED, (ailment.is_none() && value.get("old").is_some()).then(complaint));
        }
    }
}
