//! Builds the status of the cluster: its health, its problems, and what to do about each. `rondo status`, the console
//! and the metrics all show the result.
//!
//! Each member checks itself (`overview/checks.rs`), and its results are its [`OwnFindings`]. The node that is asked for
//! the status collects them, and passes them to [`Observer::cluster`], which works in three steps:
//!
//! 1. It combines the findings with what this node sees of the members and buckets into one list of [`Problem`]s. Most
//!    submodules contribute one kind of problem.
//! 2. It derives the health from the replicas that each partition has left, and from that list.
//! 3. It turns the problems into text (`health/advice.rs`).
//!
//! For example, take three members, N = 3 and strict quorums of 2. With n3 down, every partition lacks a replica but
//! has a quorum, so the cluster is `degraded`. If the disk of n2 then fills up, only n1 can store a write, and the
//! cluster is `unavailable`.

mod absence;
mod advice;
mod behind;
mod conversions;
mod findings;
mod losses;
mod member_list;
mod members_check;
mod quorum_check;
mod regions;
mod size_check;
mod spread_check;
mod stopping;
mod upgrade;
mod way_out;
mod zone_check;

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_antientropy::Backlog;
use rondo_api::{Cluster, Member, Partitions, Region};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, TopologyMember, View};

use crate::background::regions::RegionWatch;
use crate::background::stability::StabilityDriver;
use crate::background::usage::UsageCounter;
use crate::base::workers::BackgroundWorkers;
use crate::catalogue::buckets::Buckets;
use crate::membership::Membership;
use crate::problem::{Absence, Audience, Problem, WayOut};
use crate::request::drive::Driver;

use quorum_check::{QuorumAssessment, QuorumGroup, UsableMembers};
use regions::RegionLinks;

pub use absence::absent;
pub use findings::OwnFindings;
pub(crate) use stopping::MemberReports;
pub use way_out::{Writes, lost_partitions};
pub(crate) use zone_check::is_almost_full;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// Every partition has all its replicas, in every bucket.
    Healthy,
    /// A partition lacks a replica, or there is a problem that [degrades](Problem::degrades) the cluster.
    Degraded,
    /// In some partition, requests with the default R and W fail, and so do those of a bucket that is in use. A replica
    /// that waits for a refill does not count for reads, and a replica that can store nothing does not count for
    /// writes.
    Unavailable,
}

impl Health {
    fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

/// Evaluates the cluster from this node's point of view. It borrows the components of the node that it needs.
pub struct Observer<'a> {
    pub(crate) node: NodeId,
    pub(crate) membership: &'a Membership,
    pub(crate) buckets: &'a Buckets,
    /// Knows which members fail this node's requests.
    pub(crate) driver: &'a Driver,
    /// Collects the members' reports of which buckets have data. The quorums of a bucket with data count as in use.
    pub(crate) regions: &'a RegionWatch,
    /// Knows which members delay reaping.
    pub(crate) reaping: &'a StabilityDriver,
    /// Knows the sizes of buckets.
    pub(crate) usage: &'a Arc<UsageCounter>,
    pub(crate) workers: &'a BackgroundWorkers,
    /// The names of the security features that are turned off on this node.
    pub(crate) insecure: &'a [&'static str],
}

/// The state of the members, partitions and regions, from which the problems are derived.
struct Observations {
    /// Which regions can reach each other.
    links: RegionLinks,
    /// How many partitions have all their replicas, only a quorum, or less than a quorum.
    partitions: Partitions,
    /// Which buckets have requests that fail.
    quorums: QuorumAssessment,
    /// For each member that responds to requests but lacks writes, what it lacks.
    backlogs: BTreeMap<NodeId, Backlog>,
    members: Vec<Member>,
    regions: Vec<Region>,
}

impl Observer<'_> {
    /// The cluster as this node sees it, with the results of all checks. It names only the buckets, keys and access
    /// tokens that the audience may know. `None` until this node serves requests.
    pub fn cluster(&self, findings: BTreeMap<NodeId, OwnFindings>, audience: &dyn Audience) -> Option<Cluster> {
        let view = self.membership.now().view.clone()?;
        let topology = view.topology();

        let observed = self.observe(&view, &findings);
        let mut problems = self.problems(&view, &findings, &observed);

        // The cluster is unavailable if requests with the default R and W fail, and so do those of a bucket that is in
        // use. `observed.quorums` judges that from the complete findings. The partition counts, on which `health`
        // relies, leave out refills and members that have not sent their findings, so they alone could miss it.
        let is_unavailable = observed.quorums.is_unavailable();
        let health = if is_unavailable { Health::Unavailable } else { health(observed.partitions, &problems) };
        reconcile(&mut problems, health);

        // The fields that describe the problems in words start empty, and are filled in below.
        let mut cluster = Cluster {
            cluster_id: format!("{:032x}", self.membership.now().bootstrap_record.as_ref()?.cluster),
            health: health.name().into(),
            reasons: Vec::new(),
            verdict: String::new(),
            verdict_sentences: Vec::new(),
            advice: Vec::new(),
            epoch: topology.epoch().0,
            voters: member_list::voters(&view),
            recoveries: topology.epoch().recovery(),
            // `Buckets::OTHERS` stands for all buckets that the catalogue does not list, so this is the default N.
            n: self.buckets.get(Buckets::OTHERS).n.get(),
            insecure: self.insecure.iter().map(ToString::to_string).collect(),
            moving: topology.next().is_some() || topology.is_resizing(),
            reaping_delays: Vec::new(),
            workers: self.workers.status(),
            upgrade: Some(self.upgrade(&view)),
            partitions: observed.partitions,
            regions: observed.regions,
            members: observed.members,
        };

        // The advice for a full disk names the largest buckets.
        if problems.iter().any(advice::is_about_space) {
            self.usage.find_largest_if_due();
        }
        advice::describe(&mut cluster, &problems, &self.usage.largest(), audience);

        let down_count = absence::names_of_down(&view).len();
        let member_count = topology.members().iter().filter(|member| member.role != Role::Lost).count();
        let do_defaults_fail = observed.quorums.do_defaults_fail;
        cluster.verdict_sentences = advice::verdict(&cluster, down_count, member_count, do_defaults_fail);
        cluster.verdict = cluster.verdict_sentences.join(" ");

        Some(cluster)
    }

    fn observe(&self, view: &View, findings: &BTreeMap<NodeId, OwnFindings>) -> Observations {
        let is_failing = |node| self.is_failing(node);
        // Buckets with the same replicas, R and W form a `QuorumGroup`, and are evaluated together.
        let groups = QuorumGroup::all(self, view);
        let links = RegionLinks::of(view, findings);

        let partitions = count_partitions(view, &groups, &links, findings, is_failing);
        let quorums = UsableMembers::new(view, findings, &links, is_failing).evaluate(&groups);

        let backlogs = behind::backlogs(view, findings);
        let mut members = self.members(view);
        member_list::add_failing_checks(&mut members, findings);
        behind::add_backlogs(&mut members, &backlogs);

        let regions = regions::statuses(view, findings);
        Observations { links, partitions, quorums, backlogs, members, regions }
    }

    /// Lists all problems. The advice is shown in this order, so the problems that make requests fail come early.
    fn problems(&self, view: &View, findings: &BTreeMap<NodeId, OwnFindings>, observed: &Observations) -> Vec<Problem> {
        // Regions and members that are missing.
        let mut problems = Vec::from_iter(observed.regions.iter().filter_map(regions::problem));
        problems.extend(members_check::all_disks_slow(&observed.members));
        // This is what the operator should do if the members that are down never return: remove them, replace them, or
        // recover the cluster.
        let way_out = WayOut::of(view, &Writes::of(self, view), findings);
        problems.extend(absence::member_problems(view, way_out, |node| self.is_failing(node)));
        problems.extend(observed.links.problems());

        // Buckets whose requests fail.
        problems.extend(observed.quorums.problems.iter().cloned());
        // These are linearizable buckets that have lost a majority of some key's replicas in a recovery.
        problems.extend(losses::problems(self.buckets, view));
        // A *conversion* rewrites a bucket's keys to change its kind, for example from eventual to linearizable.
        problems.extend(conversions::problems(self.buckets));

        // What the members report.
        problems.extend(findings.values().flat_map(|found| found.problems.iter().cloned()));
        problems.extend(observed.backlogs.values().map(|backlog| behind::problem(view, backlog)));
        if observed.quorums.is_unavailable() {
            // A member that waits for a refill does not count for reads, so it may be the cause.
            problems.extend(members_check::awaiting_refill(view, findings));
        }

        problems.extend(self.lasting_problems(view));
        problems.extend(members_check::reaping_delays(&self.reaping.status(), view));
        problems.extend(members_check::mixed_releases(&observed.members));
        problems
    }

    /// The problems of the cluster's size and layout, which only an operator can resolve.
    fn lasting_problems(&self, view: &View) -> Vec<Problem> {
        let topology = view.topology();
        let buckets = self.buckets.all();
        let buckets = buckets.iter().map(|(name, bucket)| (name.as_str(), &**bucket));
        let default_n = self.buckets.get(Buckets::OTHERS).n;

        let mut problems = absence::replication_problems(topology, default_n, buckets);
        problems.extend(spread_check::problems(self, view));
        problems.extend(zone_check::problems(topology, &self.buckets.in_force(), &self.membership.now().members));
        problems.extend(self.usage.quotas().fullest().iter().filter_map(size_check::quota_problem));
        problems
    }

    /// The members, as this node sees them.
    pub fn members(&self, view: &View) -> Vec<Member> {
        member_list::members(&self.membership.now().members, view, |node| self.is_failing(node))
    }

    /// Whether another member fails to respond to this node's requests, whatever gossip says about it.
    pub(crate) fn is_failing(&self, node: NodeId) -> bool {
        node != self.node && self.driver.replicas.is_silent(node)
    }
}

/// Whether a member is neither down nor declared lost.
pub fn is_serving(view: &View, node: NodeId) -> bool {
    view.liveness(node) != Liveness::Down && present(view, node).is_some()
}

/// The member with this ID, unless it was declared lost.
fn present(view: &View, node: NodeId) -> Option<&TopologyMember> {
    view.topology().member(node).filter(|member| member.role != Role::Lost)
}

/// Counts the partitions that have all their replicas, only a quorum, or less than a quorum.
///
/// A replica is unavailable if it is down or was declared lost, if it fails this node's requests at the moment, or if
/// it can store nothing. In a cluster with fewer members than N, requests need a majority of the replicas that exist.
fn count_partitions(
    view: &View,
    groups: &[QuorumGroup],
    links: &RegionLinks,
    findings: &BTreeMap<NodeId, OwnFindings>,
    is_failing: impl Fn(NodeId) -> bool,
) -> Partitions {
    // The counts use two parts of each member's findings: `problems`, which show whether it can store writes, and
    // `backlogs`, which name the replicas that lack writes and so keep a partition from counting as complete. The other
    // fields are cleared, of which two would change the counts:
    //
    // - `is_silent`, which says that the member has not sent its findings. One late response must not change the
    //   health.
    // - `untrusted`, the partitions in which the member waits for a refill. A refill changes the health only if it
    //   makes requests fail, which `Observations::quorums` covers.
    let mut relevant_findings = BTreeMap::new();
    for (node, found) in findings {
        let problems = found.problems.clone();
        let backlogs = found.backlogs.clone();
        relevant_findings.insert(*node, OwnFindings { problems, backlogs, ..OwnFindings::default() });
    }

    UsableMembers::new(view, &relevant_findings, links, is_failing).partitions(groups)
}

/// The health that follows from the partition counts and the problems. `partitions.quorum` counts the partitions that
/// lack a replica but still have a quorum.
fn health(partitions: Partitions, problems: &[Problem]) -> Health {
    if partitions.below_quorum > 0 {
        Health::Unavailable
    } else if partitions.quorum > 0 || problems.iter().any(Problem::degrades) {
        Health::Degraded
    } else {
        Health::Healthy
    }
}

/// Makes the list of problems agree with the health.
fn reconcile(problems: &mut Vec<Problem>, health: Health) {
    if health == Health::Healthy {
        // In a healthy cluster, no partition depends on an absent member. So drop the members that were declared lost
        // (`Removed`), or that only fail this node's requests. A member that is down stays in the list, because it
        // still needs an operator.
        problems.retain(|problem| !matches!(problem, Problem::Absent { why: Absence::Removed | Absence::Failing, .. }));
    } else if !problems.iter().any(Problem::is_reason) {
        // A cluster that is not healthy must give a reason. No problem in the list is a cause, so add a general one.
        problems.push(Problem::UnderReplicated);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::member_list::{members, share, state, voters};
    use super::quorum_check::tests::defaults;
    pub(crate) use super::zone_check::tests::topology;
    use super::*;
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use rondo_coordinator::Bucket;
    use rondo_gossip::NodeInfo;
    use rondo_ring::topology::{Change, TopologyFacts};
    use rondo_ring::{Layout, PartitionCount, ReplicationFactor};

    pub(crate) fn view(members: u128, n: u8, down: &[u128]) -> View {
        let member = |id| rondo_ring::Member { id: NodeId(id), zone: "z".into(), weight: 1 };
        let layout = Layout::bootstrap(
            (1..=members).map(member).collect(),
            PartitionCount::new(16).unwrap(),
            ReplicationFactor::new(n).unwrap(),
        );
        View::of_layout(NodeId(1), Arc::new(layout.unwrap()), |node| {
            if down.contains(&node.0) { Liveness::Down } else { Liveness::Suspect }
        })
    }

    pub(crate) fn bucket(n: u8) -> Bucket {
        Bucket { n: ReplicationFactor::new(n).unwrap(), ..Bucket::default() }
    }

    fn health_of(view: &View, buckets: &[Bucket]) -> Health {
        let buckets = buckets.iter().map(|bucket| ("b", bucket));
        health(counted(view, |_| false), &absence::replication_problems(view.topology(), view.topology().n(), buckets))
    }

    fn counted(view: &View, is_failing: impl Fn(NodeId) -> bool) -> Partitions {
        count_partitions(
            view,
            &[defaults(view.topology().n().get())],
            &RegionLinks::default(),
            &BTreeMap::new(),
            is_failing,
        )
    }

    #[test]
    fn the_parts_add_up_and_decide() {
        for (down, expected) in [
            (&[][..], (Health::Healthy, 16, 0, 0)),
            (&[2][..], (Health::Degraded, 0, 16, 0)),
            (&[2, 3][..], (Health::Unavailable, 0, 0, 16)),
        ] {
            let view = view(3, 3, down);
            let counted = counted(&view, |_| false);
            assert_eq!((health_of(&view, &[]), counted.all_owners, counted.quorum, counted.below_quorum), expected);
            assert_eq!(counted.total, 16);
        }
    }

    #[test]
    fn a_replica_that_fails_requests_is_not_there() {
        let counted = counted(&view(3, 3, &[]), |node| node.0 > 1);
        assert_eq!((counted.all_owners, counted.below_quorum), (0, 16));
    }

    #[test]
    fn in_a_larger_cluster_only_some_partitions_suffer() {
        let view = view(6, 3, &[6]);
        let counted = counted(&view, |_| false);
        assert!(counted.quorum > 0 && counted.all_owners > 0 && counted.below_quorum == 0);
        assert_eq!(counted.quorum as usize, view.topology().goal().owned_partitions(NodeId(6)));
    }

    #[test]
    fn a_cluster_smaller_than_n_is_degraded() {
        assert_eq!(health_of(&view(2, 3, &[]), &[]), Health::Degraded);
        assert_eq!(health_of(&view(1, 3, &[]), &[]), Health::Degraded, "its only node is a quorum");
        assert_eq!(health_of(&view(2, 3, &[2]), &[]), Health::Unavailable);
    }

    #[test]
    fn a_bucket_may_want_more_than_there_is() {
        let view = view(3, 3, &[]);
        assert_eq!(health_of(&view, &[bucket(3), bucket(1)]), Health::Healthy);
        assert_eq!(health_of(&view, &[bucket(5), bucket(1)]), Health::Degraded);
        assert_eq!(health_of(&view, &[bucket(7)]), Health::Degraded, "no partition is below its quorum");
    }

    #[test]
    fn a_member_that_stores_nothing_is_never_healthy() {
        let view = view(3, 3, &[]);
        let problems = vec![Problem::DiskFull { member: "n".into() }];
        let with_full = |nodes: &[u128]| {
            let full = OwnFindings { problems: problems.clone(), ..OwnFindings::default() };
            let findings = nodes.iter().map(|node| (NodeId(*node), full.clone())).collect();
            let counted = count_partitions(&view, &[defaults(3)], &RegionLinks::default(), &findings, |_| false);
            (health(counted, &problems), counted.all_owners)
        };
        assert_eq!(with_full(&[2]), (Health::Degraded, 0));
        assert_eq!(with_full(&[2, 3]), (Health::Unavailable, 0));
        assert_eq!(with_full(&[9]), (Health::Degraded, 16), "it has no partition");
    }

    #[test]
    fn a_cluster_that_is_not_healthy_always_has_a_reason() {
        let removed =
            Problem::Absent { member: "n".into(), why: Absence::Removed, way_out: WayOut::Remove, down: vec![] };
        let reconciled = |mut problems, health| {
            reconcile(&mut problems, health);
            problems
        };
        assert_eq!(reconciled(vec![], Health::Degraded), [Problem::UnderReplicated]);
        assert_eq!(reconciled(vec![removed.clone()], Health::Healthy), []);
        assert_eq!(reconciled(vec![removed.clone()], Health::Degraded), [removed]);
    }

    /// The table is wider than the default N if a bucket has more replicas.
    #[test]
    fn replicas_beyond_the_default_n_are_not_missed() {
        let counted =
            count_partitions(&view(3, 7, &[]), &[defaults(3)], &RegionLinks::default(), &BTreeMap::new(), |_| false);
        assert_eq!(counted.all_owners, counted.total);
    }

    #[test]
    fn the_voters_are_shown_by_name() {
        assert_eq!(voters(&view(4, 3, &[])), [1, 2, 3].map(|id| NodeId(id).to_string()));
    }

    #[test]
    fn members_join_and_leave() {
        let (three, new) = (view(3, 3, &[]), NodeId(4));
        let mut joins = three.topology().members()[0].clone();
        (joins.id, joins.name) = (new, "n4".into());
        let after = |view: &View, change| {
            let facts = TopologyFacts { changes: vec![change], ..TopologyFacts::default() };
            let topology = Arc::new(view.topology().advance(&facts).unwrap());
            View::new(NodeId(1), topology, |node| if node == NodeId(3) { Liveness::Down } else { Liveness::Up })
        };
        let state = |view: &View, node, is_failing| state(view, present(view, node).unwrap(), is_failing);
        let growing = after(&three, Change::Join(joins));
        assert_eq!((state(&growing, new, true), state(&growing, NodeId(2), false)), ("joining", "up"));
        assert_eq!((state(&growing, NodeId(2), true), state(&growing, NodeId(3), false)), ("suspect", "down"));
        assert_eq!(counted(&growing, |_| false).quorum, 16, "the new member is no replica yet");
        let shrinking = after(&growing, Change::Leave(NodeId(2)));
        assert_eq!(state(&shrinking, NodeId(2), false), "leaving");
        let without = after(&growing, Change::Leave(NodeId(3)));
        assert_eq!(state(&without, NodeId(3), false), "down", "it cannot hand over anything");
    }

    pub(super) fn info(id: u128) -> NodeInfo {
        NodeInfo {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: "z".into(),
            weight: 1,
            peer_addr: "127.0.0.1:7701".into(),
            peer_socket: None,
            client_addr: "127.0.0.1:7700".into(),
            version: "1.0.0".into(),
            incarnation: 1,
            instance: 1,
            start: 1,
            disk_used_bytes: 0,
            disk_available_bytes: 0,
            heartbeat: 0,
        }
    }

    #[test]
    fn zones_and_weights_are_those_in_force() {
        let three = view(3, 3, &[]);
        let facts = TopologyFacts {
            changes: vec![Change::Weight(NodeId(2), 5), Change::Zone(NodeId(2), "b".into())],
            ..TopologyFacts::default()
        };
        let changed = View::new(NodeId(1), Arc::new(three.topology().advance(&facts).unwrap()), |_| Liveness::Up);
        let shown = members(&[2, 9].map(info), &changed, |_| false);
        assert_eq!(shown.len(), 1, "node 9 has not joined");
        assert_eq!((&*shown[0].zone, shown[0].weight), ("b", 5));
    }

    #[test]
    fn a_lost_member_is_not_counted() {
        let four = view(4, 3, &[]);
        let facts = TopologyFacts {
            changes: vec![Change::Remove(NodeId(4))],
            down: BTreeSet::from([NodeId(4)]),
            ..TopologyFacts::default()
        };
        let topology = Arc::new(four.topology().advance(&facts).unwrap());
        let view = View::new(NodeId(1), topology, |_| Liveness::Up);
        assert!(present(&view, NodeId(4)).is_none() && present(&view, NodeId(3)).is_some());
        assert_eq!(counted(&view, |_| false).quorum, 12, "it lives on, cut off from the others");
        assert_eq!(health_of(&view, &[bucket(4)]), Health::Degraded);
    }

    #[test]
    fn shares_are_of_all_partition_replicas() {
        assert_eq!((share(16, 48), share(0, 0)), (0.333_333, 0.0));
    }
}
