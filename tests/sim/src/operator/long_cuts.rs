//! The link between two regions fails while their members or places change, and stays down for long.
//!
//! The checkers judge the clients' requests as in any run. If nothing else fails, these steps also ask for what must still work.

use std::time::Duration;

use rondo_ring::{Phase, Token};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use serde_json::json;

use crate::plan::geography::site_name;
use crate::plan::setup::factor;
use crate::world::World;
use crate::world::http::request;
use crate::world::process::Presence;

/// Name of the invariant.
pub const SERVES: &str = "a bucket in one region waits for no other";
/// Name of the invariant.
pub const FINDS: &str = "a replacement answers for no write that only an absent region has";

/// The time in which the members of one side notice a cut, and carry out what is due.
const REACTION: Duration = Duration::from_secs(25);
/// The number of keys with which a bucket is tried.
const PROBES: usize = 16;

impl World {
    /// Replaces a member of the first region while the second one is cut off. Then another member fails.
    pub(super) async fn replace_during_a_cut(&mut self) {
        let [lost, stopped, other] = self.in_site(0)[..] else { panic!("a region has three founders") };
        if self.has_only_the_cut() {
            self.prepare_probes().await;
            self.write_around(lost, &[stopped, other]).await;
        }
        self.cut_off(&self.in_site(1));
        self.at_once(move |world| _ = world.may_lose_a_member(lost) && world.replace(lost)).await;
        if self.nodes[lost].presence != Presence::Gone {
            return self.rejoin();
        }
        let (new, gone) = (self.nodes.len() - 1, self.nodes[lost].id.expect("a founder has an id"));
        let has_moved = |world: &Self| {
            let mut partitions = world.topology().current().partitions().all();
            !partitions.any(|partition| world.topology().placement(partition, factor(3)).takes_writes(gone))
        };
        self.run_until(REACTION, has_moved).await;
        if self.has_only_the_cut() {
            if self.random.chance(500) {
                self.at_once(move |world| world.crash(new, CrashLoss::Power)).await;
                self.start_later(new, Duration::ZERO);
            }
            self.run_for(Duration::from_secs(8)).await;
            self.demand(FINDS, other, ("GET", "/v1/kv/wide/k?r=3"), &[200, 503, 504]).await;
            self.at_once(move |world| world.crash(stopped, CrashLoss::Process)).await;
            self.run_for(Duration::from_secs(1)).await;
            self.try_small_buckets([new, other]).await;
            self.start_later(stopped, Duration::ZERO);
        }
        self.rejoin();
    }

    /// Makes the second region the first one, and cuts it off while the data moves.
    pub(super) async fn swap_until_a_cut(&mut self) {
        if self.has_only_the_cut() {
            self.create_probed("near", json!({"n": 3})).await;
        }
        let places = [1, 0].map(|site| json!({"name": site_name(site), "places": 3}));
        let has_begun = |world: &Self| world.topology().places().first() == Some(&site_name(1));
        let (body, end) = (json!({ "regions": places }), self.now + REACTION / 5);
        if let Some(node) = self.any_answering() {
            self.send_http(node, request("POST", "/v1/admin/regions", &body), |_, _| ());
        }
        // So little data has moved within a few round trips.
        while !has_begun(self) && self.now < end {
            self.run_for(Duration::from_millis(5)).await;
        }
        self.insist("POST", "/v1/admin/regions", body, has_begun).await;
        let round_trip = self.setup.geography.map_or(Duration::ZERO, |geography| geography.round_trip);
        let lasts = self.random.duration(Duration::ZERO, 4 * round_trip);
        self.run_for(lasts).await;
        self.cut_off(&self.in_site(1));
        self.run_for(REACTION / 2).await;
        for name in (0..PROBES).map(|at| format!("k{at}")) {
            // Where reads ask the new replicas already, the old ones cannot know whether those take writes.
            if self.has_only_the_cut()
                && self.phase_of(Key::new("near", &name).expect("a valid key").token()) < Phase::Filled
            {
                self.demand(SERVES, 0, ("PUT", &format!("/v1/kv/near/{name}")), &[204]).await;
            }
        }
        self.rejoin();
        self.await_moves().await;
    }

    /// Processes begin and end only in events.
    async fn at_once(&mut self, event: impl FnOnce(&mut Self) + Send + 'static) {
        self.after(Duration::ZERO, event);
        self.run_for(Duration::ZERO).await;
    }

    fn has_only_the_cut(&self) -> bool {
        self.setup.plan.is_calm()
    }

    fn phase_of(&self, token: Token) -> Phase {
        self.topology().placement(self.topology().current().partition_of(token), factor(3)).phase
    }

    fn in_site(&self, site: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].site == site).collect()
    }

    /// Makes this the only cut. Nodes that come later are on the other side.
    fn cut_off(&mut self, nodes: &[usize]) {
        let others = Vec::from_iter((0..=self.nodes.len()).filter(|node| !nodes.contains(node)));
        self.cuts = nodes.iter().flat_map(|&one| others.iter().flat_map(move |&it| [(one, it), (it, one)])).collect();
    }

    async fn create_probed(&mut self, name: &'static str, properties: serde_json::Value) {
        let is_known = |world: &Self| world.running().all(|(_, it)| it.service.bucket(name).state.has_properties);
        self.insist("PUT", &format!("/v1/buckets/{name}"), properties, is_known).await;
        self.await_moves().await;
    }

    async fn prepare_probes(&mut self) {
        self.create_probed("near", json!({"n": 3})).await;
        self.create_probed("locks", json!({"n": 3, "mode": "linearizable"})).await;
        self.create_probed("wide", json!({"n": 5})).await;
        for path in (0..PROBES).flat_map(|at| ["near", "locks"].map(|bucket| format!("/v1/kv/{bucket}/k{at}"))) {
            self.demand(SERVES, 0, ("PUT", &path), &[204]).await;
        }
    }

    /// Makes a write at a quorum that only this node and the second region have.
    async fn write_around(&mut self, node: usize, others: &[usize]) {
        self.cut_off(others);
        self.demand(FINDS, node, ("PUT", "/v1/kv/wide/k?w=3"), &[204]).await;
    }

    async fn try_small_buckets(&mut self, nodes: [usize; 2]) {
        for (at, bucket) in (0..PROBES).flat_map(|at| ["near", "locks"].map(|bucket| (at, bucket))) {
            let (node, path) = (nodes[at % 2], format!("/v1/kv/{bucket}/k{at}"));
            self.demand(SERVES, node, ("GET", &path), &[200]).await;
            self.demand(SERVES, node, ("PUT", &path), &[204]).await;
        }
        self.demand(SERVES, nodes[0], ("GET", "/v1/kv/near"), &[200]).await;
    }

    async fn demand(
        &mut self,
        invariant: &'static str,
        node: usize,
        (method, path): (&'static str, &str),
        wanted: &[u16],
    ) {
        let response = self.call(node, request(method, path, if method == "PUT" { "1" } else { "" })).await;
        let is_right = response.as_ref().is_some_and(|response| wanted.contains(&response.status));
        self.history.count("requests in long cuts judged");
        self.violated(invariant, (!is_right).then(|| format!("{method} {path} at node {node}: {response:?}")));
    }
}
