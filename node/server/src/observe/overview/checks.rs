//! The checks that a node makes of itself. Each finding comes from the present state, so it ends with its cause.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::backup::decode;
use rondo_api::reports::{Lags, Question, Reach};
use rondo_coordinator::Now;
use rondo_ring::{ClusterVersion, Epoch, Liveness, NodeId, View};
use rondo_storage::store::{KeyTrouble, StoreStatus};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::lag::Outages;
use super::{Overview, REUSE_FOR, Reporter, others};
use crate::background::anti_entropy::BacklogReport;
use crate::background::backup::name_of;
use crate::background::usage::GroupUsage;
use crate::base::memory;
use crate::control::PeerControl;
use crate::control::messages::OverviewMessage;
use crate::observe::health::{Findings, Survey};
use crate::observe::transactions::stuck_intents;
use crate::problem::{MoveBlocker, Problem};

/// Hints, and copies that meet an obstacle, are stuck after this time without progress.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// The same for a move without a known obstacle. Another member may be copying a large partition.
const MOVE_STUCK_AFTER: Duration = Duration::from_secs(30 * 60);
/// The number of troubled keys, and of unfinished indexes, that a node names at a time.
const NAMED_MAX: usize = 5;
/// The wait for the findings of a member that is suspect, or fails requests.
const DOUBTFUL_LIMIT: Duration = Duration::from_millis(750);

/// A member looks at its backlogs at least this often.
const NOTICED_WITHIN: Duration = Duration::from_millis(250);

/// A check of something outside of the server.
type AddedCheck = Box<dyn Fn() -> Option<Problem> + Send>;

/// What the checks remember.
#[derive(Default)]
pub(super) struct Checks {
    added: Mutex<Vec<AddedCheck>>,
    /// Follows the number of delivered hints.
    hints: Mutex<Standstill<u64>>,
    /// Follows the epoch, the copied bytes, and the number of partitions to remove.
    moves: Mutex<Standstill<(Epoch, u64, usize)>>,
    /// Follows the epoch while this node lacks votes.
    votes: Mutex<Standstill<Epoch>>,
    outages: Mutex<Outages>,
    /// The last findings of the other members, and when they were complete. Locked while new ones are collected.
    collected: tokio::sync::Mutex<Option<(Now, BTreeMap<NodeId, Findings>)>>,
}

/// Since when some work has been at the same mark.
struct Standstill<Mark>(Option<(Mark, Now)>);

impl<Mark> Default for Standstill<Mark> {
    fn default() -> Self {
        Self(None)
    }
}

impl<Mark: PartialEq> Standstill<Mark> {
    /// Returns how long the mark has been the same. `None` stands for no work.
    fn note(&mut self, mark: Option<Mark>, now: Now) -> Duration {
        if self.0.as_ref().map(|(mark, _)| mark) != mark.as_ref() {
            self.0 = mark.map(|mark| (mark, now));
        }
        self.0.as_ref().map_or(Duration::ZERO, |(_, since)| now.saturating_sub(*since))
    }
}

impl Reporter {
    /// Adds a check to those that this node makes of itself. It must not block.
    pub(crate) fn add_check(&self, check: impl Fn() -> Option<Problem> + Send + 'static) {
        self.checks.added.lock().push(Box::new(check));
    }
}

impl Reporter {
    /// Makes the checks. Must be called every second, to notice work that stands still.
    pub(super) fn findings(&self) -> Findings {
        let Some(view) = self.view() else { return Findings::default() };
        let this = name_of(&view, view.this());
        let store = self.parts.store.status();

        let verdict = self.parts.membership.health.verdict();
        let mut problems = Vec::from_iter(verdict.findings.iter().map(|found| super::verdict::problem(&view, *found)));
        problems.extend(store.data_trouble().map(|trouble| Problem::DiskTrouble { member: this.clone(), trouble }));
        let unresolved = self.parts.peers.network.resolver().unresolved();
        problems.extend(unresolved.into_iter().map(|(host, error)| Problem::Unresolved { host, error }));
        problems.extend(memory::is_scarce().then(|| Problem::LowMemory { member: this.clone() }));
        problems.extend(view.topology().member(view.this()).is_none().then_some(Problem::NoLongerMember));
        problems.extend(self.troubled_keys(&this));
        problems.extend(self.unfinished_indexes(&this));
        problems.extend(self.parts.tokens.expiring(self.parts.store.clock().now_us() / 1_000_000));
        problems.extend(self.parts.usage.large_groups().iter().map(|group| large_group(&this, group)));
        problems.extend(kept_documents(&view, &this, &store));
        problems.extend(self.wrong_clock(&this));
        problems.extend(self.machines.problem(&view));
        problems.extend(self.stuck_votes(&view, &this));
        problems.extend(self.stuck_copies(&view, &this, &store));
        problems.extend(self.parts.forecaster.takeover(&view));
        problems.extend(self.stuck_hints(&view, &this, store.hints_delivered_total));
        problems.extend(stuck_intents(&this, &self.parts.transactions));
        problems.extend(self.parts.backups.problems(&this));
        problems.extend(self.checks.added.lock().iter().filter_map(|check| check()));

        Findings {
            problems,
            untrusted: self.parts.store.recovery().untrusted().iter().map(|partition| partition.0).collect(),
            is_silent: false,
            lags: self.lags(),
            reach: Some(self.reach()),
            backlogs: self.parts.anti_entropy.backlog_report().backlogs,
        }
    }

    /// Asks another member for its findings. `None` if it does not answer.
    pub(crate) async fn findings_of(&self, view: &View, node: NodeId) -> Option<Findings> {
        ask_for_findings(&self.parts.peers, view.cluster_version(), node, &name_of(view, node)).await
    }

    pub(super) fn reach(&self) -> Reach {
        let partly_trusted =
            self.parts.store.recovery().partly_trusted().into_iter().map(|(it, n)| (it.0, n)).collect();
        Reach { silent_regions: self.parts.regions.silent(), partly_trusted }
    }

    pub(super) fn lags(&self) -> Lags {
        let Some(view) = self.view() else { return Lags::new() };
        let missed = self.parts.anti_entropy.missed_writes(&view);
        let waited = BTreeMap::from_iter(missed.into_iter().map(|(node, missed)| (node, missed.age.as_secs())));
        self.checks.outages.lock().lags(&view, &waited, &self.parts.regions.silent(), self.parts.clock.now())
    }

    fn troubled_keys(&self, this: &str) -> impl Iterator<Item = Problem> {
        let keys = self.parts.store.recovery().troubled_keys().into_iter().take(NAMED_MAX);
        let mebibytes = self.parts.store.recovery().large_key_bytes() >> 20;
        keys.map(move |(key, trouble)| {
            let (member, bucket, key) = (this.into(), key.bucket().into(), key.key().into());
            match trouble {
                KeyTrouble::Large => Problem::LargeKey { member, bucket, key, mebibytes },
                KeyTrouble::Undecodable => Problem::DamagedKey { member, bucket, key },
            }
        })
    }

    fn unfinished_indexes(&self, this: &str) -> impl Iterator<Item = Problem> {
        let indexes = self.parts.store.indexes().unfinished().into_iter().take(NAMED_MAX);
        indexes.map(move |(index, percent)| Problem::IndexUnfinished {
            member: this.into(),
            bucket: index.bucket.to_string(),
            fields: index.fields.pointers().map(String::from).collect(),
            percent,
        })
    }

    fn wrong_clock(&self, this: &str) -> Option<Problem> {
        let error_us = self.parts.store.clock().error_us();
        (error_us != 0).then(|| Problem::WrongClock { member: this.into(), error_us })
    }

    /// An old disk votes again after a decision of the other voters, or of all members. One that is down can prevent both.
    fn stuck_votes(&self, view: &View, this: &str) -> Option<Problem> {
        let mark = self.parts.membership.now().lacks_votes.then(|| view.topology().epoch());
        let stood = self.checks.votes.lock().note(mark, self.parts.clock.now());
        let down = others(view).filter(|node| view.liveness(*node) == Liveness::Down);
        let down = Vec::from_iter(down.map(|node| name_of(view, node)));
        (stood >= STUCK_AFTER && !down.is_empty()).then(|| Problem::VotesStuck { member: this.into(), down })
    }

    fn stuck_hints(&self, view: &View, this: &str, delivered: u64) -> Option<Problem> {
        let mut kept = self.parts.store.hints().counts().into_iter();
        let due = kept.find(|(node, hints)| hints.count > 0 && view.liveness(*node) == Liveness::Up);
        let stood = self.checks.hints.lock().note(due.map(|_| delivered), self.parts.clock.now());
        let target = name_of(view, due.filter(|_| stood >= STUCK_AFTER)?.0);
        Some(Problem::HintsStuck { member: this.into(), target })
    }

    fn stuck_copies(&self, view: &View, this: &str, store: &StoreStatus) -> Vec<Problem> {
        let stuck = self.stuck_move(view, this);
        match self.parts.forecaster.paused_copies(this, store) {
            // That is the same problem, with its cause.
            Some(paused @ Problem::MoveStuck { .. }) => vec![paused],
            paused => stuck.into_iter().chain(paused).collect(),
        }
    }

    fn stuck_move(&self, view: &View, this: &str) -> Option<Problem> {
        let (topology, progress) = (view.topology(), self.parts.transfers.progress());
        let mut partitions = progress.receiving.iter().chain(&progress.leaving);
        let obstacle = partitions.find_map(|partition| Some((partition.obstacle?, partition.peer)));
        let has_work = topology.next().is_some() || topology.is_resizing() || obstacle.is_some();
        let mark = has_work.then(|| (topology.epoch(), progress.bytes, progress.leaving.len()));
        let stood = self.checks.moves.lock().note(mark, self.parts.clock.now());

        let down = others(view).find(|node| view.liveness(*node) == Liveness::Down);
        let why = match (obstacle, down) {
            _ if stood < STUCK_AFTER => return None,
            (Some((obstacle, peer)), _) => MoveBlocker::Copy { obstacle, peer: peer.map(|peer| name_of(view, peer)) },
            (None, Some(down)) => MoveBlocker::Down { member: name_of(view, down) },
            _ if stood >= MOVE_STUCK_AFTER => MoveBlocker::Unknown { minutes: MOVE_STUCK_AFTER.as_secs() / 60 },
            _ => return None,
        };
        Some(Problem::MoveStuck { member: this.into(), why })
    }
}

fn large_group(this: &str, GroupUsage { bucket, name, usage }: &GroupUsage) -> Problem {
    Problem::LargeGroup {
        member: this.into(),
        bucket: bucket.clone(),
        group: name.clone(),
        keys: usage.keys,
        bytes: usage.bytes,
    }
}

fn kept_documents(view: &View, this: &str, store: &StoreStatus) -> Option<Problem> {
    let (documents, bytes) = (store.expired_documents, store.expired_documents_bytes);
    let down = name_of(view, others(view).find(|node| documents > 0 && view.liveness(*node) == Liveness::Down)?);
    Some(Problem::DocumentsKept { member: this.into(), documents, bytes, down })
}

/// Asks a member for its findings, in the form that all members of this cluster version know.
async fn ask_for_findings(peers: &PeerControl, version: ClusterVersion, node: NodeId, name: &str) -> Option<Findings> {
    if version >= ClusterVersion::PROBLEMS {
        let answer = peers.send::<OverviewMessage>(node, &Question::Problems).await?;
        Some(Findings::from_report(decode(&answer)?))
    } else {
        let answer = peers.send::<OverviewMessage>(node, &Question::Checks).await?;
        Some(Findings::from_worded(name, decode(&answer)?))
    }
}

impl Overview<'_> {
    /// What this node finds wrong with itself.
    pub fn own_findings(&self) -> BTreeMap<NodeId, Findings> {
        [(self.reporter.parts.node, self.reporter.findings())].into()
    }

    /// What the members find wrong with themselves. Waits for a second at most, and not for members that are down.
    pub async fn findings(&self, view: &View) -> BTreeMap<NodeId, Findings> {
        if view.cluster_version() < ClusterVersion::UPGRADES {
            return self.own_findings();
        }
        let mut collected = self.reporter.checks.collected.lock().await;
        if collected.as_ref().is_none_or(|(at, _)| self.driver.clock.now() >= *at + REUSE_FOR) {
            let found = self.findings_of_others(view).await;
            *collected = Some((self.driver.clock.now(), found));
        }
        collected.iter().flat_map(|(_, found)| found.clone()).chain(self.own_findings()).collect()
    }

    /// Whether a replica has been behind at some moment within this time, as far as the members know that answer.
    pub async fn was_replica_behind(&self, view: &View, within: Duration) -> bool {
        let mut reports = self.ask::<BacklogReport>(view, others(view), &Question::Backlogs).await;
        reports.insert(view.this(), self.reporter.parts.anti_entropy.backlog_report());

        reports.values().any(|report| report.since_last.is_some_and(|since| since <= within + NOTICED_WITHIN))
    }

    /// Asks all members now. An answer from a moment ago could miss that a member is about to stop.
    pub(crate) async fn survey(&self, view: &View) -> Survey {
        let (mut reports, mut findings) =
            tokio::join!(biased; self.ask(view, others(view), &Question::Report), self.findings_of_others(view));
        if view.cluster_version() < ClusterVersion::UPGRADES {
            // These releases have no checks.
            findings.values_mut().for_each(|found| found.is_silent = false);
        }
        reports.insert(view.this(), self.reporter.report());
        findings.extend(self.own_findings());
        Survey { reports, findings }
    }

    async fn findings_of_others(&self, view: &View) -> BTreeMap<NodeId, Findings> {
        let expected = Vec::from_iter(others(view).filter(|node| view.liveness(*node) != Liveness::Down));
        let is_sound = |node: &NodeId| view.liveness(*node) == Liveness::Up && !self.driver.replicas.is_silent(*node);
        let asked = expected.iter().copied().filter(is_sound);
        let doubtful = expected.iter().copied().filter(|node| !is_sound(node));
        let in_regions = asked.clone().filter(|node| view.region(*node).is_some());
        let (answers, mut backlogs, mut lags, mut reaches, of_doubtful) = tokio::join!(
            self.ask_each_for_findings(view, asked.clone()).join_all(),
            self.ask::<BacklogReport>(view, asked, &Question::Backlogs),
            self.ask(view, in_regions.clone(), &Question::Lags),
            self.ask(view, in_regions, &Question::Reach),
            self.findings_of_doubtful(view, doubtful),
        );
        let mut found = BTreeMap::from_iter(answers.into_iter().flatten());
        for (node, found) in &mut found {
            found.backlogs = backlogs.remove(node).unwrap_or_default().backlogs;
            found.lags = lags.remove(node).unwrap_or_default();
            found.reach = reaches.remove(node);
        }
        found.extend(of_doubtful);
        for node in expected {
            let problems = vec![Problem::NoReport { member: name_of(view, node) }];
            found.entry(node).or_insert(Findings { problems, is_silent: true, ..Findings::default() });
        }
        found
    }

    fn ask_each_for_findings(
        &self,
        view: &View,
        nodes: impl Iterator<Item = NodeId>,
    ) -> JoinSet<Option<(NodeId, Findings)>> {
        let version = view.cluster_version();
        self.reporter.parts.peers.ask_each(nodes, |peers, node| {
            let name = name_of(view, node);
            async move { Some((node, ask_for_findings(&peers, version, node, &name).await?)) }
        })
    }

    /// A member that fails requests may still say why, for example that its disk hangs.
    async fn findings_of_doubtful(
        &self,
        view: &View,
        nodes: impl Iterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, Findings> {
        let mut asked = self.ask_each_for_findings(view, nodes);
        let deadline = Instant::now() + DOUBTFUL_LIMIT;
        let mut found = BTreeMap::new();
        while let Ok(Some(answer)) = timeout_at(deadline, asked.join_next()).await {
            found.extend(answer.ok().flatten());
        }
        // Cancelling a late question would close its connection.
        asked.detach_all();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_and_the_end_of_the_work_end_a_standstill() {
        let mut work = Standstill::default();
        let marks = [(None, 0), (None, 50), (Some(1), 60), (Some(1), 95), (Some(2), 96), (None, 150), (Some(2), 200)];
        let stood = marks.map(|(mark, at)| work.note(mark, Duration::from_secs(at)).as_secs());
        assert_eq!(stood, [0, 0, 0, 35, 0, 0, 0]);
    }
}
