//! The operator who adds a region, gives one up, or recovers from its loss, through the routes of the API.

use std::time::Duration;

use rondo_model::Kind;
use rondo_ring::Topology;
use rondo_server::Service;
use rondo_storage::engine::memory::CrashLoss;
use serde_json::{Value, json};

use crate::exclusions::{Extent, Loss};
use crate::plan::geography::{RegionChange, site_name};
use crate::plan::setup::factor;
use crate::world::World;
use crate::world::http::request;
use crate::world::process::Presence;

/// The places of each region, and its nodes.
const PLACES: u8 = 3;
/// The time between two steps, and before a request is repeated.
const PAUSE: Duration = Duration::from_secs(2);
/// The time for one step. The faults end long before.
const PATIENCE: Duration = Duration::from_secs(150);

impl World {
    pub(crate) async fn change_regions(&mut self) {
        let Some(change) = self.setup.region_change() else { return };
        self.run_for(PAUSE).await;
        match change {
            RegionChange::Gain => {
                self.start_region(1);
                if (self.setup.seed / 6).is_multiple_of(2) {
                    self.spread().await;
                } else {
                    self.assign_places(&[0, 1]).await;
                    self.spread_buckets().await;
                }
            }
            RegionChange::GiveUp(region) => {
                self.assign_places(&[1 - region]).await;
                self.assign_places(&[1 - region, region]).await;
            }
            RegionChange::ReplaceInCut => self.replace_during_a_cut().await,
            RegionChange::CutInSwap => self.swap_until_a_cut().await,
            RegionChange::Loss(region) => {
                let body = json!({ "lost": self.destroy_region(region).await, "confirm": true });
                self.insist("POST", "/v1/admin/recover", body, |world| world.topology().epoch().recovery() > 0).await;
                self.accept_losses();
                self.await_moves().await;
                self.start_region(region);
                self.assign_places(&[1 - region, region]).await;
            }
        }
        self.history.add("changes of regions under load", (!self.clients_are_stopped()).into());
    }

    fn start_region(&mut self, region: usize) {
        for _ in 0..PLACES {
            let node = self.add_node();
            self.nodes[node].site = region;
            self.start(node);
        }
    }

    async fn assign_places(&mut self, regions: &[usize]) {
        let places = Vec::from_iter(regions.iter().map(|&it| json!({ "name": site_name(it), "places": PLACES })));
        let is_done = |world: &Self| world.topology().places().iter().count() == regions.len();
        self.insist("POST", "/v1/admin/regions", json!({ "regions": places }), is_done).await;
        self.await_moves().await;
    }

    /// Gives the new region places and changes the defaults, in one request.
    async fn spread(&mut self) {
        let have_joined = |world: &Self| world.topology().members().len() == usize::from(2 * PLACES);
        assert!(self.run_until(PATIENCE, have_joined).await, "the nodes of the new region do not join");
        let is_done = |world: &Self| {
            let n = world.topology().own_resize_entry(Topology::DEFAULTS).map(|n| n.after);
            n == Some(factor(2 * PLACES)) && world.topology().places().total() == usize::from(2 * PLACES)
        };
        self.insist("POST", "/v1/admin/spread", json!({}), is_done).await;
        self.await_moves().await;
    }

    async fn spread_buckets(&mut self) {
        let eventual = self.contract_buckets().filter(|bucket| bucket.kind != Kind::Linearizable);
        for name in Vec::from_iter(eventual.map(|bucket| bucket.name())) {
            let is_done = |world: &Self| {
                let has_n = |service: &Service| {
                    world.topology().replication(&name, service.bucket(&name).first_n()).after == factor(2 * PLACES)
                };
                world.running().any(|(_, process)| has_n(&process.service))
            };
            self.insist("PUT", &format!("/v1/buckets/{name}"), json!({ "n": 2 * PLACES }), is_done).await;
        }
        self.await_moves().await;
    }

    /// Cuts a region off, so that it has writes of its own, and then destroys its nodes. Returns their names.
    async fn destroy_region(&mut self, region: usize) -> Vec<String> {
        let (lost, others): (Vec<_>, Vec<_>) = (0..self.nodes.len()).partition(|&node| self.nodes[node].site == region);
        self.run_for(PAUSE).await;
        self.cuts
            .extend(lost.iter().flat_map(|&one| others.iter().flat_map(move |&other| [(one, other), (other, one)])));
        let lasts = self.random.duration(Duration::ZERO, 2 * PAUSE);
        self.run_for(lasts).await;
        for &node in &lost {
            self.after(Duration::ZERO, move |world| world.crash(node, CrashLoss::Power));
            self.nodes[node].presence = Presence::Gone;
        }
        self.run_for(Duration::ZERO).await;
        self.rejoin();
        self.lost_region = Some((region, self.now));
        if region == 0 {
            // The planned bucket has its replicas in the first region only.
            let keys = Some(self.setup.keys().into_iter().collect());
            self.history.losses.push(Loss { extent: Extent::AllCopies, at: self.now, until: self.now, keys });
        }
        lost.into_iter().map(|node| self.nodes[node].name.clone()).collect()
    }

    /// Repeats a request until it has had its effect.
    pub(super) async fn insist(
        &mut self,
        method: &'static str,
        target: &str,
        body: Value,
        is_done: impl Fn(&Self) -> bool,
    ) {
        let (end, mut response) = (self.now + PATIENCE, None);
        while !is_done(self) {
            assert!(self.now < end, "{target} with {body} has no effect: {response:?}");
            if let Some(node) = self.any_answering() {
                response = self.call(node, request(method, target, &body)).await;
                self.trace.event(self.now, node, "requested", 0, || format!("{target} {body}: {response:?}"));
            }
            self.run_until(PAUSE, &is_done).await;
        }
    }

    pub(super) async fn await_moves(&mut self) {
        let have_ended = |world: &Self| world.topology().next().is_none() && !world.topology().is_resizing();
        assert!(self.run_until(PATIENCE, have_ended).await, "the partitions do not reach their regions");
    }
}
