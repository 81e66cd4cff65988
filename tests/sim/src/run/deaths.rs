//! The coordinator of a transaction dies after each of its steps. Nothing else fails.

use std::time::Duration;

use rondo_model::HttpRequest;
use rondo_model::transactions::BUCKETS;
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::store::Store;
use rondo_storage::versions::Object;
use serde_json::json;

use super::SETTLING;
use crate::clients::transactions::{NO_INTENT, SWEPT_WITHIN};
use crate::plan::faults::FaultPlan;
use crate::plan::kinds::{fixed, transactions};
use crate::plan::setup::Setup;
use crate::plan::transactions::TransactionPlan;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant about time.
pub const FREED: &str = "the keys of a dead coordinator take writes within 2 s";
/// Name of the invariant about the result.
pub const WHOLE: &str = "the transaction of a dead coordinator is whole or absent";

pub(super) const KIND: &str = "deaths";
const FREED_WITHIN: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(1);

/// The last step that a majority of the replicas has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Begun,
    PrimaryPrepared,
    AllPrepared,
    Committed,
    Finished,
}

/// With odd seeds the coordinator loses power, so its connections stay open and silent.
#[must_use]
pub fn deaths(seed: u64) -> Setup {
    // The run needs the buckets of these clients. It does not start them.
    let plan = transactions(0).transactions.map(|plan| TransactionPlan { followed_every: None, ..plan });
    let nodes = 3 + (seed / 2 % 3) as usize;
    let quiet = Setup { buckets: Vec::new(), clients: 0, plan: FaultPlan::default(), ..fixed(seed) };
    Setup { kind: KIND, nodes, n: 3, partitions: 8, transactions: plan, ..quiet }
}

fn add_one_to_all(keys: &[Key]) -> HttpRequest {
    let line = |key: &Key| json!({ "op": "add", "bucket": key.bucket(), "key": key.key(), "add": 1 }).to_string();
    let lines = request("POST", "/v1/transaction", Vec::from_iter(keys.iter().map(line)).join("\n"));
    HttpRequest { headers: vec![("Content-Type", "application/x-ndjson".into())], ..lines }
}

impl World {
    pub(super) async fn live_through_deaths(&mut self) {
        self.bootstrap().await;
        for step in [Step::PrimaryPrepared, Step::AllPrepared, Step::Committed, Step::Finished] {
            for is_left_to_sweepers in [false, true] {
                self.lose_a_coordinator(step, is_left_to_sweepers).await;
            }
        }
        self.lose_many_transactions().await;
    }

    /// A coordinator dies with many transactions in progress. The next transaction needs a key of each.
    async fn lose_many_transactions(&mut self) {
        let (coordinator, number) = (self.random.index(self.nodes.len()), self.serial());
        let key = |pair: usize, side| Key::new(BUCKETS[0], &format!("{number}-{pair}-{side}")).expect("a valid key");
        let pairs = Vec::from_iter((0..12).map(|pair| [key(pair, 0), key(pair, 1)]));
        for pair in &pairs {
            self.send_http(coordinator, add_one_to_all(pair), |_, _| ());
        }
        let began = self.now;
        while pairs.iter().any(|pair| self.step_of(pair) < Step::PrimaryPrepared) {
            assert!(self.now < began + SETTLING, "the transactions do not begin");
            self.run_for(TICK).await;
        }
        self.kill_coordinator(coordinator).await;
        let (node, began) = (self.any_answering().expect("the other nodes run"), self.now);
        let keys = Vec::from_iter(pairs.iter().map(|pair| pair[0].clone()));
        let responses = self.call_all(node, [add_one_to_all(&keys)]).await;
        let (is_done, took) = (responses.iter().flatten().any(|it| it.status == 200), self.now - began);
        self.violated(FREED, (!is_done || took > FREED_WITHIN).then(|| format!("after {took:?}: {responses:?}")));
        self.restart_coordinator(coordinator).await;
    }

    async fn kill_coordinator(&mut self, coordinator: usize) {
        let loss = if self.setup.seed % 2 == 1 { CrashLoss::Power } else { CrashLoss::Process };
        self.after(Duration::ZERO, move |world| world.crash(coordinator, loss));
        self.run_for(Duration::ZERO).await;
        self.history.add("intents of dead coordinators", self.intents().len());
    }

    /// The first key is the primary. The keys have no value before.
    fn step_of(&self, keys: &[Key]) -> Step {
        let most = |key: &Key, holds: fn(&Object) -> bool| {
            self.held(key).iter().filter_map(|(_, stored)| Store::decode(stored)).filter(holds).count() >= 2
        };
        let is_applied = |key: &Key| most(key, |object| object.has_value());
        let is_prepared = |key: &Key| most(key, |object| object.intent().is_some());
        if is_applied(&keys[0]) {
            if keys.iter().all(is_applied) { Step::Finished } else { Step::Committed }
        } else if is_prepared(&keys[0]) {
            if keys.iter().all(is_prepared) { Step::AllPrepared } else { Step::PrimaryPrepared }
        } else {
            Step::Begun
        }
    }

    async fn lose_a_coordinator(&mut self, step: Step, is_left_to_sweepers: bool) {
        let (coordinator, number) = (self.random.index(self.nodes.len()), self.serial());
        let keys =
            [0, 1, 2].map(|at: usize| Key::new(BUCKETS[at / 2], &format!("{number}-{at}")).expect("a valid key"));
        self.send_http(coordinator, add_one_to_all(&keys), |_, _| ());
        let began = self.now;
        while self.step_of(&keys) < step {
            assert!(self.now < began + SETTLING, "the transaction does not reach {step:?}");
            self.run_for(TICK).await;
        }
        assert_eq!(self.step_of(&keys), step, "each step takes a sync, and so more than one tick");
        self.kill_coordinator(coordinator).await;
        if is_left_to_sweepers {
            self.await_sweepers().await;
        }
        self.write_after(step, &keys).await;
        self.restart_coordinator(coordinator).await;
    }

    async fn restart_coordinator(&mut self, coordinator: usize) {
        self.start_later(coordinator, Duration::from_secs(2));
        let is_back = |world: &Self| world.answering().len() == world.nodes.len();
        assert!(self.run_until(SETTLING, is_back).await, "the coordinator does not start");
        self.await_sweepers().await;
        // The others notice its return, so that the next death is the only fault.
        self.run_for(Duration::from_secs(3)).await;
    }

    async fn await_sweepers(&mut self) {
        self.run_until(SWEPT_WITHIN, |world| world.intents().is_empty()).await;
        self.violated(NO_INTENT, self.intents());
    }

    /// Adds 10 to each key. The sums show whether the transaction has happened.
    async fn write_after(&mut self, step: Step, keys: &[Key]) {
        let (node, began) = (self.any_answering().expect("the other nodes run"), self.now);
        let add = |key: &Key| request("POST", format!("/v1/kv/{}/{}?add=10", key.bucket(), key.key()), "");
        let responses = self.call_all(node, keys.iter().map(add)).await;
        let (sums, took) = (Vec::from_iter(responses.iter().flatten().map(|it| it.body.trim())), self.now - began);
        // A commit may be on its way when the coordinator dies.
        let is_whole = sums == ["11"; 3] && step >= Step::AllPrepared;
        let is_absent = sums == ["10"; 3] && step < Step::Committed;
        self.violated(WHOLE, (!is_whole && !is_absent).then(|| format!("after {step:?}: {sums:?}")));
        self.violated(FREED, (took > FREED_WITHIN).then(|| format!("after {step:?}: {took:?}")));
        self.history.count("dead coordinators");
    }
}
