//! A client writes into buckets with a quota without pause, while a node dies, comes back, and another one joins.

use std::time::Duration;

use rondo_server::Readiness;
use rondo_storage::engine::memory::CrashLoss;
use serde_json::json;

use super::{Report, SETTLING, run_with};
use crate::kinds::fixed;
use crate::plan::faults::FaultPlan;
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

const NODES: usize = 4;
/// With their N. The second one has keys that no member can report while a node is down.
const BUCKETS: [(&str, u8); 2] = [("triple", 3), ("single", 1)];
const QUOTA: usize = 400_000;
const VALUE_BYTES: usize = 4_000;
/// The bound of docs/guides/quotas.md: every node notices within this time that a bucket is full, or has room again.
const BOUND: Duration = Duration::from_secs(1);

/// Fills the buckets. They must refuse writes in time, neither sooner nor later because of the nodes, and until keys are deleted.
#[must_use]
pub fn fill(seed: u64) -> Report {
    let quiet = Setup { buckets: Vec::new(), clients: 0, plan: FaultPlan::default(), ..fixed(seed) };
    let setup = Setup { kind: "scene", nodes: NODES, n: 3, zones: 1, clock_error: Duration::from_millis(10), ..quiet };
    run_with(setup, async |world| {
        world.bootstrap().await;
        for (bucket, n) in BUCKETS {
            let set = request("PUT", format!("/v1/buckets/{bucket}"), json!({"n": n, "quota": QUOTA}));
            assert_eq!(world.call(0, set).await.map(|it| it.status), Some(200));
            assert!(world.run_until(SETTLING, World::is_at_rest).await, "{bucket} does not get its N");
            world.fill_bucket(bucket).await;
        }
        world.run_for(BOUND).await;
        let full = world.sizes_at(0);

        world.crash(1, CrashLoss::Process);
        world.stays_full(&full, Duration::from_secs(12)).await;
        world.start(1);
        let is_ready =
            |world: &World| world.running().filter(|(_, it)| it.service.readiness() == Readiness::Ready).count();
        assert!(world.run_until(SETTLING, |world| is_ready(world) == NODES).await, "the node does not come back");
        let joining = world.add_node();
        world.start(joining);
        // A node that has just started knows nothing of the keys of a member that it still takes for down.
        world.run_for(3 * BOUND).await;
        while !(world.is_at_rest() && world.topology().current().members().len() > NODES) {
            world.stays_full(&full, BOUND).await;
        }
        world.stays_full(&full, BOUND).await;

        for (bucket, _) in BUCKETS {
            let deleted = world.call(0, request("DELETE", format!("/v1/kv/{bucket}?all=true"), "")).await;
            assert_eq!(deleted.map(|it| it.status), Some(200));
            world.run_for(BOUND).await;
            for node in 0..=NODES {
                assert_eq!(world.put(node, bucket, 0).await, 204, "{bucket} stays full at node {node}");
            }
        }
    })
}

impl World {
    /// Writes at all nodes in turn, until each of them refuses.
    async fn fill_bucket(&mut self, bucket: &str) {
        let (mut stored, mut refusals, mut full_at) = (0, 0, None);
        while refusals < NODES {
            let sent_at = self.now;
            match self.put((stored + refusals) % NODES, bucket, stored).await {
                204 => (stored, refusals) = (stored + 1, 0),
                403 => refusals += 1,
                status => panic!("a write into {bucket} gets {status}"),
            }
            assert!(
                refusals > 0 || full_at.is_none_or(|at| sent_at < at + BOUND),
                "{bucket} takes writes for too long"
            );
            full_at = full_at.or((stored * VALUE_BYTES >= QUOTA).then_some(self.now));
        }
        assert!(stored * VALUE_BYTES > QUOTA * 9 / 10, "{bucket} is full after {stored} values");
    }

    /// For this time, the first nodes refuse writes, and the sizes stay as they are.
    async fn stays_full(&mut self, sizes: &[Option<u64>], time: Duration) {
        let until = self.now + time;
        while self.now < until {
            for node in Vec::from_iter(self.running().map(|(node, _)| node).filter(|node| *node < NODES)) {
                assert_eq!(self.sizes_at(node), sizes, "the sizes at node {node}");
                for (bucket, _) in BUCKETS {
                    assert_eq!(self.put(node, bucket, 0).await, 403, "{bucket} at node {node}");
                }
            }
        }
    }

    fn sizes_at(&self, node: usize) -> [Option<u64>; 2] {
        BUCKETS.map(|(bucket, _)| self.process(node).service.usage().quotas().used(bucket))
    }

    async fn put(&mut self, node: usize, bucket: &str, key: usize) -> u16 {
        let put = request("PUT", format!("/v1/kv/{bucket}/{key}"), json!("x".repeat(VALUE_BYTES)));
        self.call(node, put).await.expect("the node runs").status
    }
}
