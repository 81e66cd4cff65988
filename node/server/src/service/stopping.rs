//! Lets members take turns at stopping (docs/internals/health.md#stopping-safely).
//!
//! `rondo drain --wait` and a pod that gets SIGTERM ask here, repeatedly, whether a member may stop. It may if the
//! other members can still form every quorum, and if it has handed over the data that only it may have. The decision
//! rests on a *survey*: a status report from every member.
//!
//! There is no lock. A member is first *drained*, so that it turns its clients away but still serves its peers. The
//! survey comes afterwards, and drained members count as stopped. So if two members try at once, at least one sees the
//! other, and steps back. This is a *collision*.
//!
//! `drain_if_safe` takes these steps, and returns a reason to wait as soon as one fails:
//!
//! 1. A survey, to see whether the others could spare the member.
//! 2. A *provisional* drain, which ends by itself a few seconds after the last request. A caller that gives up
//!    therefore leaves no member drained.
//! 3. A second survey, to detect a collision.
//! 4. The handover.
//! 5. A last survey, with a stricter rule.
//! 6. A lasting drain.
//!
//! The two rules have similar names. `reason_to_keep_serving` (steps 1 and 3) checks that the other members could form
//! every quorum, and take the handover. `reason_to_wait` (step 5) checks the same, but does not count a replica for
//! reads if it is *behind*, that is, lacks writes.

use std::sync::Arc;
use std::time::Duration;

use rondo_api::Partitions;
use rondo_api::reports::Drain;
use rondo_ring::{NodeId, View};
use rondo_text::counted;
use tokio::time::sleep;

use super::Service;
use crate::background::backup::name_of;
use crate::base::drain::Handover;
use crate::observe::health::MemberReports;

/// Members that have collided try again at least this far apart.
const COLLISION_DELAY_STEP: Duration = Duration::from_millis(200);
/// The number of different delays after a collision.
const COLLISION_DELAYS: usize = 7;
/// How long one request waits for a handover. Between replicas that are in sync, it takes a few round trips.
const HANDOVER_PATIENCE: Duration = Duration::from_secs(3);
/// The interval at which the state of a handover is polled.
const HANDOVER_POLL: Duration = Duration::from_millis(50);

/// The reason to wait if the member that is to stop does not respond.
const NOT_RESPONDING: &str = "it is not responding";

/// What would happen if a member stopped now.
#[derive(Clone, Debug)]
pub struct StopOutlook {
    /// How the partitions would fare, counted for the bucket that would suffer most.
    pub partitions: Partitions,
    /// Why the member must not stop yet. `None` if it may.
    pub reason_to_wait: Option<String>,
}

/// Whether the disk of a member that may stop can be discarded too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// Its writes are also stored elsewhere.
    HandedOver,
    /// It runs a release that cannot tell.
    Unchecked,
}

impl Service {
    /// Drains a member if it may stop now. Otherwise the error says why it has to wait.
    ///
    /// While the member waits for its handover or for a replica that is *behind* (that lacks writes), it stays drained
    /// for a few seconds after each call.
    pub async fn drain_if_safe(&self, node: NodeId, by: &str) -> Result<Copies, String> {
        // The overview sends requests to other members, and the observer evaluates their reports.
        let overview = self.overview();
        let drain = |is_drained| Drain { node: node.0, is_drained, by: by.into() };

        // Step 1 avoids a needless drain of a member that clearly has to wait.
        let (view, survey) = self.survey().await?;
        if let Some(reason) = self.observer().reason_to_keep_serving(&view, &survey, node) {
            return Err(reason);
        }
        // A drain from before this call is not undone after a collision.
        let was_drained = survey.is_drained(node);

        // Step 2.
        overview.set_drained_provisionally(&view, drain(true)).await.ok_or(NOT_RESPONDING)?;

        // Step 3: another member may have been drained at the same time. If so, end the drain again.
        let (view, survey) = self.survey().await?;
        if let Some(collision) = self.observer().reason_to_keep_serving(&view, &survey, node) {
            if !was_drained {
                overview.set_drained_provisionally(&view, drain(false)).await;
                sleep(delay_after_collision(&view, node)).await;
            }
            return Err(collision);
        }

        // Step 4.
        let copies = self.await_handover(node, by).await?;

        // Step 5 also considers replicas that are behind. Earlier surveys must not wait for those, because such a
        // replica may never catch up while the member's clients keep writing.
        let (view, survey) = self.survey().await?;
        if let Some(reason) = self.observer().reason_to_wait(&view, &survey, node) {
            return Err(reason);
        }
        if !survey.is_drained(node) {
            return Err("it has not confirmed that it is drained".into());
        }

        // Step 6.
        let is_confirmed = overview.set_drained(&view, drain(true)).await;
        if !is_confirmed {
            return Err(NOT_RESPONDING.into());
        }
        Ok(copies)
    }

    /// Checks whether the other members can spare a member now. This drains nothing, so another member may still stop
    /// first, and the member may still have to hand over data.
    pub async fn may_stop(&self, node: NodeId) -> Result<(), String> {
        let (view, survey) = self.survey().await?;
        match self.observer().reason_to_wait(&view, &survey, node) {
            Some(reason) => Err(reason),
            None => Ok(()),
        }
    }

    /// Tells what a stop of the member would do, by the rule of [`may_stop`](Self::may_stop).
    pub async fn stop_outlook(&self, view: &View, node: NodeId) -> StopOutlook {
        let survey = self.overview().survey(view).await;
        let observer = self.observer();

        StopOutlook {
            partitions: observer.partitions_if_stopped(view, &survey, node),
            reason_to_wait: observer.reason_to_wait(view, &survey, node),
        }
    }

    /// Waits a few seconds for the handover of a drained member. The error says what is left.
    pub async fn await_handover(&self, node: NodeId, by: &str) -> Result<Copies, String> {
        let view = self.view_for_stop()?;
        let drain = Drain { node: node.0, is_drained: true, by: by.into() };
        let deadline = self.now() + HANDOVER_PATIENCE;

        loop {
            // Each request renews the provisional drain, and returns the state of the handover.
            let response = self.overview().set_drained_provisionally(&view, drain.clone()).await;
            let handover = response.ok_or(NOT_RESPONDING)?;
            if handover == Handover::Unsupported {
                return Ok(Copies::Unchecked);
            }

            let Some(left) = what_is_left(&view, handover) else { return Ok(Copies::HandedOver) };

            if self.now() >= deadline {
                return Err(format!("it may have the only copies of some writes: {left}"));
            }
            sleep(HANDOVER_POLL).await;
        }
    }

    async fn survey(&self) -> Result<(Arc<View>, MemberReports), String> {
        let view = self.view_for_stop()?;
        let survey = self.overview().survey(&view).await;

        Ok((view, survey))
    }

    fn view_for_stop(&self) -> Result<Arc<View>, String> {
        self.view().ok_or_else(|| "this node is still starting".into())
    }
}

/// Describes what a handover still has to do. `None` if there is nothing to wait for.
fn what_is_left(view: &View, handover: Handover) -> Option<String> {
    match handover {
        Handover::Starting => Some("it is checking its disk".into()),
        Handover::Hints { target } => Some(format!("it is delivering its hints for {}", name_of(view, NodeId(target)))),
        // Rare: a *late write* was acknowledged by a node that had missed a change of its bucket's mode. It is kept in
        // a special bucket meanwhile.
        Handover::LateWrites => Some("it has late writes that are not in their bucket yet".into()),
        Handover::Partitions { left } => {
            Some(format!("it is copying {} to other replicas", counted(left, "partition", "partitions")))
        }
        Handover::Refused { left } => Some(format!(
            "no other replica has taken {} yet. If this lasts, check their disks and links with rondo status",
            counted(left, "partition", "partitions")
        )),
        Handover::Done | Handover::Unsupported => None,
    }
}

/// A delay that depends on the member's rank by id, so that two members that have collided do not collide again.
fn delay_after_collision(view: &View, node: NodeId) -> Duration {
    let rank = view.topology().members().iter().filter(|member| member.id < node).count();
    COLLISION_DELAY_STEP * (rank % COLLISION_DELAYS) as u32
}
