//! Takes a pod out of the Service while it is cut off from the others.
//!
//! A node cannot tell whether its peers are dead or only out of reach, and the last living pod must stay ready. So while a member is down,
//! the majority writes a heartbeat to the API server. A pod in the minority is cut off if it sees that heartbeat change.

use std::sync::Arc;
use std::time::Duration;

use rondo_kubernetes::{Kind, KubernetesError};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, View};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::Follower;
use super::publish::state_name;

/// The annotation of the state's ConfigMap that holds the heartbeat.
const HEARTBEAT: &str = "rondo/majority-heartbeat";
const INTERVAL: Duration = Duration::from_secs(1);
/// The majority counts as gone if its heartbeat stays the same for this long.
const EXPIRES_AFTER: Duration = Duration::from_secs(6);

/// The members of its region that a node reaches, including itself.
enum Reach {
    All,
    Majority,
    Half,
    Minority,
}

impl Reach {
    fn of(view: &View) -> Self {
        let region = view.region(view.this());
        let members = view.topology().members().iter().filter(|it| it.role != Role::Lost && it.region() == region);
        let down = members.clone().filter(|member| view.liveness(member.id) == Liveness::Down).count();
        match members.count() - down {
            _ if down == 0 => Self::All,
            up if up > down => Self::Majority,
            up if up == down => Self::Half,
            _ => Self::Minority,
        }
    }
}

/// What a pod has seen of the heartbeat since it found itself in the minority. Comparing values needs no synchronised clocks.
#[derive(Default)]
struct Heartbeat {
    last: Option<Value>,
    changed: Option<Instant>,
}

impl Heartbeat {
    fn is_alive(&mut self, value: &Value) -> bool {
        if self.last.replace(value.clone()).is_some_and(|last| last != *value) {
            self.changed = Some(Instant::now());
        }
        self.changed.is_some_and(|changed| changed.elapsed() < EXPIRES_AFTER)
    }
}

impl Follower {
    pub(super) async fn watch_for_isolation(self: Arc<Self>) {
        let mut heartbeat = Heartbeat::default();
        loop {
            let reach = self.service.view().map_or(Reach::All, |view| Reach::of(&view));
            if let Reach::Minority = reach {
                self.service.set_cut_off(self.is_cut_off(&mut heartbeat).await);
            } else {
                heartbeat = Heartbeat::default();
                self.service.set_cut_off(false);
            }
            if matches!(reach, Reach::Majority) && self.is_lowest_up() {
                self.write_heartbeat().await;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn is_cut_off(&self, heartbeat: &mut Heartbeat) -> bool {
        match self.pod.api.get(Kind::ConfigMap, &state_name(&self.pod)).await {
            Ok(Some(state)) => heartbeat.is_alive(&state["metadata"]["annotations"][HEARTBEAT]),
            // A pod that has lost the API server too has probably lost its network. If the API server itself is down, this does no
            // harm, because nothing can then change the Service.
            Err(KubernetesError::Unreachable { .. }) => self.last.lock().is_some(),
            Ok(None) | Err(_) => false,
        }
    }

    async fn write_heartbeat(&self) {
        let fields = json!({"metadata": {"annotations": {HEARTBEAT: self.service.wall_us().to_string()}}});
        if let Err(error) = self.pod.api.ensure(Kind::ConfigMap, &state_name(&self.pod), &fields).await {
            tracing::debug!(%error, "cannot write the majority's heartbeat");
        }
    }
}
