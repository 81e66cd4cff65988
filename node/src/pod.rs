//! A node in a pod: it follows its StatefulSet by the rule of [`Scaling`].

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
const INTERVAL: Duration = Duration::from_secs(5);

/// Where services have IPv6 addresses, "all addresses" includes those of IPv6.
pub(crate) fn listen_as_the_network_needs(pod: &Pod, settings: &mut Settings) {
    for address in [&mut settings.client_addr, &mut settings.peer_addr] {
        if address.ip().is_unspecified() && pod.api.host.parse::<Ipv6Addr>().is_ok() {
            address.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
    }
}

/// Whether the pods of this set have founded a cluster before. An empty node must then not found another (G3).
pub(crate) async fn has_cluster(pod: &Pod) -> bool {
    let name = publish::state_name(pod);
    let state = pod.api.get(Kind::ConfigMap, &name).await;
    let state = state.inspect_err(|error| {
        tracing::warn!(%error, "cannot read the state ConfigMap, so only the seeds can tell whether a cluster exists")
    });
    let has_cluster = state.ok().flatten().is_some_and(|state| state["data"]["cluster"].is_string());
    if has_cluster {
        tracing::info!(
            "this node will join the cluster recorded in the ConfigMap {name}. If all of that cluster's volumes are \
             lost, uninstall and install again"
        );
    }
    has_cluster
}

/// Follows the StatefulSet of this node's pod.
pub(crate) struct Follower {
    pod: Pod,
    service: Service,
    /// The file with the certificates of the nodes' authorities.
    authorities: Option<PathBuf>,
    /// The namespace and the StatefulSet, as they were last read.
    last: Mutex<Option<(String, StatefulSet)>>,
    /// The right that the last round of requests lacked.
    refusal: Mutex<Option<KubernetesError>>,
    /// Why this node has not stopped, although it was told to.
    waiting: Mutex<Option<Problem>>,
    /// The broken pods that keep the rollout from getting past this one.
    blocked: Mutex<Option<Problem>>,
    /// When this node last saw data move.
    moved: Mutex<Option<Instant>>,
}

impl Follower {
    pub(crate) fn start(pod: Pod, server: &Server, authorities: Option<PathBuf>) -> Arc<Self> {
        let this = Arc::new(Self {
            pod,
            service: server.service(),
            authorities,
            last: Mutex::default(),
            refusal: Mutex::default(),
            waiting: Mutex::default(),
            blocked: Mutex::default(),
            moved: Mutex::default(),
        });
        let checking = Arc::downgrade(&this);
        server.add_check(move || checking.upgrade()?.check());
        let checking = Arc::downgrade(&this);
        server.add_check(move || checking.upgrade()?.blocked.lock().clone());
        tokio::spawn(this.clone().run());
        tokio::spawn(this.clone().watch_for_moves());
        tokio::spawn(this.clone().watch_for_isolation());
        tokio::spawn(this.clone().watch_for_blocked_rollouts());
        this
    }

    async fn run(self: Arc<Self>) {
        let mut was_failing = false;
        let mut low_since = None;
        loop {
            let followed = async {
                self.read().await?;
                self.publish(&mut low_since).await
            }
            .await;
            if let (Err(error), false) = (&followed, was_failing) {
                tracing::warn!(%error, "this node cannot track its StatefulSet");
            }
            was_failing = followed.is_err();
            *self.refusal.lock() = followed.err().filter(|error| matches!(error, KubernetesError::Forbidden { .. }));
            sleep(INTERVAL).await;
        }
    }

    async fn read(&self) -> Result<(), KubernetesError> {
        let read = (self.pod.api.namespace().await?, self.pod.stateful_set().await?);
        *self.last.lock() = Some(read);
        Ok(())
    }

    fn scaling(&self) -> Option<Scaling> {
        let ((_, set), view) = (self.last.lock().clone()?, self.service.view()?);
        let member = |member: &TopologyMember| Member {
            ordinal: self.ordinal_of(member),
            is_leaving: member.role == Role::Leaving,
            is_down: view.liveness(member.id) == Liveness::Down,
        };
        // No member of another region can take a place of this one.
        let counts =
            |member: &&TopologyMember| member.role != Role::Lost && view.region(member.id) == view.region(view.this());
        let members = view.topology().members().iter().filter(counts).map(member).collect();
        Some(Scaling { set, members, members_needed: view.topology().members_needed(view.this()) })
    }

    /// Checks whether the other members have room for the data of the pods from this ordinal on.
    async fn check_space_without(&self, first: u32) -> Result<(), DoesNotFit> {
        let Some(view) = self.service.view() else { return Ok(()) };
        let is_surplus = |member: &&TopologyMember| self.ordinal_of(member).is_some_and(|pod| pod >= first);
        let surplus = view.topology().members().iter().filter(is_surplus).map(|member| member.id).collect();
        self.service.admin().check_space_without(surplus).await
    }

    fn ordinal_of(&self, member: &TopologyMember) -> Option<u32> {
        if member.id == self.service.node_id() { Some(self.pod.ordinal) } else { self.pod.ordinal_of(&member.name) }
    }

    /// Whether this is the lowest pod that is up, which speaks to Kubernetes for all.
    fn is_lowest_up(&self) -> bool {
        let up = self.scaling().into_iter().flat_map(|scaling| scaling.members).filter(|member| !member.is_down);
        up.filter_map(|member| member.ordinal).min() == Some(self.pod.ordinal)
    }

    fn check(&self) -> Option<Problem> {
        let waiting = self.waiting.lock().clone();
        waiting
            .or_else(|| self.stranded())
            .or_else(|| Some(Problem::PodForbidden { error: self.refusal.lock().as_ref()?.to_string() }))
    }

    fn stranded(&self) -> Option<Problem> {
        let (namespace, _) = self.last.lock().clone()?;
        let (description, remedy) = self.scaling()?.stranded(&namespace, &self.pod.set)?;
        Some(Problem::PodsMissing { description, remedy })
    }
}
