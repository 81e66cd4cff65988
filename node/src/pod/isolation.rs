//! Takes a pod out of the Kubernetes Service, by making it unready, while it is cut off from the other pods.
//!
//! A node cannot tell whether its peers are dead or only out of reach, and the last living pod must stay ready. The
//! API server helps to tell the two cases apart:
//!
//! 1. While a member is down, one pod of the majority keeps writing a heartbeat to a ConfigMap.
//! 2. A pod that reaches only a minority keeps reading that ConfigMap.
//! 3. If the heartbeat changes, the majority is alive, so the pod is cut off. Otherwise the pod stays ready.
//!
//! The heartbeat is in the *state ConfigMap*, in which the pods record facts about their cluster. Its writer is the pod
//! with the lowest ordinal among those that are up. Each node's `PodAgent` runs `watch_for_isolation` as a background
//! task.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use rondo_kubernetes::{Kind, KubernetesError};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, View};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::PodAgent;
use super::publish::state_config_map_name;

/// The annotation of the state ConfigMap that holds the heartbeat.
const HEARTBEAT: &str = "rondo/majority-heartbeat";
/// How often a pod checks whom it reaches, and reads or writes the heartbeat.
const INTERVAL: Duration = Duration::from_secs(1);
/// The majority counts as gone if its heartbeat stays the same for this long.
const EXPIRES_AFTER: Duration = Duration::from_secs(6);

/// How many of its region's members a node reaches, including itself.
enum Reach {
    All,
    Majority,
    Half,
    Minority,
}

impl Reach {
    fn of(view: &View) -> Self {
        let region = view.region(view.this());
        let members =
            view.topology().members().iter().filter(|member| member.role != Role::Lost && member.region() == region);
        let down = members.clone().filter(|member| view.liveness(member.id) == Liveness::Down).count();
        let up = members.count() - down;

        if down == 0 {
            return Self::All;
        }
        match up.cmp(&down) {
            Ordering::Greater => Self::Majority,
            Ordering::Equal => Self::Half,
            Ordering::Less => Self::Minority,
        }
    }
}

/// What a pod has seen of the heartbeat since it found itself in the minority.
///
/// The heartbeat is a timestamp, but the pod only looks for changes in it, so clocks need not be synchronised.
#[derive(Default)]
struct ObservedHeartbeat {
    last_value: Option<Value>,
    changed_at: Option<Instant>,
}

impl ObservedHeartbeat {
    fn observe(&mut self, value: &Value) {
        // The first value proves nothing, because it may have been written long ago.
        let previous = self.last_value.replace(value.clone());
        if previous.is_some_and(|previous| previous != *value) {
            self.changed_at = Some(Instant::now());
        }
    }

    fn is_alive(&self) -> bool {
        self.changed_at.is_some_and(|at| at.elapsed() < EXPIRES_AFTER)
    }
}

impl PodAgent {
    /// Reads the heartbeat while this pod is in the minority, and writes it while this pod speaks for the majority.
    pub(super) async fn watch_for_isolation(self: Arc<Self>) {
        let mut heartbeat = ObservedHeartbeat::default();
        loop {
            let reach = match self.service.view() {
                Some(view) => Reach::of(&view),
                // The node has not joined yet.
                None => Reach::All,
            };

            if matches!(reach, Reach::Minority) {
                let is_cut_off = self.is_cut_off(&mut heartbeat).await;
                self.service.set_cut_off(is_cut_off);
            } else {
                heartbeat = ObservedHeartbeat::default();
                self.service.set_cut_off(false);
            }

            if matches!(reach, Reach::Majority) && self.is_lowest_up() {
                self.write_heartbeat().await;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Decides whether this pod, which reaches only a minority, is cut off from a living majority.
    async fn is_cut_off(&self, heartbeat: &mut ObservedHeartbeat) -> bool {
        match self.pod.api.get(Kind::ConfigMap, &state_config_map_name(&self.pod)).await {
            Ok(Some(state)) => {
                heartbeat.observe(&state["metadata"]["annotations"][HEARTBEAT]);
                heartbeat.is_alive()
            }
            // `last_read` is set if the pod has ever reached the API server. If it has lost that server as well as its
            // peers, it has probably lost its network. If the API server itself is down, the wrong guess does no harm,
            // because nothing can then take the pod out of the Service.
            Err(KubernetesError::Unreachable { .. }) => self.last_read.lock().is_some(),
            Ok(None) | Err(_) => false,
        }
    }

    async fn write_heartbeat(&self) {
        let fields = json!({"metadata": {"annotations": {HEARTBEAT: self.service.wall_us().to_string()}}});
        if let Err(error) = self.pod.api.ensure(Kind::ConfigMap, &state_config_map_name(&self.pod), &fields).await {
            tracing::debug!(%error, "cannot write the majority's heartbeat");
        }
    }
}
