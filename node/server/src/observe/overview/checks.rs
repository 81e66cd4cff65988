//! The checks that a node makes of itself. Each finding comes from the present state, so it ends with its cause.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::transfer::Obstacle;
use rondo_api::backup::{decode, encode};
use rondo_api::reports::{Findings, Lags, Question, Reach};
use rondo_api::{Advice, Check};
use rondo_coordinator::Now;
use rondo_ring::{ClusterVersion, Epoch, Liveness, NodeId, View};
use rondo_storage::Key;
use rondo_storage::store::{KeyTrouble, LARGE_ROW_BYTES, StoreStatus};
use rondo_text::counted;
use tokio::time::{Instant, timeout_at};

use super::lag::Outages;
use super::{Overview, REUSE_FOR, Reporter, others};
use crate::background::backup::name_of;
use crate::background::usage::GroupUsage;
use crate::base::memory;
use crate::observe::health::Survey;
use crate::observe::transactions::stuck_intents;

/// Hints, and copies that meet an obstacle, are stuck after this time without progress.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// The same for a move without a known obstacle. Another member may be copying a large partition.
const MOVE_STUCK_AFTER: Duration = Duration::from_secs(30 * 60);
/// The number of troubled keys, and of unfinished indexes, that a node names at a time.
const NAMED_MAX: usize = 5;
/// The wait for the findings of a member that is suspect, or fails requests.
const DOUBTFUL_LIMIT: Duration = Duration::from_millis(750);

/// A check of something outside of the server.
type AddedCheck = Box<dyn Fn() -> Option<Advice> + Send>;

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
    pub(crate) fn add_check(&self, check: impl Fn() -> Option<Advice> + Send + 'static) {
        self.checks.added.lock().push(Box::new(check));
    }
}

impl Reporter {
    /// Makes the checks. Must be called every second, to notice work that stands still.
    pub(super) fn findings(&self) -> Findings {
        let Some(view) = self.view() else { return Findings::default() };
        let (this, store) = (name_of(&view, view.this()), self.parts.store.status());
        let mut advice = Vec::from_iter(store.trouble().map(|trouble| {
            Check::Disk.advice(
                format!("the disk of {this} has a problem: {trouble}"),
                "See the node's log for details: rondo log",
            )
        }));
        advice.extend(self.vitals.lock().advice(&this));
        for (name, why) in self.parts.peers.network.resolver().unresolved() {
            advice.push(Check::Names.advice(format!("{name} does not resolve: {why}"), "Check the DNS server"));
        }
        advice.extend(memory::is_scarce().then(|| {
            let problem = format!("{this} is low on memory and refuses requests");
            Check::Memory.advice(problem, "Raise its memory limit, or reduce its cache and queue sizes")
        }));
        advice.extend(view.topology().member(view.this()).is_none().then(|| {
            let remedy = "It will exit once the replicas have its data. Keep it running until then";
            Check::Member.advice("the node that you asked is no longer a member", remedy)
        }));
        advice.extend(self.troubled_keys(&this));
        advice.extend(self.unfinished_indexes(&this));
        advice.extend(self.parts.tokens.expiry_advice(self.parts.store.clock().now_us() / 1_000_000));
        advice.extend(self.parts.usage.large_groups().iter().map(|group| large_group(&this, group)));
        advice.extend(kept_documents(&view, &this, &store));
        advice.extend(self.wrong_clock(&this));
        advice.extend(self.machines.advice(&view));
        advice.extend(self.stuck_votes(&view, &this));
        advice.extend(self.stuck_move(&view, &this));
        advice.extend(self.stuck_hints(&view, &this, store.hints_delivered_total));
        advice.extend(stuck_intents(&this, &self.parts.transactions));
        advice.extend(self.parts.backups.advice(&this));
        advice.extend(self.checks.added.lock().iter().filter_map(|check| check()));
        Findings {
            advice,
            untrusted: self.parts.store.recovery().untrusted().iter().map(|partition| partition.0).collect(),
            is_silent: false,
            lags: self.lags(),
            reach: Some(self.reach()),
        }
    }

    /// Asks another member for its findings. `None` if it does not answer.
    pub(crate) async fn findings_of(&self, node: NodeId) -> Option<Findings> {
        decode(&self.parts.peers.overview(node, &encode(&Question::Checks)).await?)
    }

    pub(super) fn reach(&self) -> Reach {
        let partly_trusted =
            self.parts.store.recovery().partly_trusted().into_iter().map(|(it, n)| (it.0, n)).collect();
        Reach { silent_regions: self.parts.regions.silent(), partly_trusted }
    }

    pub(super) fn lags(&self) -> Lags {
        let Some(view) = self.view() else { return Lags::new() };
        let now_us = self.parts.store.clock().now_us();
        let kept = self.parts.store.hints().counts().into_iter().filter(|(_, hints)| hints.count > 0);
        let seconds = |since_us| now_us.saturating_sub(since_us) / 1_000_000;
        let mut waited = BTreeMap::from_iter(kept.map(|(node, hints)| (node, seconds(hints.oldest_us))));
        for (node, omission) in self.parts.store.hints().omissions() {
            // These writes are not on their way, so they count from the first second on.
            let known = waited.entry(node).or_default();
            *known = seconds(omission.first_us).max(*known).max(1);
        }
        self.checks.outages.lock().lags(&view, &waited, &self.parts.regions.silent(), self.parts.clock.now())
    }

    fn troubled_keys(&self, this: &str) -> impl Iterator<Item = Advice> {
        let keys = self.parts.store.recovery().troubled_keys().into_iter().take(NAMED_MAX);
        keys.map(move |(key, trouble)| troubled_key(this, &key, trouble))
    }

    fn unfinished_indexes(&self, this: &str) -> impl Iterator<Item = Advice> {
        self.parts.store.indexes().unfinished().into_iter().take(NAMED_MAX).map(move |(index, percent)| {
            unfinished_index(this, &index.bucket, &Vec::from_iter(index.fields.pointers()).join(", "), percent)
        })
    }

    fn wrong_clock(&self, this: &str) -> Option<Advice> {
        let error_us = Some(self.parts.store.clock().error_us()).filter(|error_us| *error_us != 0)?;
        let (seconds, side) = ((error_us as f64 / 1e6).abs(), if error_us > 0 { "ahead of" } else { "behind" });
        let problem = format!("the clock of {this} is {seconds:.0} s {side} the other members");
        Some(
            Check::Clock
                .advice(problem, "Synchronise the clocks (NTP). Until then, TTLs follow the clocks of the majority"),
        )
    }

    /// An old disk votes again after a decision of the other voters, or of all members. One that is down can prevent both.
    fn stuck_votes(&self, view: &View, this: &str) -> Option<Advice> {
        let mark = self.parts.membership.now().lacks_votes.then(|| view.topology().epoch());
        let stood = self.checks.votes.lock().note(mark, self.parts.clock.now());
        let down = others(view).filter(|node| view.liveness(*node) == Liveness::Down);
        let down = Vec::from_iter(down.map(|node| name_of(view, node))).join(",");
        (stood >= STUCK_AFTER && !down.is_empty()).then(|| {
            let problem = format!("no member can be replaced: {this} has an old disk, and too few voters are left");
            let remedy = format!("Start {down}. If their disks are permanently lost: rondo recover --lost {down}");
            Check::Member.advice(problem, remedy)
        })
    }

    fn stuck_hints(&self, view: &View, this: &str, delivered: u64) -> Option<Advice> {
        let mut kept = self.parts.store.hints().counts().into_iter();
        let due = kept.find(|(node, hints)| hints.count > 0 && view.liveness(*node) == Liveness::Up);
        let stood = self.checks.hints.lock().note(due.map(|_| delivered), self.parts.clock.now());
        let target = name_of(view, due.filter(|_| stood >= STUCK_AFTER)?.0);
        let problem = format!("hints on {this} are stuck: {target} is up, but does not accept them");
        Some(
            Check::Hints
                .advice(problem, format!("Check the disk and the log of {target}. rondo hints shows the backlog")),
        )
    }

    fn stuck_move(&self, view: &View, this: &str) -> Option<Advice> {
        let (topology, progress) = (view.topology(), self.parts.transfers.progress());
        let mut partitions = progress.receiving.iter().chain(&progress.leaving);
        let obstacle = partitions.find_map(|partition| Some((partition.obstacle?, partition.peer)));
        let has_work = topology.next().is_some() || topology.is_resizing() || obstacle.is_some();
        let mark = has_work.then(|| (topology.epoch(), progress.bytes, progress.leaving.len()));
        let stood = self.checks.moves.lock().note(mark, self.parts.clock.now());
        let down = others(view).find(|node| view.liveness(*node) == Liveness::Down);
        let why = match (obstacle, down) {
            _ if stood < STUCK_AFTER => return None,
            (Some((obstacle, peer)), _) => in_words(obstacle, this, peer.map(|peer| name_of(view, peer))),
            (None, Some(down)) => format!("no partitions are moving, and {} is down", name_of(view, down)),
            _ if stood >= MOVE_STUCK_AFTER => "no partition has moved for 30 minutes".into(),
            _ => return None,
        };
        let remedy = "Run rondo transfers to see which member it is waiting for. Fix or remove that member";
        Some(Check::Move.advice(format!("a move is stuck: {why}"), remedy))
    }
}

/// [`Advice::subject`] reads the bucket from this sentence, and from those of [`unfinished_index`] and [`large_group`].
fn troubled_key(this: &str, key: &Key, trouble: KeyTrouble) -> Advice {
    let key = format!("key {:?} in bucket {}", key.key(), key.bucket());
    match trouble {
        KeyTrouble::Large => Check::Keys.advice(
            format!("the versions of {key} take more than {} MiB on {this}", LARGE_ROW_BYTES >> 20),
            "On that node, read the key and write back a single value with its context, or delete the key",
        ),
        KeyTrouble::Undecodable => Check::Keys.advice(
            format!("{key} was damaged on {this}, and no other replica has sent a copy"),
            "If this persists, restore the key from a backup, write it again, or delete it",
        ),
    }
}

fn unfinished_index(this: &str, bucket: &str, fields: &str, percent: u8) -> Advice {
    let problem = format!("{this} has built {percent} % of the index of {fields} in bucket {bucket}");
    Check::Index.advice(problem, "No action is needed. Queries use the replicas that have finished")
}

fn large_group(this: &str, GroupUsage { bucket, name, usage }: &GroupUsage) -> Advice {
    let size = format!("about {} and {:.0} MB", counted(usage.keys, "key", "keys"), usage.bytes as f64 / 1e6);
    let problem = format!("group {name:?} in bucket {bucket} has {size} on {this}, far more than its share");
    Check::Group.advice(problem, "A group is never split. Use smaller groups for new keys, such as one per month")
}

fn kept_documents(view: &View, this: &str, store: &StoreStatus) -> Option<Advice> {
    let (count, bytes) = (store.expired_documents, store.expired_documents_bytes);
    let down = name_of(view, others(view).find(|node| count > 0 && view.liveness(*node) == Liveness::Down)?);
    let problem = format!(
        "{this} keeps {count} ({:.1} MB) while {down} is down",
        bytes as f64 / 1e6,
        count = counted(count, "expired document", "expired documents")
    );
    Some(Check::Reaping.advice(problem, "They are cleaned up once that member responds or is removed"))
}

fn in_words(obstacle: Obstacle, this: &str, peer: Option<String>) -> String {
    let peer = peer.as_deref().unwrap_or("another replica");
    match obstacle {
        Obstacle::NoAnswer => format!("{peer} is not responding to {this}"),
        Obstacle::NotInstalled => format!("{peer} has not applied the change yet"),
        Obstacle::Recovering => format!("{peer} is waiting for its own refill, or has damaged rows"),
        Obstacle::Disk => format!("{this} cannot read or write its disk"),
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
        let (mut found, mut lags, mut reaches, of_doubtful) = tokio::join!(
            self.ask::<Findings>(view, asked, &Question::Checks),
            self.ask(view, in_regions.clone(), &Question::Lags),
            self.ask(view, in_regions, &Question::Reach),
            self.findings_of_doubtful(view, doubtful),
        );
        for (node, found) in &mut found {
            (found.lags, found.reach) = (lags.remove(node).unwrap_or_default(), reaches.remove(node));
        }
        found.extend(of_doubtful);
        for node in expected {
            let problem = format!("{} is not responding", name_of(view, node));
            let advice = vec![Check::Member.advice(problem, "Its own checks are missing from this report. Try again")];
            found.entry(node).or_insert(Findings { advice, is_silent: true, ..Findings::default() });
        }
        found
    }

    /// A member that fails requests may still say why, for example that its disk hangs.
    async fn findings_of_doubtful(
        &self,
        view: &View,
        nodes: impl Iterator<Item = NodeId>,
    ) -> BTreeMap<NodeId, Findings> {
        let mut asked = self.ask_each(view, nodes, &Question::Checks);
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
    use rondo_api::Subject;

    #[test]
    fn a_finding_about_data_tells_its_bucket_whatever_its_keys_and_fields_are_called() {
        let (bucket, misleading) = ("payroll", "/a in bucket shop b");
        for trouble in [KeyTrouble::Large, KeyTrouble::Undecodable] {
            let advice = troubled_key("n1", &Key::new(bucket, misleading).unwrap(), trouble);
            assert_eq!(advice.subject(), Some(Subject::Key { bucket }));
        }
        assert_eq!(unfinished_index("n1", bucket, misleading, 7).subject(), Some(Subject::Index { bucket }));
        let group = GroupUsage { bucket: bucket.into(), name: misleading.into(), usage: Default::default() };
        assert_eq!(large_group("n1", &group).subject(), Some(Subject::Group { bucket }));
        assert_eq!(Check::Disk.advice("a write failed", "Look").subject(), None);
    }

    #[test]
    fn progress_and_the_end_of_the_work_end_a_standstill() {
        let mut work = Standstill::default();
        let marks = [(None, 0), (None, 50), (Some(1), 60), (Some(1), 95), (Some(2), 96), (None, 150), (Some(2), 200)];
        let stood = marks.map(|(mark, at)| work.note(mark, Duration::from_secs(at)).as_secs());
        assert_eq!(stood, [0, 0, 0, 35, 0, 0, 0]);
    }
}
