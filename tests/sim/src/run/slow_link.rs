//! A replica that has missed some large values returns behind a link on which each of them takes many seconds.

use std::time::Duration;

use rondo_ring::Random;
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::store::StoredKey;

use super::{Report, run_with};
use crate::clients::ledger::EVENTUAL;
use crate::plan::geography::Geography;
use crate::plan::kinds::advice;
use crate::plan::members::MemberPlan;
use crate::plan::setup::{BucketPlan, Setup};
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant.
pub const ENDS: &str = "a transfer that makes progress ends";
/// The number of values that the replica misses.
pub const VALUES: u64 = 32;

/// The node behind the link.
const REMOTE: usize = 2;
const LINK_BYTES_PER_SECOND: u32 = 20_000;
const VALUE_BYTES: usize = 400_000;
const PATIENCE: Duration = Duration::from_secs(3_600);
/// Time for the rounds that are still under way to send more.
const AFTERWARDS: Duration = Duration::from_secs(120);

/// How the replica gets the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Another node has hints for it.
    Hints,
    /// No node has room for a hint, so anti-entropy has to find them.
    Repair,
}

/// Runs the scene until the replica has caught up, and nothing is on its way any more.
#[must_use]
pub fn catch_up(seed: u64, source: Source, mutant: &'static str) -> Report {
    let setup = Setup {
        kind: "scene",
        mutant,
        nodes: 3,
        n: 3,
        buckets: vec![BucketPlan::new(EVENTUAL, 3, 0)],
        geography: Some(Geography::with_slow_links(&[0, 0, 1], LINK_BYTES_PER_SECOND)),
        hint_bytes: (source == Source::Repair).then_some(1),
        incidents: Vec::new(),
        members: MemberPlan::default(),
        ..advice(seed)
    };
    run_with(setup, async |world| world.catch_up_behind_a_slow_link(source).await)
}

impl World {
    async fn catch_up_behind_a_slow_link(&mut self, source: Source) {
        self.bootstrap().await;
        self.crash(REMOTE, CrashLoss::Process);

        let keys = Vec::from_iter((0..VALUES).map(|at| Key::new(EVENTUAL, &format!("k{at}")).expect("a valid key")));
        for key in &keys {
            self.write_large_value(key).await;
        }
        self.run_for(Duration::from_secs(10)).await;
        assert_eq!(self.has_hints(), source == Source::Hints);

        let gives_up_at = self.now + PATIENCE;
        self.start(REMOTE);
        while self.has_hints() || !keys.iter().all(|key| self.is_on_all_replicas(key)) {
            if self.now >= gives_up_at {
                return self.violated(ENDS, ["the replica never catches up".into()]);
            }
            self.run_for(Duration::from_secs(1)).await;
        }
        self.run_for(AFTERWARDS).await;
    }

    async fn write_large_value(&mut self, key: &Key) {
        // Values that compress would hardly load the link during a repair.
        let mut random = Random::new(key.token().0);
        let text = String::from_iter((0..VALUE_BYTES / 16).map(|_| format!("{:016x}", random.bits())));

        let put = request("PUT", format!("/v1/kv/{EVENTUAL}/{}", key.key()), format!("\"{text}\""));
        let response = self.call(0, put).await.expect("the node runs");
        assert_eq!(response.status, 204, "{}", response.body);
    }

    fn has_hints(&self) -> bool {
        self.running().any(|(_, process)| !process.store.hints().counts().is_empty())
    }

    fn is_on_all_replicas(&mut self, key: &Key) -> bool {
        let copies = self.held(key).iter().filter(|(_, stored)| matches!(stored, StoredKey::Found(_))).count();
        copies == self.nodes.len()
    }
}
