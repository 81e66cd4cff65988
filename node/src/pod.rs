//! What a node does when it runs in a Kubernetes pod.
//!
//! The pods of a cluster belong to a StatefulSet, which numbers them with *ordinals* and removes the highest ones when
//! it is scaled down. Each node runs a [`PodAgent`], which reads the StatefulSet periodically and compares it with the
//! cluster's members. The rules for that comparison are in [`Scaling`]. The agent's jobs are in the submodules:
//!
//! - `stop` decides, after SIGTERM, whether the node leaves the cluster and when it may stop.
//! - `publish` records facts about the cluster in ConfigMaps, and `autoscale` steers the autoscaler.
//! - `isolation` makes the pod unready while it is cut off from the others.
//! - `rollout` finds broken pods that block a rolling update, and `events` tells the operator about such waits.
//!
//! The *state ConfigMap* is where the pods record their cluster's id and size.

mod autoscale;
mod events;
mod isolation;
mod publish;
mod rollout;
mod stop;

use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_config::Settings;
use rondo_kubernetes::{Kind, KubernetesError, Member, Pod, Scaling, StatefulSet};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, TopologyMember};
use rondo_server::{DoesNotFit, Problem, Server, Service};
use tokio::time::{Instant, sleep};

/// How often a running node reads its StatefulSet.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Makes a node that listens on all addresses listen on `::`, if Kubernetes Services have IPv6 addresses. The address
/// of the API server shows whether they do.
pub(crate) fn listen_on_ipv6_if_needed(pod: &Pod, settings: &mut Settings) {
    let services_use_ipv6 = pod.api.host.parse::<Ipv6Addr>().is_ok();
    for address in [&mut settings.client_addr, &mut settings.peer_addr] {
        if services_use_ipv6 && address.ip().is_unspecified() {
            address.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
    }
}

/// Whether the state ConfigMap records that the pods of this StatefulSet have bootstrapped a cluster before. An empty
/// node must then not bootstrap a second one (invariant G3 of `rondo-gossip`).
pub(crate) async fn has_cluster(pod: &Pod) -> bool {
    let name = publish::state_config_map_name(pod);
    let has_cluster = match pod.api.get(Kind::ConfigMap, &name).await {
        Ok(Some(state)) => state["data"]["cluster"].is_string(),
        Ok(None) => false,
        Err(error) => {
            tracing::warn!(%error, "cannot read the state ConfigMap, so only the seeds can tell whether a cluster exists");
            false
        }
    };

    if has_cluster {
        tracing::info!(
            "this node will join the cluster recorded in the ConfigMap {name}. If all of that cluster's volumes are \
             lost, uninstall and install again"
        );
    }
    has_cluster
}

/// Keeps this node in step with its StatefulSet. The background tasks and health checks of a pod share one agent.
pub(crate) struct PodAgent {
    /// This pod's `ordinal`, the name of its StatefulSet (`set`), and a client for the API server (`api`).
    pod: Pod,
    /// The running node. Its `view()` has the members and their liveness, and is `None` until the node has joined.
    service: Service,
    /// The file with the CA certificates for TLS between nodes.
    ca_file: Option<PathBuf>,
    /// `None` until the StatefulSet has been read successfully.
    last_read: Mutex<Option<SetSnapshot>>,
    /// The error of the last poll, if it failed because the pod lacks a permission.
    permission_error: Mutex<Option<KubernetesError>>,
    /// Why this node has not stopped, although it was told to.
    stop_delayed: Mutex<Option<Problem>>,
    /// Names the broken pods that keep a rollout from getting past this pod.
    rollout_blocked: Mutex<Option<Problem>>,
    /// When this node last saw data move between members.
    data_moved_at: Mutex<Option<Instant>>,
}

/// The pod's StatefulSet and its namespace, as read from the API server.
#[derive(Clone)]
struct SetSnapshot {
    namespace: String,
    set: StatefulSet,
}

impl PodAgent {
    /// Creates the agent, registers its health checks and starts its background tasks.
    pub(crate) fn start(pod: Pod, server: &Server, ca_file: Option<PathBuf>) -> Arc<Self> {
        let agent = Arc::new(Self {
            pod,
            service: server.service(),
            ca_file,
            last_read: Mutex::default(),
            permission_error: Mutex::default(),
            stop_delayed: Mutex::default(),
            rollout_blocked: Mutex::default(),
            data_moved_at: Mutex::default(),
        });

        let weak_agent = Arc::downgrade(&agent);
        server.add_check(move || weak_agent.upgrade()?.first_problem());
        let weak_agent = Arc::downgrade(&agent);
        server.add_check(move || weak_agent.upgrade()?.rollout_blocked.lock().clone());

        tokio::spawn(agent.clone().keep_polling());
        tokio::spawn(agent.clone().watch_for_moves());
        tokio::spawn(agent.clone().watch_for_isolation());
        tokio::spawn(agent.clone().watch_for_blocked_rollouts());
        agent
    }

    /// Periodically reads the StatefulSet and publishes the cluster's state.
    async fn keep_polling(self: Arc<Self>) {
        let mut was_failing = false;
        // The time since which the load has been low enough for a scale-down. `publish` updates it.
        let mut low_load_since = None;

        loop {
            let result = match self.read_stateful_set().await {
                Ok(()) => self.publish(&mut low_load_since).await,
                Err(error) => Err(error),
            };

            // Only the first of a series of failures is logged.
            if !was_failing && let Err(error) = &result {
                tracing::warn!(%error, "this node cannot track its StatefulSet");
            }
            was_failing = result.is_err();

            *self.permission_error.lock() = match result {
                Err(error @ KubernetesError::Forbidden { .. }) => Some(error),
                _ => None,
            };
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Updates `last_read`. After an error, it keeps its previous value.
    async fn read_stateful_set(&self) -> Result<(), KubernetesError> {
        let namespace = self.pod.api.namespace().await?;
        let set = self.pod.stateful_set().await?;
        *self.last_read.lock() = Some(SetSnapshot { namespace, set });
        Ok(())
    }

    /// Returns the StatefulSet together with the members of this node's region. Returns `None` until the StatefulSet
    /// has been read and the node has joined.
    fn scaling(&self) -> Option<Scaling> {
        let set = self.last_read.lock().clone()?.set;
        let view = self.service.view()?;

        let mut members = Vec::new();
        for member in view.topology().members() {
            // Skip members that were declared lost, and those of other regions, which cannot hold this region's
            // replicas.
            if member.role == Role::Lost || view.region(member.id) != view.region(view.this()) {
                continue;
            }
            members.push(Member {
                ordinal: self.ordinal_of(member),
                is_leaving: member.role == Role::Leaving,
                is_down: view.liveness(member.id) == Liveness::Down,
            });
        }

        // The fewest members that this region must keep.
        let members_needed = view.topology().members_needed(view.this());
        Some(Scaling { set, members, members_needed })
    }

    /// Checks whether the other members have room for the data of all pods from `first_ordinal` upwards.
    async fn check_space_without(&self, first_ordinal: u32) -> Result<(), DoesNotFit> {
        let Some(view) = self.service.view() else { return Ok(()) };

        let is_surplus =
            |member: &&TopologyMember| self.ordinal_of(member).is_some_and(|ordinal| ordinal >= first_ordinal);
        let surplus = view.topology().members().iter().filter(is_surplus).map(|member| member.id).collect();
        self.service.admin().check_space_without(surplus).await
    }

    /// Returns the ordinal of a member's pod, or `None` if the member is not a pod of this StatefulSet.
    fn ordinal_of(&self, member: &TopologyMember) -> Option<u32> {
        if member.id == self.service.node_id() { Some(self.pod.ordinal) } else { self.pod.ordinal_of(&member.name) }
    }

    /// Whether this pod has the lowest ordinal of those that are up. That pod writes to Kubernetes on behalf of all.
    fn is_lowest_up(&self) -> bool {
        let Some(scaling) = self.scaling() else { return false };

        let members_up = scaling.members.iter().filter(|member| !member.is_down);
        let lowest_ordinal = members_up.filter_map(|member| member.ordinal).min();
        lowest_ordinal == Some(self.pod.ordinal)
    }

    /// The pod's main health check. If there are several problems, it returns only the first.
    fn first_problem(&self) -> Option<Problem> {
        if let Some(problem) = self.stop_delayed.lock().clone() {
            return Some(problem);
        }
        if let Some(problem) = self.missing_pods() {
            return Some(problem);
        }

        let error = self.permission_error.lock().as_ref()?.to_string();
        Some(Problem::PodForbidden { error })
    }

    /// Returns a problem if some members are *stranded*: they are down, and the StatefulSet has no pods for them.
    fn missing_pods(&self) -> Option<Problem> {
        let namespace = self.last_read.lock().clone()?.namespace;
        let (description, remedy) = self.scaling()?.stranded(&namespace, &self.pod.set)?;
        Some(Problem::PodsMissing { description, remedy })
    }
}
