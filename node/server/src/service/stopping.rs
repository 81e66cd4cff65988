//! Lets members take turns at stopping (docs/decisions/0101-stopping-safely.md).

use std::time::Duration;

use rondo_api::reports::Drain;
use rondo_ring::{NodeId, View};

use super::Service;
use crate::observe::health::Survey;

/// Members that have collided try again at least this far apart.
const STAGGER: Duration = Duration::from_millis(200);
/// The number of different delays after a collision.
const DELAYS: usize = 7;

impl Service {
    /// Drains a member if it may stop now. Otherwise the error says why it has to wait.
    ///
    /// The member is drained before the deciding survey. So of two members that try at the same time, at least one sees that the other
    /// is drained. The first survey only keeps a member that clearly has to wait from turning its clients away.
    pub async fn drain_if_safe(&self, node: NodeId, by: &str) -> Result<(), String> {
        let view = self.view().ok_or("this node is still starting")?;
        let drain = |is_drained| Drain { node: node.0, is_drained, by: by.into() };
        if self.check_stop(node).await?.is_drained(node) {
            // Its flag may have been set in the middle of that survey.
            return self.confirm_stop(node).await;
        }
        let confirmed = match self.overview().set_drained(&view, drain(true)).await {
            true => self.confirm_stop(node).await,
            false => Err("it is not responding".into()),
        };
        if confirmed.is_err() {
            self.overview().set_drained(&view, drain(false)).await;
            tokio::time::sleep(delay_after_collision(&view, node)).await;
        }
        confirmed
    }

    /// Checks whether a member may stop now, without keeping others from stopping first.
    pub async fn may_stop(&self, node: NodeId) -> Result<(), String> {
        self.check_stop(node).await.map(drop)
    }

    async fn confirm_stop(&self, node: NodeId) -> Result<(), String> {
        match self.check_stop(node).await?.is_drained(node) {
            true => Ok(()),
            false => Err("it has not confirmed that it is drained".into()),
        }
    }

    async fn check_stop(&self, node: NodeId) -> Result<Survey, String> {
        let view = self.view().ok_or("this node is still starting")?;
        let survey = self.overview().survey(&view).await;
        self.observer().reason_to_wait(&view, &survey, node).map_or(Ok(survey), Err)
    }
}

fn delay_after_collision(view: &View, node: NodeId) -> Duration {
    let rank = view.topology().members().iter().filter(|member| member.id < node).count();
    STAGGER * (rank % DELAYS) as u32
}
