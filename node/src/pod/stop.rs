//! What a node in a pod does between SIGTERM and its drain (docs/internals/health.md#stopping-safely).
//!
//! If its StatefulSet was scaled down, the pod is *surplus*: it will not return, so the node leaves the cluster and
//! gives its data to the others. In every other case the node stays a member, and keeps serving its peers until
//! [`Service::drain_if_safe`](rondo_server::Service::drain_if_safe) lets it stop. Either wait is cut short when the
//! pod's grace period, after which Kubernetes kills it, is about to end.
//!
//! While it waits, the node's `PodAgent` reads the StatefulSet into `last_read` every second, because an operator may
//! scale it again. `scaling()` compares that with the cluster's members, and gives this pod's `Step`:
//!
//! - `Leave`: the pod is surplus, and gives its data to the others.
//! - `Receive`: the pod is surplus, but the cluster needs it to keep N replicas. It must go on serving while other
//!   surplus members move their data to it.
//! - `Stop`: the node stays a member, and stops as soon as the cluster can spare it. This is the usual case, as in a
//!   rolling restart.
//!
//! The agent's `service` is the running node, and its `pod` asks Kubernetes about this pod and the others of the set.

use std::time::Duration;

use rondo_api::Check;
use rondo_kubernetes::{KubernetesError, ScaleDown, Step};
use rondo_ring::View;
use rondo_ring::topology::{Change, Role};
use rondo_server::{Problem, SpaceCheck};
use tokio::time::{Instant, sleep};

use super::PodAgent;
use super::events::ReportLimiter;

/// How often a node that was told to stop reads its StatefulSet and its pod.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long the voters may take to decide on a requested membership change.
const DECIDED_WITHIN: Duration = Duration::from_secs(15);
/// How long a surplus node that has not joined yet waits to be admitted. If it stopped at once, it could still be
/// admitted afterwards, and would then be a member without a pod.
const JOINED_WITHIN: Duration = Duration::from_secs(30);
/// What a node logs if it stops without having handed over its writes.
const KEEP_VOLUME: &str = "keep its volume, which may hold the only copies of some writes";

impl PodAgent {
    /// Returns when the node should stop although it is still a member.
    ///
    /// If the node leaves the cluster in time, this never returns. The caller waits for that outcome separately.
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
        // `is_out_of_time` asks Kubernetes whether the grace period, which can be shortened, is about to end. Errors
        // can be ignored, because the kubelet still kills the pod when its original grace period ends.
        while !self.pod.is_out_of_time().await.unwrap_or(false) {
            sleep(INTERVAL).await;
        }
    }

    /// Does this node's part in any scale-down, and returns once the node may stop as a member.
    async fn until_it_can_be_spared(&self) {
        let began = Instant::now();
        let mut leave_requested_at = None;
        // Keeps `report`, which writes a problem to the log and to a Kubernetes event, from doing so every second.
        let mut limiter = ReportLimiter::default();

        loop {
            if let Err(error) = self.read_stateful_set().await {
                tracing::warn!(%error, "cannot read the StatefulSet; using its last known state");
                if self.has_lost_access(&error) {
                    tracing::warn!("this pod has lost its access to Kubernetes and cannot wait; {KEEP_VOLUME}");
                    return;
                }
            }

            // The node waits for one of three things: room for its data on the others, the end of a scale-down, or a
            // safe moment to stop. The first and the last are problems, which a health check reads from `stop_delayed`.
            if let Some(problem) = self.lack_of_space().await {
                *self.stop_delayed.lock() = Some(problem.clone());
                self.report(&mut limiter, "WaitingForSpace", &problem).await;
            } else if self.is_busy_with_scale_down(began, &mut leave_requested_at).await {
                *self.stop_delayed.lock() = None;
            } else if self.may_stop(&mut limiter).await {
                return;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Whether Kubernetes has withdrawn the pod's access. An uninstall deletes the pod's account, and a forced deletion
    /// of the pod invalidates its token. The node must not wait then, because it could not learn that its time is up.
    fn has_lost_access(&self, error: &KubernetesError) -> bool {
        let had_access = self.last_read.lock().is_some();
        had_access && matches!(error, KubernetesError::Unauthorized | KubernetesError::Forbidden { .. })
    }

    /// Whether the StatefulSet, as last read, was scaled down and no longer includes this pod.
    fn is_surplus(&self) -> bool {
        let last_read = self.last_read.lock();
        last_read.as_ref().is_some_and(|snapshot| snapshot.set.scale_down(self.pod.ordinal) == ScaleDown::Leave)
    }

    /// Returns a problem if this node should begin to leave, but the remaining members have no room for its data. The
    /// higher pods leave too, so their data counts as well.
    async fn lack_of_space(&self) -> Option<Problem> {
        let role = self.service.view()?.topology().member(self.service.node_id())?.role;
        let is_about_to_leave = role == Role::Normal && self.scaling()?.step(self.pod.ordinal) == Step::Leave;
        if !is_about_to_leave {
            return None;
        }

        let Err(does_not_fit) = self.check_space_without(self.pod.ordinal).await else { return None };
        let reason =
            format!("it cannot leave, because {does_not_fit}. Scale up again, enlarge the volumes, or delete data");
        let pod = self.pod.name_of(self.pod.ordinal);
        Some(Problem::PodWaits { pod, namespace: self.namespace().await, reason })
    }

    /// Takes this node's next step in a scale-down. Returns true if the node must keep running for the scale-down.
    ///
    /// `began` is when the node was told to stop. `leave_requested_at` is when its request to leave was last accepted.
    async fn is_busy_with_scale_down(&self, began: Instant, leave_requested_at: &mut Option<Instant>) -> bool {
        let (Some(scaling), Some(view)) = (self.scaling(), self.service.view()) else {
            // The node has not joined yet, or has never read its StatefulSet.
            return self.is_surplus() && began.elapsed() < JOINED_WITHIN;
        };

        let this = self.service.node_id();
        // The role is `Normal` until the voters accept a request to leave, and then `Leaving` while the data moves.
        let role = view.topology().member(this).map(|member| member.role);

        match (scaling.step(self.pod.ordinal), role) {
            // The pod is surplus, and has not begun to leave.
            (Step::Leave, Some(Role::Normal)) => {
                let is_accepted = self.request_change(Change::Leave(this)).await;
                *leave_requested_at = if is_accepted { Some(Instant::now()) } else { None };
                true
            }
            // Rare: the node is leaving, but is needed after all to keep N replicas. It cancels its leave.
            (Step::Receive, Some(Role::Leaving)) => {
                self.request_change(Change::Stay(this)).await;
                true
            }
            // There is nothing to request, so the node waits while the data moves.
            (Step::Leave | Step::Receive, _) => true,
            // The usual case: the node has never asked to leave, and is not busy.
            //
            // Rarely it has asked, and the scale-down was then undone. It must wait until the voters have decided: a
            // restart cancels a leave that is under way, but not one that they accept only afterwards.
            (Step::Stop, Some(Role::Normal)) => leave_requested_at.is_some_and(|at| at.elapsed() < DECIDED_WITHIN),
            // The node is no member. If it asked to leave, it has now left, and is delivering its last hints.
            (Step::Stop, None) => leave_requested_at.is_some(),
            // The node has another role, such as joining or leaving, but no scale-down needs it to keep running.
            (Step::Stop, Some(_)) => false,
        }
    }

    /// Requests a membership change, and returns whether the request was accepted.
    async fn request_change(&self, change: Change) -> bool {
        let requested_by = "the scaled-down StatefulSet".into();

        // The space is not checked again, because `lack_of_space` has checked it for the whole scale-down.
        let requested = self.service.admin().request_change(change, requested_by, SpaceCheck::Ignore).await;
        if let Err(refused) = &requested {
            tracing::warn!(%refused, "the membership change was refused; this node will retry");
        }
        requested.is_ok()
    }

    /// Drains this node if that is safe, and returns whether it may stop now. If it may not, the reason is reported in
    /// the status, in the log and in an event.
    async fn may_stop(&self, limiter: &mut ReportLimiter) -> bool {
        // A node that has not joined yet holds no replicas.
        let Some(view) = self.service.view() else { return true };

        // "Kubernetes" names who has asked for the drain. An error says why the node has to wait.
        let Err(reason) = self.service.drain_if_safe(view.this(), "Kubernetes").await else { return true };

        // If all pods are stopping, none will come back to make a stop safe. Waiting would waste the grace period.
        if self.are_all_stopping(&view).await {
            tracing::warn!("all pods are stopping; {KEEP_VOLUME}");
            return true;
        }

        let pod = self.pod.name_of(self.pod.ordinal);
        let problem = Problem::PodWaits { pod, namespace: self.namespace().await, reason };
        *self.stop_delayed.lock() = Some(problem.clone());
        self.report(limiter, "WaitingForQuorum", &problem).await;
        false
    }

    /// Whether the whole StatefulSet is going away: it was deleted or scaled to 0, or its namespace was deleted.
    ///
    /// This looks at the pods, because when a namespace is deleted, Kubernetes removes them before their StatefulSet.
    async fn are_all_stopping(&self, view: &View) -> bool {
        let others = view.topology().members().iter().filter(|member| member.id != view.this());
        let (of_this_set, elsewhere): (Vec<_>, Vec<_>) =
            others.partition(|member| self.pod.ordinal_of(&member.name).is_some());

        // Usually only the members of this set are checked. If it has no others, those outside it are checked instead.
        // Otherwise the only pod of a set would always conclude that all are stopping, and would never wait.
        let others = if of_this_set.is_empty() { elsewhere } else { of_this_set };

        // Each member that responds must report that it is stopping. Its `findings` are its health check results.
        let findings_by_member = self.service.overview().findings(view).await;
        for member in &others {
            let Some(findings) = findings_by_member.get(&member.id) else { continue };
            let is_stopping = findings.problems.iter().any(|problem| problem.check() == Some(Check::Stopping));
            if !is_stopping {
                return false;
            }
        }

        // A node that does not respond may be pending, crashing or out of reach. Only Kubernetes knows whether it will
        // return: `is_staying` says that its pod exists and is not being deleted.
        for ordinal in others.iter().filter_map(|member| self.pod.ordinal_of(&member.name)) {
            if self.pod.is_staying(ordinal).await.unwrap_or(false) {
                return false;
            }
        }
        true
    }
}
