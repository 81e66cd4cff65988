//! Unrelated clients write one key 100 times a second. Some lose their request or its response, and one node freezes (V12).

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_model::{Bucket, HttpRequest, Kind, Workload};

use super::{Report, run_with};
use crate::plan::faults::FaultPlan;
use crate::plan::kinds::fixed;
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant that a retry within 5 s succeeds.
pub const ANSWERED: &str = "a retry on a busy key gets its true answer";
/// Name of the invariant for the sum of a counter.
pub const COUNTED: &str = "each write of a busy key counts once";

/// The time between two writes.
const TICK: Duration = Duration::from_millis(10);
const WRITES: u32 = 1_000;
const RETRY_TICKS_MAX: usize = 500;
/// The writes during which a node is frozen.
const FROZEN: std::ops::Range<u32> = 600..800;

/// Runs four nodes, so that one forwards. Counters get increments, and other keys are overwritten.
#[must_use]
pub fn run(kind: Kind, seed: u64, mutant: &'static str) -> Report {
    let setup = Setup {
        kind: "scene",
        nodes: 4,
        n: 3,
        partitions: 8,
        buckets: Vec::new(),
        workload: Some(Workload::new(vec![Bucket::of(kind)], (1, 1), TICK)),
        plan: FaultPlan::default(),
        mutant,
        ..fixed(seed)
    };
    run_with(setup, async |world| {
        world.bootstrap().await;
        world.run_for(Duration::from_secs(2)).await;
        world.write_busy_key(kind).await;

        world.run_for(Duration::from_secs(5)).await;
        if is_counter(kind) {
            let read = world.call(0, request("GET", path(kind), "")).await.expect("the node runs");
            world.violated(COUNTED, (read.body.trim().parse() != Ok(WRITES)).then_some(read.body));
        }
    })
}

fn is_counter(kind: Kind) -> bool {
    matches!(kind, Kind::Merge | Kind::Linearizable)
}

fn path(kind: Kind) -> String {
    format!("/v1/kv/{}/busy", Bucket::of(kind).name())
}

fn write(kind: Kind, number: u32) -> HttpRequest {
    let mut write = match is_counter(kind) {
        true => request("POST", path(kind) + "?add=1", ""),
        false => request("PUT", path(kind), number),
    };
    write.headers.push(("Idempotency-Key", number.to_string()));
    write
}

impl World {
    async fn write_busy_key(&mut self, kind: Kind) {
        let frozen = self.random.index(self.nodes.len());
        let others = Vec::from_iter((0..self.nodes.len()).filter(|node| *node != frozen));
        // The numbers of the writes that are retried at each tick. A write's number is the tick of its first attempt.
        let mut retries = BTreeMap::<u32, Vec<u32>>::new();

        for tick in 0..WRITES + RETRY_TICKS_MAX as u32 {
            if tick == FROZEN.start {
                self.nodes[frozen].paused_until = self.now + TICK * FROZEN.len() as u32;
            }

            if tick < WRITES {
                let node = self.random.index(self.nodes.len());
                let is_retried = tick % 10 == 0 || node == frozen && FROZEN.contains(&tick);
                let is_lost_on_its_way = tick % 20 == 0;
                if is_retried {
                    retries.entry(tick + 1 + self.random.index(RETRY_TICKS_MAX) as u32).or_default().push(tick);
                }
                if !is_lost_on_its_way {
                    self.send_http(node, write(kind, tick), |_, _| {});
                }
            }

            for number in retries.remove(&tick).unwrap_or_default() {
                let mut retry = write(kind, number);
                retry.headers.push(("Idempotency-Age", (TICK * (tick - number)).as_millis().to_string()));
                let node = others[self.random.index(others.len())];
                self.send_http(node, retry, move |world, response| {
                    world.history.count("retries on a busy key");
                    world.violated(ANSWERED, (response.status >= 300).then(|| format!("{number}: {}", response.body)));
                });
            }
            self.run_for(TICK).await;
        }
    }
}
