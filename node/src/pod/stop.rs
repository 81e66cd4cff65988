//! What a pod does after SIGTERM (docs/decisions/0101-stopping-safely.md).
//!
//! If its StatefulSet was scaled down, the node leaves the cluster. In every other case it stays a member, and keeps serving its peers
//! until [`Service::drain_if_safe`](rondo_server::Service::drain_if_safe) lets it stop.

use std::time::Duration;

use rondo_api::Check;
use rondo_kubernetes::{KubernetesError, ScaleDown, Step};
use rondo_ring::View;
use rondo_ring::topology::{Change, Role};
use rondo_server::{Problem, SpaceCheck};
use tokio::time::{Instant, sleep};

use super::Follower;
use super::events::Reported;

/// How often a node that was told to stop reads its StatefulSet and its pod.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time in which the voters decide on a request.
const DECIDED_WITHIN: Duration = Duration::from_secs(15);
/// A node that is to leave before it has joined waits this long for its admission. It could be a member without a pod otherwise.
const JOINED_WITHIN: Duration = Duration::from_secs(30);
/// What a node logs if it stops without having handed over its writes.
const KEEP_VOLUME: &str = "keep its volume, which may hold the only copies of some writes";

impl Follower {
    /// Returns when the node should stop as a member, and never if it leaves in time.
    pub(crate) async fn until_it_may_stop(&self) {
        tokio::select! {
            biased;
            () = self.until_out_of_time() => {
                tracing::error!("the pod's grace period is over, so this node stops without waiting; {KEEP_VOLUME}");
            }
            () = self.until_it_can_be_spared() => {}
        }

        if self.is_surplus() {
            tracing::error!("this node remains a member and keeps its data, although its pod will not return");
        } else {
            tracing::info!("this pod is not being scaled down, so its data stays here");
        }
    }

    async fn until_out_of_time(&self) {
        // If the pod cannot be read, the kubelet still ends the original grace period.
        while !self.pod.is_out_of_time().await.unwrap_or(false) {
            sleep(INTERVAL).await;
        }
    }

    async fn until_it_can_be_spared(&self) {
        let began = Instant::now();
        let mut leave_requested = None;
        let mut reported = Reported::default();
        loop {
            if let Err(error) = self.read().await {
                tracing::warn!(%error, "cannot read the StatefulSet; using its last known state");
                if self.has_lost_access(&error) {
                    tracing::warn!("this pod has lost its access to Kubernetes and cannot wait; {KEEP_VOLUME}");
                    return;
                }
            }

            if let Some(problem) = self.lack_of_space().await {
                *self.waiting.lock() = Some(problem.clone());
                self.report(&mut reported, "WaitingForSpace", &problem).await;
            } else if self.is_busy_with_scale_down(began, &mut leave_requested).await {
                *self.waiting.lock() = None;
            } else if self.may_stop(&mut reported).await {
                return;
            }
            sleep(INTERVAL).await;
        }
    }

    /// An uninstall deletes the pod's account, and a forced deletion of the pod invalidates its token. Nothing could then cut a wait short.
    fn has_lost_access(&self, error: &KubernetesError) -> bool {
        let had_access = self.last.lock().is_some();
        had_access && matches!(error, KubernetesError::Unauthorized | KubernetesError::Forbidden { .. })
    }

    fn is_surplus(&self) -> bool {
        self.last.lock().as_ref().is_some_and(|(_, set)| set.scale_down(self.pod.ordinal) == ScaleDown::Leave)
    }

    /// Why this node cannot begin to leave. The higher pods leave too, so their data counts as well.
    async fn lack_of_space(&self) -> Option<Problem> {
        let role = self.service.view()?.topology().member(self.service.node_id())?.role;
        if role != Role::Normal || self.scaling()?.step(self.pod.ordinal) != Step::Leave {
            return None;
        }

        let does_not_fit = self.check_space_without(self.pod.ordinal).await.err()?;
        let reason =
            format!("it cannot leave, because {does_not_fit}. Scale up again, enlarge the volumes, or delete data");
        Some(Problem::PodWaits { pod: self.pod.name_of(self.pod.ordinal), namespace: self.namespace().await, reason })
    }

    /// Takes this node's next step in a scale-down. Returns false if it has none.
    async fn is_busy_with_scale_down(&self, began: Instant, leave_requested: &mut Option<Instant>) -> bool {
        let (Some(scaling), Some(view)) = (self.scaling(), self.service.view()) else {
            return self.is_surplus() && began.elapsed() < JOINED_WITHIN;
        };
        let this = self.service.node_id();
        let role = view.topology().member(this).map(|member| member.role);

        match (scaling.step(self.pod.ordinal), role) {
            (Step::Leave, Some(Role::Normal)) => {
                *leave_requested = self.request(Change::Leave(this)).await.then(Instant::now);
                true
            }
            (Step::Receive, Some(Role::Leaving)) => {
                self.request(Change::Stay(this)).await;
                true
            }
            (Step::Leave | Step::Receive, _) => true,
            // The pod is wanted again, but its leave may yet be decided. Only a restart after that decision cancels it.
            (Step::Stop, Some(Role::Normal)) => leave_requested.is_some_and(|at| at.elapsed() < DECIDED_WITHIN),
            // The node has left, and delivers its last hints.
            (Step::Stop, None) => leave_requested.is_some(),
            (Step::Stop, Some(_)) => false,
        }
    }

    /// Returns whether the request was accepted.
    async fn request(&self, change: Change) -> bool {
        // `lack_of_space` has checked the whole scale-down.
        let by = "the scaled-down StatefulSet".into();
        let requested = self.service.admin().request_change(change, by, SpaceCheck::Ignore).await;
        if let Err(refused) = &requested {
            tracing::warn!(%refused, "the membership change was refused; this node will retry");
        }
        requested.is_ok()
    }

    /// Whether this node may stop now. If not, it says why in the status, in its log and in an event.
    async fn may_stop(&self, reported: &mut Reported) -> bool {
        // A node that has not joined yet is no replica of anything.
        let Some(view) = self.service.view() else { return true };

        let Err(reason) = self.service.drain_if_safe(view.this(), "Kubernetes").await else { return true };

        // No pod is coming back, so the wait could only end with the grace period.
        if self.are_all_stopping(&view).await {
            tracing::warn!("all pods are stopping; {KEEP_VOLUME}");
            return true;
        }

        let pod = self.pod.name_of(self.pod.ordinal);
        let problem = Problem::PodWaits { pod, namespace: self.namespace().await, reason };
        *self.waiting.lock() = Some(problem.clone());
        self.report(reported, "WaitingForQuorum", &problem).await;
        false
    }

    /// Whether the whole set is going away: it was deleted or scaled to 0, or its namespace was deleted. In the last case, Kubernetes
    /// removes the pods before their StatefulSet, so only the pods show it.
    async fn are_all_stopping(&self, view: &View) -> bool {
        let others = view.topology().members().iter().filter(|member| member.id != view.this());
        let (of_this_set, elsewhere): (Vec<_>, Vec<_>) = others.partition(|it| self.pod.ordinal_of(&it.name).is_some());
        // The only pod of a set would otherwise never wait.
        let others = if of_this_set.is_empty() { elsewhere } else { of_this_set };

        let findings = self.service.overview().findings(view).await;
        let mut running = others.iter().filter_map(|member| findings.get(&member.id));
        if !running.all(|found| found.problems.iter().any(|problem| problem.check() == Some(Check::Stopping))) {
            return false;
        }

        // A node that does not answer may be pending, crashing or out of reach. Only Kubernetes knows whether it will return.
        for ordinal in others.iter().filter_map(|member| self.pod.ordinal_of(&member.name)) {
            if self.pod.is_staying(ordinal).await.unwrap_or(false) {
                return false;
            }
        }
        true
    }
}
