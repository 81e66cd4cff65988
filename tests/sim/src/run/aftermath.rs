//! The day after a loss. Three of six members are cut off and destroyed, with all copies of some counters, and the operator gives
//! them up. With even seeds they are the first region. With odd ones there are no regions, so other counters survive.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_model::{HttpRequest, HttpResponse};
use rondo_ring::Token;
use rondo_storage::engine::memory::CrashLoss;
use serde_json::{Value, json};

use super::{Report, SETTLING, run_with};
use crate::plan::faults::FaultPlan;
use crate::plan::geography::Geography;
use crate::plan::setup::{Setup, factor};
use crate::world::World;
use crate::world::http::request;
use crate::world::process::Presence;

/// Name of the invariant.
pub const FENCING: &str = "no number is handed out twice before the operator accepts the loss";
/// The name under which the report counts the time from the request for the recovery until quorum requests work.
pub const OUTAGE_MS: &str = "ms without a quorum after a recovery";

const COUNTERS: u64 = 8;
/// The time between two requests for a number.
const THINK: Duration = Duration::from_millis(40);

/// Each number that was handed out, with its counter.
type Numbers = Arc<Mutex<Vec<(u64, String)>>>;

/// Runs the scene of this seed.
#[must_use]
pub fn run(seed: u64, partitions: u16, mutant: &'static str) -> Report {
    let geography = Geography {
        sites: &[0, 1],
        has_regions: true,
        round_trip: Duration::from_millis(150),
        jitter: Duration::ZERO,
        bytes_per_second: 10_000_000,
        has_regional_conditions: false,
        change: None,
    };
    let setup = Setup {
        kind: "scene",
        mutant,
        nodes: 6,
        n: 6,
        zones: 1,
        partitions,
        geography: seed.is_multiple_of(2).then_some(geography),
        buckets: Vec::new(),
        clients: 0,
        plan: FaultPlan::default(),
        ..crate::kinds::fixed(seed)
    };
    run_with(setup, World::outlive_a_loss)
}

fn with_context(mut request: HttpRequest, context: &str) -> HttpRequest {
    request.headers.push(("Rondo-Context", context.into()));
    request
}

fn add(bucket: &str, counter: u64) -> HttpRequest {
    request("POST", format!("/v1/kv/{bucket}/{counter}?add=1&timeout=30s"), "")
}

impl World {
    async fn outlive_a_loss(&mut self) {
        self.bootstrap().await;
        self.expect(0, request("PUT", "/v1/buckets/locks", json!({"mode": "linearizable", "n": 3})), 200).await;
        self.expect(0, request("PUT", "/v1/buckets/wide", json!({"mode": "linearizable"})), 200).await;
        self.expect(0, request("PUT", "/v1/kv/carts/ann?w=all", "1"), 204).await;
        self.expect(0, add("wide", 0), 200).await;
        let view = self.process(0).service.view().expect("a node that is ready serves");
        let lost =
            Vec::from_iter(view.replicas(Token::of(b"locks", b"0"), factor(3)).iter().map(|id| self.index_of(*id)));
        let survivors = Vec::from_iter((0..self.nodes.len()).filter(|node| !lost.contains(node)));
        let numbers = Numbers::default();
        self.count_on(numbers.clone());
        self.run_for(Duration::from_secs(3)).await;

        let context = self.destroy_with_a_write(&lost, &survivors).await;
        let read = || with_context(request("GET", "/v1/kv/carts/ann?r=1", ""), &context);
        self.expect(survivors[0], read(), 503).await;
        self.give_up(&lost, survivors[0]).await;
        for &node in &survivors {
            assert_eq!(self.expect(node, read(), 200).await.body, "1", "the read goes on without the lost write");
        }
        self.expect(survivors[1], with_context(request("PUT", "/v1/kv/carts/ann", "3"), &context), 204).await;
        assert_eq!(self.expect(survivors[2], read(), 200).await.body, "3");
        assert_eq!(self.expect(survivors[0], add("wide", 0), 200).await.body.trim(), "2", "it had copies left");

        self.restart(&survivors).await;
        self.judge_numbers(&numbers);
        if self.history.violations.is_empty() {
            self.reopen(&survivors).await;
        }
    }

    /// Asks for numbers at all nodes, for as long as the run lasts.
    fn count_on(&mut self, numbers: Numbers) {
        if let Some(node) = self.any_answering() {
            let (counter, numbers) = (self.random.below(COUNTERS), numbers.clone());
            self.send_http(node, add("locks", counter), move |_, response| {
                numbers.lock().extend((response.status == 200).then_some((counter, response.body)));
            });
        }
        self.after(THINK, move |world| world.count_on(numbers));
    }

    /// Returns the context of a write that is lost with these nodes.
    async fn destroy_with_a_write(&mut self, lost: &[usize], survivors: &[usize]) -> String {
        let pairs = lost.iter().flat_map(|&one| survivors.iter().flat_map(move |&other| [(one, other), (other, one)]));
        self.cuts.extend(pairs);
        let written = self.expect(lost[0], request("PUT", "/v1/kv/carts/ann?w=1", "2"), 204).await;
        for &node in lost {
            self.after(Duration::ZERO, move |world| world.crash(node, CrashLoss::Power));
            self.nodes[node].presence = Presence::Gone;
        }
        self.run_for(SETTLING).await;
        let context = written.headers.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("rondo-context"));
        context.expect("a write has a context").1
    }

    async fn give_up(&mut self, lost: &[usize], at: usize) {
        let names = Vec::from_iter(lost.iter().map(|&node| self.nodes[node].name.clone()));
        let (body, began) = (json!({"lost": names, "confirm": true}), self.now);
        let answer = self.expect(at, request("POST", "/v1/admin/recover", body), 202).await;
        let losses: Value = answer.body.parse().expect("the answer is JSON");
        let closed = losses["bucket_losses"].as_array().into_iter().flatten().filter(|loss| loss["closes"] == true);
        assert_eq!(Vec::from_iter(closed.map(|loss| &loss["name"])), ["locks"]);
        // A listing needs a quorum in every partition.
        while self.call(at, request("GET", "/v1/kv/carts", "")).await.is_none_or(|it| it.status != 200) {
            assert!(self.now < began + 10 * SETTLING, "quorum requests go on failing");
            self.run_for(Duration::from_millis(100)).await;
        }
        self.history.add(OUTAGE_MS, (self.now - began).as_millis() as usize);
        assert!(self.run_until(SETTLING, |world| !world.topology().is_changing()).await, "the moves do not end");
        self.run_for(Duration::from_secs(1)).await;
    }

    async fn restart(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.after(Duration::ZERO, move |world| {
                world.crash(node, CrashLoss::Process);
                world.start_later(node, Duration::from_millis(100));
            });
        }
        self.run_for(SETTLING).await;
    }

    fn judge_numbers(&mut self, numbers: &Numbers) {
        let (mut known, numbers) = (BTreeSet::new(), numbers.lock());
        assert!(numbers.iter().any(|(counter, _)| *counter == 0), "the lost counter was never used");
        let repeated = numbers.iter().find(|number| !known.insert(*number));
        self.violated(FENCING, repeated.map(|(counter, number)| format!("counter {counter} repeats {number}")));
    }

    async fn reopen(&mut self, survivors: &[usize]) {
        // Neither the same properties again nor a new bucket are an acceptance.
        for bucket in ["locks", "later"] {
            let properties = json!({"mode": "linearizable", "n": 3});
            self.expect(survivors[0], request("PUT", format!("/v1/buckets/{bucket}"), properties), 200).await;
        }
        self.expect(survivors[1], add("later", 0), 200).await;
        for &node in survivors {
            assert!(self.expect(node, add("locks", 0), 503).await.body.contains("bucket-lost"));
            assert!(!self.status(node).await.expect("the node runs").promises_answers());
        }
        self.expect(survivors[2], request("POST", "/v1/admin/accept-loss", json!({"bucket": "locks"})), 200).await;
        for &node in survivors {
            self.expect(node, add("locks", 0), 200).await;
        }
    }

    async fn expect(&mut self, node: usize, request: HttpRequest, status: u16) -> HttpResponse {
        let asked = format!("{} {}", request.method, request.target);
        let response = self.call(node, request).await.expect("the node runs");
        assert_eq!(response.status, status, "{asked}: {}", response.body);
        response
    }
}
