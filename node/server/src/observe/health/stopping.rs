//! Decides whether a member may stop now (docs/internals/health.md#stopping-safely).
//!
//! `service/stopping.rs` asks here for `rondo drain --wait`, and when a pod is told to stop. It first collects
//! [`MemberReports`] (`survey` in the code), from which a [`StopScenario`] works out what the cluster would be like
//! without the member. The member has to wait in two cases:
//!
//! 1. Some partition would lack a quorum: a majority, or the R or W of one of its buckets. Requests that even a healthy
//!    cluster cannot serve without the member, such as those with W=all, are no reason to wait.
//! 2. Some partition has no other replica that could receive the member's handover, so writes that only the member has
//!    would be lost with its disk.
//!
//! The same scenario also answers two related questions: whether the member may begin to be drained, and how many
//! partitions would keep a quorum if it stopped now.
//!
//! For example, a partition has the replicas A, B and C, and R and W are 2. If A wants to stop while B is down, only C
//! would be left, so A waits. Whether B counts depends on its `Trouble`:
//!
//! | B's trouble | votes in reads | votes in writes | can receive a handover |
//! |---|---|---|---|
//! | none | yes | yes | yes |
//! | `Behind` | no | yes | yes |
//! | `Refilling` | where it has the data | yes | no |
//! | `CannotWrite` | where it has the data | no | yes |
//! | any other | no | no | no |

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::Partitions;
use rondo_api::reports::{NodeReport, Seen};
use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::register::can_have_leader;
use rondo_coordinator::sites::sites;
use rondo_coordinator::{ConsistencyLevel, LevelUse};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, TopologyMember, View};
use rondo_text::counted;

use super::quorum_check::{ANY_SITE, QuorumGroup, uses_local_quorum};
use super::{Observer, OwnFindings, behind, is_serving};
use crate::catalogue::quorums::Quorums;

/// The most members that are named in a reason to wait.
const NAMED_MAX: usize = 5;

/// What the members have just said about themselves. A member that did not respond has no report.
pub(crate) struct MemberReports {
    /// Whether each member is drained, and which of its peers it sees as up.
    pub(crate) reports: BTreeMap<NodeId, NodeReport>,
    /// The results of each member's checks of itself, with the *untrusted* partitions in which it waits for a refill.
    pub(crate) findings: BTreeMap<NodeId, OwnFindings>,
}

/// Why requests cannot rely on a member. `describe` says what each case means, and the table at the top of the file
/// what such a member can still do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Lost,
    Down,
    Silent,
    Drained,
    Unreached,
    CannotWrite,
    Refilling,
    Behind,
}

impl Trouble {
    fn describe(self, name: &str) -> String {
        match self {
            Self::Lost => format!("the replicas of the former {name} are still being rebuilt"),
            Self::Down => format!("{name} is down"),
            Self::Silent => format!("{name} is not responding"),
            Self::Drained => format!("{name} is drained and may stop at any time"),
            Self::Unreached => format!("some members cannot reach {name}"),
            Self::CannotWrite => format!("{name} cannot write to its disk"),
            Self::Refilling => format!("{name} is still copying data"),
            Self::Behind => format!("{name} has not caught up yet"),
        }
    }
}

impl MemberReports {
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.is_drained)
    }

    /// Why requests could not rely on `member` once the member `stopping` has stopped. `None` if they could.
    fn trouble(&self, view: &View, member: &TopologyMember, stopping: NodeId) -> Option<Trouble> {
        let node = member.id;
        if member.role == Role::Lost {
            return Some(Trouble::Lost);
        }
        if view.liveness(node) == Liveness::Down {
            return Some(Trouble::Down);
        }

        let findings = match self.findings.get(&node) {
            Some(findings) if !findings.is_silent && self.reports.contains_key(&node) => findings,
            _ => return Some(Trouble::Silent),
        };

        if self.is_drained(node) {
            Some(Trouble::Drained)
        } else if self.is_unreached(node, stopping) {
            Some(Trouble::Unreached)
        } else if findings.stores_nothing() {
            Some(Trouble::CannotWrite)
        } else if !findings.untrusted.is_empty() {
            Some(Trouble::Refilling)
        } else {
            None
        }
    }

    /// Whether a member other than `stopping` does not see `node` as up. That happens just after a restart:
    /// coordinators that have not noticed the node's return cannot use it for a quorum.
    fn is_unreached(&self, node: NodeId, stopping: NodeId) -> bool {
        let remaining_reports = self.reports.iter().filter(|(reporter, _)| **reporter != stopping);
        let mut peers = remaining_reports.flat_map(|(_, report)| &report.peers);
        peers.any(|peer| peer.node == node.0 && peer.seen != Seen::Up)
    }
}

/// A kind of request: a read or a write with some R or W, from a client in some site.
///
/// `usage` says whether it is a read or a write, and `level` is the R or W.
#[derive(Clone, Copy)]
struct RequestKind<'a> {
    usage: LevelUse,
    level: ConsistencyLevel,
    site: &'a str,
}

/// The cluster as it would be if one member stopped.
///
/// The methods take a bucket's [`Quorums`] as `bucket`, because its replicas, R and W are all that matters here.
struct StopScenario<'a> {
    view: &'a View,
    survey: &'a MemberReports,
    /// The member that wants to stop.
    stopping: NodeId,
    /// The other members on which requests cannot fully rely.
    troubles: BTreeMap<NodeId, Trouble>,
    /// The regions in which some member is up. The stopping member counts too.
    regions_up: BTreeSet<Option<&'a str>>,
}

impl<'a> StopScenario<'a> {
    fn new(view: &'a View, survey: &'a MemberReports, stopping: NodeId) -> Self {
        let members = view.topology().members();

        let mut troubles = BTreeMap::new();
        for member in members.iter().filter(|member| member.id != stopping) {
            if let Some(trouble) = survey.trouble(view, member, stopping) {
                troubles.insert(member.id, trouble);
            }
        }

        let serving = members.iter().filter(|member| is_serving(view, member.id));
        let regions_up = serving.map(TopologyMember::region).collect();

        Self { view, survey, stopping, troubles, regions_up }
    }

    /// Also marks the replicas that are behind, so that they do not count for reads.
    ///
    /// A replica is *behind* if it responds to requests, but lacks writes.
    fn with_backlogs(mut self) -> Self {
        let behind = behind::backlogs(self.view, &self.survey.findings).into_keys();

        for replica in behind.filter(|replica| *replica != self.stopping) {
            self.troubles.entry(replica).or_insert(Trouble::Behind);
        }

        self
    }

    fn reason_to_wait(&self, buckets: &[Quorums]) -> Option<String> {
        let without_quorum = BTreeSet::from_iter(buckets.iter().flat_map(|bucket| self.without_quorum(*bucket)));
        if !without_quorum.is_empty() {
            let partitions = counted(without_quorum.len(), "partition", "partitions");
            return Some(format!("{partitions} would have no quorum, because {}", self.causes()));
        }

        let without_receiver = BTreeSet::from_iter(buckets.iter().flat_map(|bucket| self.without_receiver(*bucket)));
        if !without_receiver.is_empty() {
            let partitions = counted(without_receiver.len(), "partition", "partitions");
            return Some(format!("it may have the only copies of writes in {partitions}, because {}", self.causes()));
        }

        None
    }

    /// Describes the troubles of the other members.
    fn causes(&self) -> String {
        let members = self.view.topology().members().iter();
        let causes = members.filter_map(|member| Some(self.troubles.get(&member.id)?.describe(&member.name)));
        let causes = Vec::from_iter(causes.take(NAMED_MAX));

        // If no member has a trouble, the only cause left is a partition move, which needs quorums of two sets of
        // replicas.
        if causes.is_empty() { "data is moving".into() } else { causes.join(", and ") }
    }

    /// The partitions of a bucket in which no other replica can receive the stopping member's handover.
    fn without_receiver(&self, bucket: Quorums) -> Vec<PartitionId> {
        let lacks_receiver = |partition: &PartitionId| {
            // The `read_set` has the replicas that reads ask.
            let replicas = bucket.placement(self.view, *partition).read_set();
            let needs_handover = replicas.len() > 1 && replicas.contains(&self.stopping);
            needs_handover && !replicas.iter().any(|replica| self.may_receive_handover(*replica))
        };

        self.view.partitions().all().filter(lacks_receiver).collect()
    }

    fn may_receive_handover(&self, replica: NodeId) -> bool {
        // A replica that cannot write still counts, because it may already have every write. Only the handover can find
        // that out.
        let is_there = matches!(self.troubles.get(&replica), None | Some(Trouble::Behind | Trouble::CannotWrite));
        replica != self.stopping && is_there
    }

    /// The partitions of a bucket that would lack a quorum for which the stopping member has to wait.
    fn without_quorum(&self, bucket: Quorums) -> Vec<PartitionId> {
        let mut requests = self.default_requests(bucket);

        // Any request can ask for a majority, whatever the bucket's own R and W are, so a majority must remain too. The
        // exception is a bucket whose R or W is `local-quorum`: only its own R and W are protected.
        if !uses_local_quorum(bucket) {
            for usage in [LevelUse::Read, LevelUse::Write] {
                requests.push(RequestKind { usage, level: ConsistencyLevel::Quorum, site: ANY_SITE });
            }
        }

        // If the stopping member can store nothing, only reads matter. Writes lose nothing when it stops, and a restart
        // may cure it.
        if self.survey.findings.get(&self.stopping).is_some_and(OwnFindings::stores_nothing) {
            requests.retain(|request| request.usage == LevelUse::Read);
        }

        let must_wait =
            |partition: &PartitionId| requests.iter().any(|request| self.must_wait_for(bucket, *partition, *request));
        self.view.partitions().all().filter(must_wait).collect()
    }

    /// Counts the partitions of a bucket that would have all their replicas (`all_owners`), only a quorum, or less than
    /// a quorum.
    fn count_partitions(&self, bucket: Quorums) -> Partitions {
        let requests = self.default_requests(bucket);
        let is_healthy = |replica: &&NodeId| **replica != self.stopping && !self.troubles.contains_key(replica);
        let mut counts = Partitions { total: self.view.partitions().get().into(), ..Partitions::default() };

        for partition in self.view.partitions().all() {
            let placement = bucket.placement(self.view, partition);
            // While a bucket's N changes, the partition's phase in the move decides whether reads use the old or the
            // new N.
            let (read_n, _) = placement.n.in_phase(placement.phase);
            let healthy_replicas = placement.read_set().iter().filter(is_healthy).count();

            if !requests.iter().all(|request| self.succeeds(bucket, partition, *request)) {
                counts.below_quorum += 1;
            } else if healthy_replicas < usize::from(read_n.get()) {
                counts.quorum += 1;
            } else {
                counts.all_owners += 1;
            }
        }

        counts
    }

    /// Reads and writes with the bucket's own R and W. With `local-quorum` the client's site matters, so there is a
    /// read and a write from every site that would have a member left.
    fn default_requests(&self, bucket: Quorums) -> Vec<RequestKind<'a>> {
        let remains = |node| node != self.stopping && is_serving(self.view, node) && !self.survey.is_drained(node);
        let client_sites =
            if uses_local_quorum(bucket) { sites(self.view.topology(), remains) } else { [ANY_SITE].into() };

        let mut requests = Vec::new();
        for site in client_sites {
            requests.push(RequestKind { usage: LevelUse::Read, level: bucket.r, site });
            requests.push(RequestKind { usage: LevelUse::Write, level: bucket.w, site });
        }
        requests
    }

    /// Whether the member must wait for the sake of this kind of request: the request would fail without the member
    /// now, but would succeed once the other replicas have recovered.
    fn must_wait_for(&self, bucket: Quorums, partition: PartitionId, request: RequestKind<'_>) -> bool {
        let quorum = self.quorum(bucket, partition, request);
        // The request does not use the member: it is no replica, or is outside the site of a local quorum.
        if !quorum.counts(self.stopping) {
            return false;
        }

        // Even all other replicas together are too few, as with N=1 or W=all. There will never be a better moment.
        // `is_met_by` tests whether the replicas that the closure selects would make the quorum.
        if !quorum.is_met_by(|replica| replica != self.stopping) {
            return false;
        }

        // The request fails anyway because a whole region is down. That must not stop maintenance in the other regions.
        if !quorum.is_met_by(|replica| self.regions_up.contains(&self.view.region(replica))) {
            return false;
        }

        !self.succeeds(bucket, partition, request)
    }

    /// Whether such a request succeeds without the stopping member. Fallbacks do not count.
    fn succeeds(&self, bucket: Quorums, partition: PartitionId, request: RequestKind<'_>) -> bool {
        let quorum = self.quorum(bucket, partition, request);
        let can_read = |replica| self.can_read(replica, bucket, partition);
        let can_write = |replica| self.can_write(replica);

        match request.usage {
            LevelUse::Read => quorum.is_met_by(can_read),
            LevelUse::Write if bucket.is_linearizable => {
                // A register needs a leader. It is elected by a majority of replicas, each of which must both read and
                // write.
                can_have_leader(self.view, partition, bucket.n, |replica| can_read(replica) && can_write(replica))
            }
            LevelUse::Write => quorum.is_met_by(can_write),
        }
    }

    /// Which replicas such a request needs in a partition, for example any two of A, B and C.
    fn quorum(&self, bucket: Quorums, partition: PartitionId, request: RequestKind<'_>) -> Quorum {
        let placement = bucket.placement(self.view, partition);
        Quorum::of(self.view.topology(), &placement, (request.usage, request.level), request.site)
    }

    fn can_read(&self, replica: NodeId, bucket: Quorums, partition: PartitionId) -> bool {
        match self.troubles.get(&replica) {
            None => replica != self.stopping,
            // Such a replica still serves reads of the partitions in which it has all data for this N (`is_trusted`).
            // It has responded, so it has findings. `before` and `after` differ only while the bucket's N changes.
            Some(Trouble::Refilling | Trouble::CannotWrite) => {
                let n = bucket.n.before.max(bucket.n.after).get();
                self.survey.findings[&replica].is_trusted(partition.0, n)
            }
            Some(_) => false,
        }
    }

    fn can_write(&self, replica: NodeId) -> bool {
        let takes_writes = matches!(self.troubles.get(&replica), None | Some(Trouble::Refilling | Trouble::Behind));
        replica != self.stopping && takes_writes
    }
}

impl Observer<'_> {
    /// Says why a member must not stop yet. `None` if the others can spare it.
    pub(crate) fn reason_to_wait(&self, view: &View, survey: &MemberReports, node: NodeId) -> Option<String> {
        let scenario = StopScenario::new(view, survey, node).with_backlogs();
        scenario.reason_to_wait(&self.used_quorums(view))
    }

    /// Says why a member should not even be drained yet.
    ///
    /// Unlike [`reason_to_wait`](Self::reason_to_wait), this ignores replicas that are behind. The member's own clients
    /// may be writing with W=1 faster than such a replica can follow. Only the drain ends those writes, so the member
    /// could wait for ever.
    pub(crate) fn reason_to_keep_serving(&self, view: &View, survey: &MemberReports, node: NodeId) -> Option<String> {
        let scenario = StopScenario::new(view, survey, node);
        scenario.reason_to_wait(&self.used_quorums(view))
    }

    /// Counts the partitions of the bucket that would suffer most if a member stopped now. On a tie, it prefers the
    /// buckets with the default N, R and W.
    pub(crate) fn partitions_if_stopped(&self, view: &View, survey: &MemberReports, node: NodeId) -> Partitions {
        let scenario = StopScenario::new(view, survey, node).with_backlogs();
        let counts = self.used_groups(view).map(|group| (scenario.count_partitions(group.quorums), group.has_defaults));

        let worst = counts.max_by_key(|(partitions, has_defaults)| (partitions.below_quorum, *has_defaults));
        // `counts` is never empty: if no bucket has properties of its own, the group with the defaults counts as used.
        let (partitions, _) = worst.expect("invariant: the defaults count unless another bucket does");
        partitions
    }

    /// The distinct combinations of replicas, R and W that clients use.
    fn used_quorums(&self, view: &View) -> Vec<Quorums> {
        self.used_groups(view).map(|group| group.quorums).collect()
    }

    /// The groups of buckets with the same replicas, R and W. A group is *used* if one of its buckets has properties or
    /// may have data. So the defaults are left out if, say, all data is in buckets that set N=5.
    fn used_groups(&self, view: &View) -> impl Iterator<Item = QuorumGroup> + use<> {
        QuorumGroup::all(self, view).into_iter().filter(|group| group.is_used)
    }
}

#[cfg(test)]
mod tests;
