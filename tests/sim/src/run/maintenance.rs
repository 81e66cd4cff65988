//! A run in which every machine is to be restarted or replaced, and its operator stops it as soon as the cluster allows that.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_server::Readiness;
use serde_json::json;

use crate::plan::incidents::Incident;
use crate::world::World;
use crate::world::http::request;

/// The kind of such a setup.
pub const KIND: &str = "maintenance";
/// Name of the invariant about the permission to stop.
pub const SAFE: &str = "a member that may stop costs no quorum";
/// Name of the invariant about readiness.
pub const READY: &str = "a node that started empty is ready only with its data";
/// Name of the invariant that no member waits for ever.
pub const FINISHES: &str = "every member gets its turn to stop";

const PATIENCE: Duration = Duration::from_secs(300);
const RETRY_AFTER: Duration = Duration::from_secs(1);

impl World {
    pub(super) async fn live_through_maintenance(&mut self) {
        self.bootstrap().await;
        self.probe_remaining().await;
        self.slow_disks.lock().store = self.setup.members.slow_pages;
        let mut waiting = BTreeSet::from_iter(0..self.setup.nodes);
        while !waiting.is_empty() && self.now < PATIENCE {
            let allowed = self.ask_to_stop(&waiting).await;
            for node in &allowed {
                waiting.remove(node);
                self.maintain(*node);
            }
            self.run_for(RETRY_AFTER).await;
            if !allowed.is_empty() {
                self.probe_remaining().await;
            }
            self.judge_readiness();
        }
        self.violated(FINISHES, waiting.iter().map(|node| format!("node {node} still waits")));
    }

    /// Asks for all these members at the same moment. Returns those that may stop.
    async fn ask_to_stop(&mut self, waiting: &BTreeSet<usize>) -> Vec<usize> {
        let body = |node: usize| json!({"node": self.nodes[node].name, "if_safe": true});
        let requests = Vec::from_iter(waiting.iter().map(|&node| request("POST", "/v1/admin/drain", body(node))));
        let asked = self.any_answering().expect("most members run");
        let mut allowed = Vec::new();
        for (node, response) in waiting.iter().zip(self.call_all(asked, requests).await) {
            match response.map(|response| response.status) {
                Some(202) => allowed.push(*node),
                _ => self.history.count("stops refused"),
            }
        }
        allowed
    }

    fn maintain(&mut self, node: usize) {
        match self.random.below(3) {
            0 => self.cause_incident(Incident::LostDirectory, node),
            1 => self.cause_incident(Incident::LostDisk, node),
            _ => {
                let downtime = self.random.duration(Duration::ZERO, Duration::from_secs(8));
                self.shut_down(node);
                self.start_later(node, downtime);
            }
        }
    }

    fn ready_nodes(&self) -> Vec<usize> {
        self.running().filter(|(_, it)| it.service.readiness() == Readiness::Ready).map(|(node, _)| node).collect()
    }

    async fn probe_remaining(&mut self) {
        let ready = self.ready_nodes();
        let node = *self.random.pick(&ready).expect("a node is ready");
        let failure = self.probe(node).await;
        self.violated(SAFE, failure);
    }

    fn judge_readiness(&mut self) {
        let lacks_data = |node: usize| {
            let process = self.process(node);
            let Some(view) = process.service.view() else { return false };
            let members = view.topology().members().iter();
            let mut former = members.filter(|it| it.role == Role::Lost && it.name == self.nodes[node].name);
            let is_replica = |member| view.topology().places_of(member).any(|(_, place)| place.is_some());
            former.any(|member| is_replica(member.id)) || !process.store.recovery().untrusted().is_empty()
        };
        let ready = self.ready_nodes();
        for node in Vec::from_iter(self.answering().into_iter().filter(|node| lacks_data(*node))) {
            self.history.count("nodes seen without their data");
            self.violated(READY, ready.contains(&node).then(|| format!("node {node} is ready")));
        }
    }
}
