//! A run in which faults meet. Only a partition ends by itself. All else is left to an operator who follows the status.

use std::time::Duration;

use rondo_ring::{NodeId, PartitionId};

use crate::clients::ledger;
use crate::operator::advice::Status;
use crate::operator::catalogue;
use crate::plan::setup::factor;
use crate::world::World;
use crate::world::http::request;
use crate::world::machine::SlowDisks;

/// Name of the invariant that nothing sticks.
pub const WAY_OUT: &str = "the advice leads to a healthy cluster";
/// Name of the invariant about `health` and the verdict.
pub const HONEST: &str = "the status promises no request that must fail";

/// The time that the operator has after the end of a partition.
const PATIENCE: Duration = Duration::from_secs(150);
/// Pause between two looks at the status.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// A node reuses the findings of the others for half a second, so its status is at most this old.
const STATUS_AGE_MAX: Duration = Duration::from_millis(600);
/// How long all nodes must be content. A change that was requested before begins within this time.
const CALM: Duration = Duration::from_secs(4);

impl World {
    pub(super) async fn live_on_advice(&mut self) {
        self.bootstrap().await;
        self.create_token().await;
        self.keep_ledger();
        for node in 0..self.nodes.len() {
            self.run_for(Duration::from_millis(400)).await;
            self.nodes[node].old_disk = Some(self.nodes[node].disk.snapshot());
        }
        self.run_for(Duration::from_secs(2)).await;
        // Otherwise a move or a refill of so few keys would be over before the next incident.
        self.slow_disks.lock().store = self.setup.members.slow_pages;
        self.cause_incidents().await;
        *self.slow_disks.lock() = SlowDisks::default();
        self.after(self.setup.heals_at, Self::rejoin);
        self.after(Duration::from_secs(12), |world| world.ledger.is_closed = true);
        self.run_for(STATUS_AGE_MAX).await;
        match self.operate().await {
            Ok(()) => self.judge_outcome().await,
            Err(trouble) => self.violated(WAY_OUT, [format!("after {:?}: {trouble}", self.incidents)]),
        }
    }

    /// Follows the advice until there is none. The error is the last trouble that the operator has seen.
    async fn operate(&mut self) -> Result<(), String> {
        let (ends, mut troubled_at) = (self.now + self.setup.heals_at + PATIENCE, self.now);
        loop {
            match self.look().await {
                Err(trouble) if self.now >= ends => return Err(trouble),
                Err(_) => troubled_at = self.now,
                Ok(()) if self.now >= troubled_at + CALM => return Ok(()),
                Ok(()) => {}
            }
            self.run_for(LOOK_INTERVAL).await;
        }
    }

    /// Asks the nodes in any order, and follows the first one that is not content.
    async fn look(&mut self) -> Result<(), String> {
        self.start_a_member_to_ask();
        let mut nodes = self.answering();
        self.random.shuffle(&mut nodes);
        for (turn, node) in nodes.into_iter().enumerate() {
            let must_fail = self.lacks_quorum(node);
            let status = self.status(node).await.ok_or(format!("node {node} has no status"))?;
            if must_fail && status.is_healthy() && self.lacks_quorum(node) {
                self.violated(HONEST, [format!("node {node} reaches no quorum, and says {status}")]);
            }
            self.follow_advice(node, &status).await;
            if turn == 0 && self.random.chance(500) {
                self.test_promise(node, &status).await;
            }
            if !status.is_all_right() {
                return Err(format!("node {node} says {status}"));
            }
        }
        if self.do_all_serve() && self.cuts.is_empty() {
            return Ok(());
        }
        Err(format!("no advice, but {:?}", Vec::from_iter(self.running().map(|(_, it)| it.service.readiness()))))
    }

    /// Whether most replicas of some partition are off, or cut off from this node.
    fn lacks_quorum(&self, node: usize) -> bool {
        let Some(view) = self.nodes[node].process.as_ref().and_then(|it| it.service.view()) else { return false };
        let is_away = |id: &&NodeId| {
            let replica = self.index_of(**id);
            !self.nodes[replica].is_answering(self.now) || self.cuts.contains(&(node, replica))
        };
        let replicas = |partition| view.placement_of(PartitionId(partition), factor(self.setup.n)).read_set();
        (0..self.setup.partitions)
            .map(replicas)
            .any(|replicas| 2 * replicas.iter().filter(is_away).count() >= replicas.len())
    }

    /// A request may fail once, because the cluster changes. The promise is false if it is repeated after each of three failures.
    async fn test_promise(&mut self, node: usize, status: &Status) {
        if !status.promises_answers() {
            return;
        }
        self.history.count("promises of the status tested");
        for attempts_left in (0..3).rev() {
            let Some(failure) = self.probe(node).await else { return };
            self.run_for(STATUS_AGE_MAX).await;
            let Some(status) = self.status(node).await.filter(Status::promises_answers) else { return };
            self.violated(HONEST, (attempts_left == 0).then(|| format!("node {node} says {status} after {failure}")));
        }
    }

    async fn judge_outcome(&mut self) {
        self.ledger.is_closed = true;
        self.run_for(STATUS_AGE_MAX).await;
        let node = self.any_answering().expect("a member is left");
        assert!(self.history.times("writes acknowledged") > 0, "the run is vacuous");
        self.judge_ledger(node).await;
        let failure = self.probe(node).await;
        self.violated(ledger::USABLE, failure);
        let changed = self.call(node, request("PUT", "/v1/buckets/last", r#"{"ttl":100}"#)).await;
        if changed.as_ref().is_none_or(|response| response.status != 200) {
            self.violated(WAY_OUT, [format!("no advice, but a change of a bucket gets {changed:?}")]);
        }
        if !self.run_until(CALM, Self::have_one_topology).await {
            self.violated(WAY_OUT, ["no advice, but the nodes have different topologies".into()]);
        }
        self.violated(catalogue::NAME, self.lost_assignments());
    }

    fn have_one_topology(&self) -> bool {
        let views = Vec::from_iter(self.running().filter_map(|(_, process)| process.service.view()));
        views.windows(2).all(|pair| pair[0].topology() == pair[1].topology())
    }
}
