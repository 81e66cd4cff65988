//! A bucket is converted while clients use it, and something fails in one of the steps.

mod clients;

use std::sync::{Arc, mpsc};
use std::time::Duration;

use rondo_coordinator::Conversion;
use rondo_host::simulated;
use rondo_model::{HttpRequest, HttpResponse};
use rondo_ring::{ClusterVersion, PartitionId, Token};
use rondo_server::{Readiness, Service};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::versions::Object;
use serde_json::{Value, json};

use super::{Report, SETTLING, run_with};
use crate::kinds::fixed;
use crate::plan::faults::FaultPlan;
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;
use crate::world::machine::Machine;
pub use clients::{COUNTS_ONCE, KEEPS_WRITES, TELLS_THE_TRUTH, VERSIONS_ARE_NEW};
use clients::{Clients, with};
pub use rondo_storage::store::ConversionStep;

const NODES: usize = 4;
/// The node that is asked to convert.
const RUNNER: usize = 0;
const PATH: &str = "/v1/buckets/b/conversion";
/// Longer than a conversion waits for members, and than other nodes wait for its runner.
const FAULT_TIME: Duration = Duration::from_secs(24);
/// After failing for so long, a node pauses the delivery of its hints for longer than a conversion takes.
const HINT_BACKOFF: Duration = Duration::from_secs(2);

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    /// The runner loses power.
    RunnerDies,
    /// The runner's process starts again at once.
    RunnerRestarts,
    /// The runner's process stands still, and then goes on with what it was doing.
    RunnerStalls,
    /// The runner keeps working and serving, but reaches no other node.
    RunnerIsCutOff,
    /// Another node loses power.
    ReplicaDies,
    /// Another node keeps serving, but reaches no other one.
    ReplicaIsCutOff,
    /// All nodes lose power.
    AllDie,
}

impl Mishap {
    /// Every mishap.
    pub const ALL: [Self; 7] = [
        Self::RunnerDies,
        Self::RunnerRestarts,
        Self::RunnerStalls,
        Self::RunnerIsCutOff,
        Self::ReplicaDies,
        Self::ReplicaIsCutOff,
        Self::AllDie,
    ];
}

/// A conversion, and when it is disturbed.
#[derive(Clone, Debug)]
pub struct Scene {
    /// The properties of the bucket before.
    pub from: Value,
    /// The fields of the conversion.
    pub to: Value,
    /// The step in which something goes wrong, and what.
    pub mishap: Option<(ConversionStep, Mishap)>,
}

/// Runs a scene. The operator asks again until the bucket is converted.
#[must_use]
pub fn convert(seed: u64, scene: &Scene, mutant: &'static str) -> Report {
    run_with(Setup { mutant, ..setup(seed) }, async |world| {
        let clients = world.prepare_bucket(&scene.from).await;
        clients.start(world);
        world.run_for(Duration::from_millis(300)).await;

        // A mishap needs its step at once, so no member may seem to be down by then.
        let absence = if scene.mishap.is_some() { Duration::ZERO } else { HINT_BACKOFF };
        world.leave_hints(&clients, absence).await;
        world.send_http(RUNNER, request("POST", PATH, &scene.to), |_, _| ());
        if let Some((step, mishap)) = scene.mishap {
            world.await_step(step).await;
            world.suffer(mishap, &clients).await;
        }
        world.finish_conversion(&scene.to).await;

        world.run_for(Duration::from_secs(2)).await;
        clients.judge(world, &scene.to).await;
        world.judge_leftovers().await;
    })
}

/// All nodes restart once they have removed the rows of the old generation. Only the new rows can then recognise a retry.
#[must_use]
pub fn restart_after_converting(seed: u64, scene: &Scene, mutant: &'static str) -> Report {
    run_with(Setup { mutant, ..setup(seed) }, async |world| {
        let clients = world.prepare_bucket(&scene.from).await;
        world.finish_conversion(&scene.to).await;
        world.run_for(Duration::from_secs(5)).await;

        for node in 0..NODES {
            world.end_process(node, CrashLoss::Process);
            world.start(node);
        }
        assert!(world.run_until(SETTLING, World::are_all_ready).await, "the nodes do not come back");

        clients.judge(world, &scene.to).await;
    })
}

/// A bucket that was resized once gets its N from the topology, also when it is linearizable.
#[must_use]
pub fn convert_after_a_resize(seed: u64) -> Report {
    run_with(setup(seed), async |world| {
        let clients = world.prepare_bucket(&json!({"conflict": "lww"})).await;
        world.respond(request("PUT", "/v1/buckets/b", json!({"n": 2})), 200).await;
        world.run_for(Duration::from_secs(1)).await;
        assert!(world.run_until(3 * SETTLING, World::is_at_rest).await, "the resize does not end");

        clients.start(world);
        for to in [json!({"mode": "linearizable", "n": 4}), json!({"n": 3})] {
            world.finish_conversion(&to).await;
            world.run_for(Duration::from_secs(1)).await;
        }
        clients.judge(world, &json!({"mode": "linearizable", "n": 3})).await;
        world.judge_leftovers().await;
    })
}

/// A replica dies for good, before or after the point of no return. The operator takes the ways out that the manual names.
#[must_use]
pub fn lose_a_replica(seed: u64, accepts_loss: bool) -> Report {
    run_with(setup(seed), async |world| {
        let to = json!({"conflict": "merge"});
        let clients = world.prepare_bucket(&json!({"conflict": "siblings"})).await;

        world.begin_conversion(&to).await;
        world.await_step(ConversionStep::Copying).await;
        world.end_process(NODES - 1, CrashLoss::Process);
        let cancelled = world.respond(request("DELETE", PATH, ""), 200).await;
        assert!(cancelled.body.contains("conflict=siblings"), "{}", cancelled.body);
        world.respond(request("GET", "/v1/kv/b/old/0", ""), 200).await;

        world.run_for(SETTLING).await;
        let refused = world.respond(request("POST", PATH, &to), 503).await;
        assert!(refused.body.contains("needs every member"), "{}", refused.body);
        world.start(NODES - 1);

        world.begin_conversion(&to).await;
        world.await_step(ConversionStep::Filling).await;
        world.end_process(NODES - 1, CrashLoss::Process);
        world.run_for(SETTLING).await;
        world.judge_closed_bucket().await;

        if accepts_loss {
            world.respond(request("DELETE", format!("{PATH}?accept_loss=true"), ""), 200).await;
            world.respond(request("PATCH", "/v1/kv/b/later", json!({"a": 1})), 204).await;
            assert!(world.run_until(SETTLING, |world| world.conversion().is_none()).await, "the copy stays");

            // A command that waits at another node must not take this for a success.
            let status = world.call(RUNNER + 1, request("GET", PATH, "")).await.expect("the node runs");
            assert!(status.body.contains("lost_keys"), "{}", status.body);

            let events = world.call(RUNNER + 1, request("GET", "/v1/events", "")).await.expect("the node runs");
            assert!(events.body.contains("conversion was cancelled"), "{}", events.body);
            return;
        }
        let name = world.nodes[NODES - 1].name.clone();
        world.respond(request("POST", "/v1/admin/remove", json!({"node": name})), 202).await;
        world.finish_conversion(&to).await;
        clients.judge(world, &to).await;
    })
}

/// A member of the last release would take the new generation for that of an empty bucket, and serve it.
#[must_use]
pub fn convert_during_an_upgrade(seed: u64) -> Report {
    run_with(setup(seed), async |world| {
        for _ in 0..NODES {
            let node = world.add_node();
            world.nodes[node].release = ClusterVersion::PREVIOUS;
            world.start(node);
        }
        assert!(world.run_until(SETTLING, World::are_all_ready).await, "no cluster is founded");

        let refused = world.respond(request("POST", PATH, json!({"conflict": "merge"})), 409).await;
        assert!(refused.body.contains("finish the upgrade"), "{}", refused.body);
    })
}

fn setup(seed: u64) -> Setup {
    let quiet = Setup { buckets: Vec::new(), clients: 0, plan: FaultPlan::default(), ..fixed(seed) };
    Setup { kind: "scene", nodes: NODES, n: 3, zones: 1, clock_error: Duration::from_millis(10), ..quiet }
}

impl World {
    async fn prepare_bucket(&mut self, properties: &Value) -> Clients {
        self.bootstrap().await;
        self.respond(request("PUT", "/v1/buckets/b", properties), 200).await;
        self.respond(request("PUT", "/v1/buckets/b/indexes/all", json!({"fields": ["/is_old"]})), 201).await;
        self.respond(request("PUT", "/v1/buckets/other", json!({"mode": "linearizable"})), 200).await;
        self.run_for(Duration::from_secs(1)).await;
        assert!(self.run_until(3 * SETTLING, World::is_at_rest).await, "the bucket does not get its N");
        Clients::fill(self, properties["mode"] == "linearizable").await
    }

    /// A node that is cut off takes sloppy writes. Of some, it has nothing but hints when the conversion begins.
    async fn leave_hints(&mut self, clients: &Clients, absence: Duration) {
        self.isolate_node(NODES - 1);
        clients.write_sloppily(self, NODES - 1).await;
        self.run_for(absence).await;
        self.rejoin();
    }

    /// The requests that the process leaves behind may start tasks when they are dropped.
    fn end_process(&mut self, node: usize, loss: CrashLoss) {
        simulated::on(Arc::<Machine>::default(), || self.crash(node, loss));
    }

    fn isolate_node(&mut self, node: usize) {
        for other in (0..NODES).filter(|other| *other != node) {
            self.cuts.extend([(node, other), (other, node)]);
        }
    }

    async fn begin_conversion(&mut self, to: &Value) {
        let until = self.now + 2 * SETTLING;
        loop {
            let response = self.call(RUNNER, request("POST", format!("{PATH}?plan=true"), to)).await;
            let response = response.expect("the node runs");
            if response.status == 200 {
                break;
            }
            assert!(self.now < until, "no conversion can begin: {}", response.body);
            self.run_for(Duration::from_millis(200)).await;
        }

        // Without waiting for the response, which can come after the first step.
        self.send_http(RUNNER, request("POST", PATH, to), |_, _| ());
    }

    async fn await_step(&mut self, step: ConversionStep) {
        let until = self.now + 2 * SETTLING;
        while self.conversion().is_none_or(|conversion| conversion.step != step) {
            assert!(self.now < until, "the conversion does not reach {step:?}: {:?}", self.conversion());
            self.run_for(Duration::from_millis(1)).await;
        }
        let within_step = self.random.duration(Duration::ZERO, Duration::from_millis(4));
        self.run_for(within_step).await;
    }

    async fn suffer(&mut self, mishap: Mishap, clients: &Clients) {
        let replica = 1 + self.random.index(NODES - 1);
        match mishap {
            Mishap::RunnerDies => self.end_process(RUNNER, CrashLoss::Power),
            Mishap::RunnerRestarts => self.end_process(RUNNER, CrashLoss::Process),
            Mishap::RunnerStalls => self.nodes[RUNNER].paused_until = self.now + FAULT_TIME,
            Mishap::RunnerIsCutOff => self.isolate_node(RUNNER),
            Mishap::ReplicaDies => self.end_process(replica, CrashLoss::Power),
            Mishap::ReplicaIsCutOff => self.isolate_node(replica),
            Mishap::AllDie => (0..NODES).for_each(|node| self.end_process(node, CrashLoss::Power)),
        }

        let is_brief = matches!(mishap, Mishap::RunnerRestarts | Mishap::AllDie);
        self.run_for(if is_brief { Duration::from_millis(200) } else { FAULT_TIME }).await;
        self.rejoin();
        (0..NODES).for_each(|node| self.start(node));

        // The first moment at which the replica takes the bucket for open is the worst one. No repair has reached it yet.
        let until = self.now + SETTLING;
        while self.now < until && self.process(replica).service.is_converting("b") {
            self.run_for(Duration::from_millis(2)).await;
        }
        clients.read_each_old_key(self, replica);

        assert!(self.run_until(2 * SETTLING, World::are_all_ready).await, "the nodes do not come back");
    }

    /// Asks two nodes at once, as two operators might.
    async fn finish_conversion(&mut self, to: &Value) {
        let until = self.now + 6 * SETTLING;
        loop {
            let plan = self.call(RUNNER, request("POST", format!("{PATH}?plan=true"), to)).await;
            let plan = plan.expect("the node runs").body;
            let is_open = self.running().all(|(_, process)| !process.service.is_converting("b"));
            if plan.contains(r#""needed":false"#) && is_open {
                return;
            }
            assert!(self.now < until, "the conversion does not end: {plan} {:?}", self.conversion());

            for node in [RUNNER, 1] {
                self.send_http(node, request("POST", PATH, to), |_, _| ());
            }
            self.run_for(Duration::from_secs(1)).await;
        }
    }

    /// The bucket refuses everything, the status says why, and other buckets work.
    async fn judge_closed_bucket(&mut self) {
        for (method, path) in [("GET", "kv/b/old/0"), ("GET", "kv/b"), ("DELETE", "kv/b?all=true"), ("GET", "watch/b")]
        {
            let refused = self.respond(request(method, format!("/v1/{path}"), ""), 503).await;
            assert!(refused.body.contains("bucket-converting"), "{}", refused.body);
        }
        let restore = with(request("PUT", "/v1/kv/b/old/0", 1), "Rondo-Restoring", "true");
        assert!(self.respond(restore, 503).await.body.contains("not-applied"));

        let staging = Conversion::staging_bucket(self.conversion().expect("the conversion waits").id);
        self.respond(request("DELETE", format!("/v1/kv/{staging}/0"), ""), 503).await;
        assert!(!self.respond(request("GET", "/v1/buckets", ""), 200).await.body.contains(&staging));
        self.respond(request("DELETE", format!("/v1/buckets/{staging}"), ""), 409).await;

        self.respond(request("PUT", "/v1/buckets/b", json!({"ttl": 5})), 409).await;
        self.respond(request("DELETE", "/v1/buckets/b", ""), 409).await;
        self.respond(request("DELETE", "/v1/buckets/b/indexes/all", ""), 409).await;
        self.respond(request("POST", PATH, json!({"mode": "linearizable"})), 409).await;
        assert!(self.respond(request("DELETE", PATH, ""), 409).await.body.contains("--accept-loss"));

        let status = self.respond(request("GET", "/v1/cluster", ""), 200).await.body;
        assert!(status.contains("being converted") && status.contains("waits for replicas"), "{status}");
        self.respond(request("PUT", "/v1/kv/other/k", 1), 204).await;

        let (sender, page) = mpsc::channel();
        let ask = |service: Arc<Service>| async move {
            service.backups().page(PartitionId(0), Default::default()).await.map_err(|it| it.to_string())
        };
        self.ask(RUNNER, ask, move |_, page| drop(sender.send(page)));
        self.run_for(Duration::from_secs(2)).await;
        let page = page.try_recv().expect("the node answers");
        assert!(page.as_ref().is_err_and(|why| why.contains("being converted")), "a backup gets {page:?}");
    }

    /// No node keeps a page of the copy, or takes an old row for a late write.
    async fn judge_leftovers(&mut self) {
        let has_pages = |world: &World| {
            world.running().any(|(_, process)| {
                let scan = process.store.scan_tokens((Token(0), Token(u64::MAX)), None, usize::MAX, usize::MAX);
                scan.expect("the disk works").rows.into_iter().any(|(row, envelope)| {
                    let is_page = Key::from_row(row).is_ok_and(|key| Conversion::is_staging_bucket(key.bucket()));
                    is_page && Object::decode(&envelope).is_ok_and(|object| object.has_value())
                })
            })
        };
        assert!(self.run_until(2 * SETTLING, |world| !has_pages(world)).await, "a page of the copy stays");

        let late = self.respond(request("GET", "/v1/kv/rondo.late-writes", ""), 200).await.body;
        assert!(!late.contains("b/"), "late writes: {late}");
    }

    fn conversion(&self) -> Option<Conversion> {
        self.process(RUNNER).service.bucket("b").state.conversion
    }

    fn are_all_ready(&self) -> bool {
        self.running().filter(|(_, process)| process.service.readiness() == Readiness::Ready).count() == NODES
    }

    async fn respond(&mut self, request: HttpRequest, status: u16) -> HttpResponse {
        let asked = format!("{} {}", request.method, request.target);
        let response = self.call(RUNNER, request).await.expect("the node runs");
        assert_eq!(response.status, status, "{asked}: {}", response.body);
        response
    }
}
