//! Collects the [`OwnFindings`] of all members, which are the results of the checks that each member makes of itself
//! (`overview/checks.rs`). The status of the cluster is built from them, and so is the decision whether a member may
//! stop.
//!
//! A member's findings are mainly its `problems`, and its *backlogs*: the replicas that it knows to lack writes. Its
//! *report* is something else: figures on its activity, whether it is drained, and which peers it sees as up.
//!
//! ```text
//! method               collects                 reuses recent responses   used for
//! findings             findings                 yes                       the status of the cluster
//! survey               findings and reports     no                        whether a member may stop
//! was_replica_behind   only backlogs            no                        whether a bucket's usage is complete
//! ```
//!
//! `Reporter` describes this node, and `Overview` asks the other members. `Overview::ask` sends a `ReportRequest` to
//! those of the given members that are not down, and returns the responses that arrive within a second.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_api::backup::decode;
use rondo_api::reports::ReportRequest;
use rondo_ring::{ClusterVersion, Liveness, NodeId, View};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::{Overview, REUSE_FOR, Reporter, others};
use crate::background::anti_entropy::BacklogReport;
use crate::background::backup::name_of;
use crate::control::PeerControl;
use crate::control::messages::OverviewMessage;
use crate::observe::health::{MemberReports, OwnFindings};
use crate::problem::Problem;

/// How long to wait for the findings of a *doubtful* member: one that is suspect, or fails this node's requests.
const DOUBTFUL_WAIT_MAX: Duration = Duration::from_millis(750);

/// A member checks at least this often whether a replica lacks writes. The times it gives can be off by that much.
const BACKLOG_NOTICED_WITHIN: Duration = Duration::from_millis(250);

/// Asks a member for its findings, with the request that all members of this cluster version know.
async fn ask_for_findings(
    peers: &PeerControl,
    version: ClusterVersion,
    node: NodeId,
    name: &str,
) -> Option<OwnFindings> {
    // From the cluster version `PROBLEMS` on, members send their problems as values. Below it, they send sentences.
    if version >= ClusterVersion::PROBLEMS {
        let response = peers.send::<OverviewMessage>(node, &ReportRequest::Problems).await?;
        Some(OwnFindings::from_report(decode(&response)?))
    } else {
        let response = peers.send::<OverviewMessage>(node, &ReportRequest::Checks).await?;
        Some(OwnFindings::from_worded(name, decode(&response)?))
    }
}

impl Reporter {
    /// Asks another member for its findings. `None` if it does not respond.
    pub(crate) async fn findings_of(&self, view: &View, node: NodeId) -> Option<OwnFindings> {
        ask_for_findings(&self.parts.peers, view.cluster_version(), node, &name_of(view, node)).await
    }
}

impl Overview<'_> {
    /// What this node finds wrong with itself.
    pub fn own_findings(&self) -> BTreeMap<NodeId, OwnFindings> {
        [(self.reporter.parts.node, self.reporter.findings())].into()
    }

    /// What the members find wrong with themselves. Waits for a second at most, and not for members that are down.
    pub async fn findings(&self, view: &View) -> BTreeMap<NodeId, OwnFindings> {
        // Below cluster version 7 (`UPGRADES`, release 0.2.0), members cannot be asked for their findings.
        if view.cluster_version() < ClusterVersion::UPGRADES {
            return self.own_findings();
        }

        // The findings of the other members are reused for a moment. This node's own are always fresh.
        // The lock is held while they are fetched, so concurrent callers share one round of requests.
        let mut collected = self.reporter.checks.collected.lock().await;
        let mut findings = match &*collected {
            Some((collected_at, recent)) if self.driver.clock.now() < *collected_at + REUSE_FOR => recent.clone(),
            _ => {
                let fresh = self.findings_of_others(view).await;
                *collected = Some((self.driver.clock.now(), fresh.clone()));
                fresh
            }
        };

        findings.extend(self.own_findings());
        findings
    }

    /// Whether a replica has lacked writes at some moment in the last `within`, according to the members that respond.
    pub async fn was_replica_behind(&self, view: &View, within: Duration) -> bool {
        let mut reports = self.ask::<BacklogReport>(view, others(view), &ReportRequest::Backlogs).await;
        reports.insert(view.this(), self.reporter.parts.anti_entropy.backlog_report());

        // `since_last` is how long ago the member last knew of a replica that lacked writes.
        let mut times_since_behind = reports.values().filter_map(|report| report.since_last);
        times_since_behind.any(|since| since <= within + BACKLOG_NOTICED_WITHIN)
    }

    /// Asks all members for their reports and findings. Nothing is reused, because a response from a moment ago could
    /// miss that a member is about to stop.
    pub(crate) async fn survey(&self, view: &View) -> MemberReports {
        let (mut reports, mut findings) =
            tokio::join!(biased; self.ask(view, others(view), &ReportRequest::Report), self.findings_of_others(view));

        // Releases below this cluster version have no checks, so their silence does not mean that they are in trouble.
        if view.cluster_version() < ClusterVersion::UPGRADES {
            for found in findings.values_mut() {
                found.is_silent = false;
            }
        }

        reports.insert(view.this(), self.reporter.report());
        findings.extend(self.own_findings());
        MemberReports { reports, findings }
    }

    /// Returns findings for every other member that is not down. One that does not respond is marked as silent.
    async fn findings_of_others(&self, view: &View) -> BTreeMap<NodeId, OwnFindings> {
        let expected = Vec::from_iter(others(view).filter(|node| view.liveness(*node) != Liveness::Down));

        // A member is *sound* if gossip says that it is up, and it is not failing this node's other requests
        // (`replicas.is_silent`). The others are doubtful. The `is_silent` of the findings means something else: that
        // the member has not responded to the requests below.
        let is_sound = |node: &NodeId| view.liveness(*node) == Liveness::Up && !self.driver.replicas.is_silent(*node);
        let sound = expected.iter().copied().filter(is_sound);
        let doubtful = expected.iter().copied().filter(|node| !is_sound(node));
        let sound_in_regions = sound.clone().filter(|node| view.region(*node).is_some());

        // Members in regions get two more questions. `Lags` asks how many seconds each other region is behind the
        // member. `Reach` asks which regions it cannot reach, and how far its refill has got.
        let (findings_of_sound, mut backlogs, mut lags, mut reaches, findings_of_doubtful) = tokio::join!(
            self.ask_each_for_findings(view, sound.clone()).join_all(),
            self.ask::<BacklogReport>(view, sound, &ReportRequest::Backlogs),
            self.ask(view, sound_in_regions.clone(), &ReportRequest::Lags),
            self.ask(view, sound_in_regions, &ReportRequest::Reach),
            self.findings_of_doubtful(view, doubtful),
        );

        // A sound member's findings are put together from its four responses.
        let mut findings = BTreeMap::from_iter(findings_of_sound.into_iter().flatten());
        for (node, found) in &mut findings {
            found.backlogs = backlogs.remove(node).unwrap_or_default().backlogs;
            found.lags = lags.remove(node).unwrap_or_default();
            found.reach = reaches.remove(node);
        }
        findings.extend(findings_of_doubtful);

        for node in expected {
            findings.entry(node).or_insert_with(|| {
                let problems = vec![Problem::NoReport { member: name_of(view, node) }];
                OwnFindings { problems, is_silent: true, ..OwnFindings::default() }
            });
        }
        findings
    }

    fn ask_each_for_findings(
        &self,
        view: &View,
        nodes: impl Iterator<Item = NodeId>,
    ) -> JoinSet<Option<(NodeId, OwnFindings)>> {
        let version = view.cluster_version();

        self.reporter.parts.peers.ask_each(nodes, |peers, node| {
            let name = name_of(view, node);
            async move {
                let findings = ask_for_findings(&peers, version, node, &name).await?;
                Some((node, findings))
            }
        })
    }

    /// Asks the doubtful members too, with a shorter wait. A member that fails requests may still say why, for example
    /// that its disk hangs.
    async fn findings_of_doubtful(
        &self,
        view: &View,
        nodes: impl Iterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, OwnFindings> {
        let mut requests = self.ask_each_for_findings(view, nodes);
        let deadline = Instant::now() + DOUBTFUL_WAIT_MAX;

        let mut findings = BTreeMap::new();
        while let Ok(Some(outcome)) = timeout_at(deadline, requests.join_next()).await {
            if let Ok(Some((node, found))) = outcome {
                findings.insert(node, found);
            }
        }

        // Cancelling a late request would close its connection.
        requests.detach_all();
        findings
    }
}
