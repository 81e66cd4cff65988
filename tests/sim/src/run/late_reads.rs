//! A node pauses while it has reads in flight. Meanwhile the value is renewed, and its first expiry time passes.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::Duration;

use rondo_model::HttpRequest;
use serde_json::json;

use super::{Report, SETTLING, run_with};
use crate::kinds::fixed;
use crate::plan::faults::FaultPlan;
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant.
pub const FOUND: &str = "a value that was renewed in time is found";

const EVENTUAL: &str = "plain~grouped";
const LINEARIZABLE: &str = "exact~grouped";
const KEY: &str = "group/key";
const VALUE: &str = "renewed in time";

const PAUSED: usize = 0;
const RENEWING: usize = 1;
const FIRST_TTL: Duration = Duration::from_secs(4);
/// The reads start at intervals, so that the pause catches some at each of their steps.
const ROUNDS: usize = 40;
const ROUND_INTERVAL: Duration = Duration::from_micros(250);

/// Runs the scene. The keys never expire, so every read must find them.
#[must_use]
pub fn across_a_renewal(seed: u64) -> Report {
    let quiet = Setup { buckets: Vec::new(), clients: 0, plan: FaultPlan::default(), ..fixed(seed) };
    let setup = Setup { kind: "scene", nodes: 3, n: 3, zones: 1, clock_error: Duration::from_millis(10), ..quiet };

    run_with(setup, async |world| {
        world.bootstrap().await;

        let create = request("PUT", format!("/v1/buckets/{LINEARIZABLE}"), json!({"mode": "linearizable"}));
        world.call_successfully(create).await;
        assert!(world.run_until(SETTLING, World::is_at_rest).await, "the bucket is not created");

        for bucket in [EVENTUAL, LINEARIZABLE] {
            world.read_across_a_renewal(bucket).await;
        }
    })
}

/// Requests that respond with the key's value: a GET, a dump of the bucket and one of the group, and a transaction.
fn reads(bucket: &str) -> Vec<HttpRequest> {
    let mut reads = vec![
        request("GET", format!("/v1/kv/{bucket}/{KEY}?timeout=10s"), ""),
        request("GET", format!("/v1/kv/{bucket}?values=true&timeout=10s"), ""),
        request("GET", format!("/v1/kv/{bucket}?prefix=group/&values=true&timeout=10s"), ""),
    ];

    if bucket == LINEARIZABLE {
        let line = json!({"op": "get", "bucket": bucket, "key": KEY});
        let headers = vec![("Content-Type", "application/x-ndjson".into())];
        reads.push(HttpRequest { headers, ..request("POST", "/v1/transaction?timeout=10s", line) });
    }
    reads
}

impl World {
    async fn read_across_a_renewal(&mut self, bucket: &str) {
        let url = format!("/v1/kv/{bucket}/{KEY}");
        let put = request("PUT", format!("{url}?ttl={}", FIRST_TTL.as_secs()), json!(VALUE));
        self.call_successfully(put).await;

        let (sender, received) = mpsc::channel();
        let mut sent = 0;
        for _ in 0..ROUNDS {
            for read in reads(bucket) {
                let sender = sender.clone();
                let target = read.target.clone();
                self.send_http(PAUSED, read, move |_, response| drop(sender.send((target, response))));
                sent += 1;
            }
            self.run_for(ROUND_INTERVAL).await;
        }

        let mut responses = Vec::from_iter(received.try_iter());

        let pause = FIRST_TTL + Duration::from_secs(1);
        self.nodes[PAUSED].paused_until = self.now + pause;
        self.call_successfully(request("PATCH", format!("{url}?ttl=1h"), "")).await;
        self.run_for(3 * pause).await;

        // Reads that ended before the pause prove nothing.
        let late_responses = Vec::from_iter(received.try_iter());
        for read in reads(bucket) {
            let was_caught = late_responses.iter().any(|(target, _)| *target == read.target);
            assert!(was_caught, "the pause has caught no {}", read.target);
        }

        responses.extend(late_responses);
        assert_eq!(responses.len(), sent);

        let mut misses = BTreeSet::new();
        for (target, response) in responses {
            if !response.body.contains(VALUE) {
                misses.insert(format!("{target} gets status {} without the value", response.status));
            }
        }
        self.violated(FOUND, misses);
    }

    async fn call_successfully(&mut self, request: HttpRequest) {
        let response = self.call(RENEWING, request).await.expect("the node runs");
        assert!(response.status < 300, "{}", response.body);
    }
}
