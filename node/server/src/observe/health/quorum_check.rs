//! Judges every bucket by its own replicas, and by its own R and W. It counts with the coordinator's [`Quorum`].

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::Partitions;
use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::register::can_have_leader;
use rondo_coordinator::sites::sites;
use rondo_coordinator::{ConsistencyLevel, Conversion, LevelUse};
use rondo_ring::{NodeId, PartitionId, View};

use crate::catalogue::buckets::Buckets;
use crate::catalogue::quorums::Quorums;
use crate::observe::health::behind::backlogs;
use crate::observe::health::regions::Links;
use crate::observe::health::{Findings, Observer, is_serving};
use crate::problem::{BucketSet, Problem, Shortage};

/// Buckets with the same replicas and quorums. They are judged once.
pub(super) struct Group {
    pub(super) quorums: Quorums,
    /// Whether these are the quorums of a bucket without properties.
    pub(super) has_defaults: bool,
    /// False if no such bucket has properties or data, but others have. No client needs these quorums then.
    pub(super) is_used: bool,
    /// The buckets that have properties.
    pub(super) names: Vec<String>,
}

impl Group {
    /// All groups.
    pub(super) fn all(observer: &Observer<'_>, view: &View) -> Vec<Self> {
        // No client uses the copy of a conversion. The conversion itself reports what it waits for.
        let mut groups = observer.buckets.by_quorums(view);
        groups.values_mut().for_each(|names| names.retain(|name| !Conversion::is_staging_bucket(name)));
        groups.retain(|_, names| !names.is_empty());

        let known = observer.regions.data();
        let has_properties = |name: &String| observer.buckets.get(name).state.has_properties && name != Buckets::OTHERS;
        let has_others = groups.values().flatten().any(has_properties);
        let with_data =
            BTreeSet::from_iter(known.buckets().into_iter().map(|name| observer.buckets.quorums(view, name)));
        let group = |(quorums, mut names): (Quorums, Vec<String>)| {
            let has_defaults = names.iter().any(|name| name == Buckets::OTHERS);
            names.retain(has_properties);
            let is_empty = || !with_data.contains(&quorums) && known.covers(view, quorums);
            let is_used = !names.is_empty() || !has_others || !is_empty();
            Self { quorums, has_defaults, is_used, names }
        };
        groups.into_iter().map(group).collect()
    }
}

/// The members that requests can use.
pub(super) struct Presence<'a> {
    view: &'a View,
    /// The members that answer, each with its findings if those count.
    serving: BTreeMap<NodeId, Option<&'a Findings>>,
    /// Those of them that can store nothing.
    unwritable: BTreeSet<NodeId>,
    /// Those of them that lack writes. They still count for quorums, which have the writes from other replicas.
    behind: BTreeSet<NodeId>,
    links: &'a Links,
}

/// What the requests of the buckets meet.
#[derive(Default)]
pub(super) struct QuorumAssessment {
    /// A problem for each group of buckets whose requests fail in some partition.
    pub(super) problems: Vec<Problem>,
    /// Whether requests with the default N, R and W fail, or would if there were such a bucket.
    pub(super) do_defaults_fail: bool,
}

impl QuorumAssessment {
    /// A bucket that asks for more than the defaults does not make the cluster unavailable, and unused defaults do not either.
    pub(super) fn is_unavailable(&self) -> bool {
        self.do_defaults_fail && !self.problems.is_empty()
    }
}

impl<'a> Presence<'a> {
    /// The members that are not down, without the `absent` ones. A member counts for reads and writes as far as its
    /// `findings` say.
    pub(super) fn new(
        view: &'a View,
        findings: Option<&'a BTreeMap<NodeId, Findings>>,
        links: &'a Links,
        is_absent: impl Fn(NodeId) -> bool,
    ) -> Self {
        let found = |node| findings.and_then(|findings| findings.get(&node));
        let is_silent = |node| is_absent(node) || found(node).is_some_and(|found| found.is_silent);
        let serves =
            |node: &NodeId| is_serving(view, *node) && (!is_silent(*node) || links.is_seen_by_others(view, *node));
        let members = view.topology().members().iter().map(|member| member.id);
        let serving = BTreeMap::from_iter(members.filter(serves).map(|node| (node, found(node))));
        let unwritable =
            serving.keys().copied().filter(|node| found(*node).is_some_and(Findings::stores_nothing)).collect();
        let behind = findings.into_iter().flat_map(|findings| backlogs(view, findings).into_keys()).collect();
        Self { view, serving, unwritable, behind, links }
    }

    pub(super) fn evaluate(&self, groups: &[Group]) -> QuorumAssessment {
        let mut assessment = QuorumAssessment::default();
        for group in groups {
            let Some(problem) = self.shortfall(group) else { continue };
            assessment.problems.extend(group.is_used.then_some(problem));
            assessment.do_defaults_fail |= group.has_defaults;
        }
        assessment
    }

    /// Counts a partition as whole if it has all replicas in every bucket, and as below its quorum if it makes the cluster
    /// [unavailable](QuorumAssessment::is_unavailable).
    pub(super) fn partitions(&self, groups: &[Group]) -> Partitions {
        let groups = Vec::from_iter(groups.iter().map(|group| (group, self.sites(group.quorums))));
        let is_whole = |partition| {
            groups.iter().all(|(group, _)| {
                // Another check reports a cluster that is too small for a single bucket.
                self.has_all_replicas(group.quorums, partition)
                    && (!group.has_defaults || self.has_n(group.quorums, partition))
            })
        };
        self.count(is_whole, |partition| {
            let failing =
                || groups.iter().filter(|(group, sites)| self.fails_anywhere(group.quorums, sites, partition));
            failing().any(|(group, _)| group.has_defaults) && failing().any(|(group, _)| group.is_used)
        })
    }

    fn count(&self, is_whole: impl Fn(PartitionId) -> bool, fails: impl Fn(PartitionId) -> bool) -> Partitions {
        let mut counted = Partitions { total: self.view.partitions().get().into(), ..Partitions::default() };
        for partition in self.view.partitions().all() {
            match (fails(partition), is_whole(partition)) {
                (false, true) => counted.all_owners += 1,
                (false, false) => counted.quorum += 1,
                (true, _) => counted.below_quorum += 1,
            }
        }
        counted
    }

    /// Whether the replicas are there, have the data, can store writes, and reach each other.
    fn has_all_replicas(&self, quorums: Quorums, partition: PartitionId) -> bool {
        let replicas = quorums.placement(self.view, partition).read_set();
        let reaches_all =
            |one: &NodeId| replicas.iter().all(|other| self.reaches(self.view.region(*one).unwrap_or(""), *other));
        let is_well = |replica| !self.unwritable.contains(replica) && !self.behind.contains(replica);
        replicas.iter().all(|replica| reaches_all(replica) && is_well(replica))
    }

    fn has_n(&self, quorums: Quorums, partition: PartitionId) -> bool {
        let placement = quorums.placement(self.view, partition);
        placement.read_set().len() >= placement.n.in_phase(placement.phase).0.get().into()
    }

    fn reaches(&self, site: &str, replica: NodeId) -> bool {
        self.serving.contains_key(&replica)
            && !self.view.region(replica).is_some_and(|region| self.links.is_broken(site, region))
    }

    /// The sites whose clients can fare differently. A site without a member that is there has no clients.
    fn sites(&self, quorums: Quorums) -> BTreeSet<&'a str> {
        let may_differ = [quorums.r, quorums.w].contains(&ConsistencyLevel::LocalQuorum) || !self.links.are_whole();
        if may_differ { sites(self.view.topology(), |node| self.serving.contains_key(&node)) } else { [""].into() }
    }

    fn fails_anywhere(&self, quorums: Quorums, sites: &BTreeSet<&str>, partition: PartitionId) -> bool {
        let fails = |site, shortage| self.lacks(shortage, quorums, site, partition);
        sites.iter().any(|site| fails(site, Shortage::Readers) || fails(site, Shortage::Disks))
    }

    /// Whether the requests of a site have too few replicas of this kind in a partition.
    fn lacks(&self, shortage: Shortage, quorums: Quorums, site: &str, partition: PartitionId) -> bool {
        let is_there = |node| self.reaches(site, node);
        let can_store = |node| is_there(node) && !self.unwritable.contains(&node);
        !match shortage {
            Shortage::Readers => self.can_read(quorums, site, partition),
            Shortage::Writers => self.can_write(quorums, site, partition, is_there),
            Shortage::Disks => self.can_write(quorums, site, partition, can_store),
        }
    }

    fn can_read(&self, quorums: Quorums, site: &str, partition: PartitionId) -> bool {
        // Fallbacks take the writes, but only a replica has the earlier ones.
        let level = if quorums.is_sloppy { ConsistencyLevel::One } else { quorums.r };
        let quorum = self.quorum(quorums, (LevelUse::Read, level), site, partition);
        quorum.is_met_by(|replica| self.reaches(site, replica) && self.has_data(replica, quorums, partition))
    }

    /// Whether a write succeeds if these members store it. They must be serving.
    fn can_write(&self, quorums: Quorums, site: &str, partition: PartitionId, stores: impl Fn(NodeId) -> bool) -> bool {
        if quorums.is_linearizable {
            let votes = |replica| stores(replica) && self.has_data(replica, quorums, partition);
            return can_have_leader(self.view, partition, quorums.n, votes);
        }

        let quorum = self.quorum(quorums, (LevelUse::Write, quorums.w), site, partition);
        if quorum.is_met_by(&stores) {
            return true;
        }
        if !quorums.is_sloppy {
            return false;
        }

        // Each fallback that can store a hint replaces one replica whose vote counts.
        let fallbacks = self.view.fallbacks(self.view.partitions().tokens(partition).0, quorums.n);
        let spare = fallbacks.into_iter().filter(|node| stores(*node)).count();
        let replicas = self.view.holders(partition, quorums.n).into_iter();
        let replaced =
            Vec::from_iter(replicas.filter(|replica| !stores(*replica) && quorum.counts(*replica)).take(spare));
        quorum.is_met_by(|replica| stores(replica) || replaced.contains(&replica))
    }

    /// Whether the reads of a serving replica count.
    fn has_data(&self, replica: NodeId, quorums: Quorums, partition: PartitionId) -> bool {
        let n = quorums.n.before.max(quorums.n.after).get();
        self.serving[&replica].is_none_or(|found| found.is_trusted(partition.0, n))
    }

    fn quorum(
        &self,
        quorums: Quorums,
        request: (LevelUse, ConsistencyLevel),
        site: &str,
        partition: PartitionId,
    ) -> Quorum {
        let placement = quorums.placement(self.view, partition);
        let request = match request {
            // Another check reports a cluster that is too small for a bucket.
            (usage, ConsistencyLevel::Count(count)) if usize::from(count) > placement.read_set().len() => {
                (usage, ConsistencyLevel::All)
            }
            _ => request,
        };
        Quorum::of(self.view.topology(), &placement, request, site)
    }

    /// The worst shortage of a group, with the partitions and sites that have it.
    fn shortfall(&self, group: &Group) -> Option<Problem> {
        let sites = self.sites(group.quorums);
        let all = || self.view.partitions().all();
        for shortage in [Shortage::Readers, Shortage::Writers, Shortage::Disks] {
            let fails = |site: &str, partition| self.lacks(shortage, group.quorums, site, partition);
            let failing_sites = Vec::from_iter(sites.iter().copied().filter(|site| all().any(|it| fails(site, it))));
            if failing_sites.is_empty() {
                continue;
            }

            let is_everywhere = failing_sites.len() == sites.len();
            return Some(Problem::NoQuorum {
                buckets: if group.has_defaults { BucketSet::Defaults } else { BucketSet::Named(group.names.clone()) },
                shortage,
                failing: all().filter(|&it| failing_sites.iter().any(|site| fails(site, it))).count(),
                partitions: self.view.partitions().get().into(),
                sites: if is_everywhere { Vec::new() } else { failing_sites.into_iter().map(String::from).collect() },
            });
        }
        None
    }
}

#[cfg(test)]
pub(super) mod tests;
