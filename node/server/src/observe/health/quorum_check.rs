//! Finds the partitions in which reads or writes would fail now, for the status of the cluster.
//!
//! Every bucket is evaluated with its own replicas, R and W. Buckets that agree in these form a [`QuorumGroup`], and
//! are evaluated once. [`UsableMembers`] knows which members can serve reads and writes. It counts them with the same
//! [`Quorum`] type as the coordinator does for a real request.
//!
//! Three names are similar:
//!
//! - `Quorums` is a bucket's settings: its N, R and W, and whether it is sloppy or linearizable.
//! - A `QuorumGroup` is all buckets with the same `Quorums`.
//! - A `Quorum` is the votes that one read or write needs in one partition.
//!
//! Requests fail for one of three `Shortage`s. With the replicas A, B and C, and a strict R = W = 2:
//!
//! ```text
//! Readers   too few respond and have the data   A is down, and B waits for a refill
//! Writers   too few respond for a write         A and B are down (reads fail too, so `Readers` is reported)
//! Disks     too few can store a write           A is down, and B's disk is full
//! ```
//!
//! A group whose requests fail is reported as a problem if it is in use. The whole cluster is *unavailable* only under
//! the stricter rule of `QuorumAssessment::is_unavailable`.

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
use crate::observe::health::regions::RegionLinks;
use crate::observe::health::{Observer, OwnFindings, is_serving};
use crate::problem::{BucketSet, Problem, Shortage};

/// Stands for the client's site where the site makes no difference.
pub(super) const ANY_SITE: &str = "";

/// Whether a bucket's R or W is `local-quorum`, so that a request's success depends on the client's site.
pub(super) fn uses_local_quorum(quorums: Quorums) -> bool {
    quorums.r == ConsistencyLevel::LocalQuorum || quorums.w == ConsistencyLevel::LocalQuorum
}

/// The buckets that have the same replicas and quorums.
pub(super) struct QuorumGroup {
    pub(super) quorums: Quorums,
    /// Whether these are the default quorums, which a bucket without properties has.
    pub(super) has_defaults: bool,
    /// Whether clients may need these quorums. They do if a bucket in the group has properties or may have data. So the
    /// defaults are unused if, say, all data is in buckets that set N=5. In a cluster where no bucket has properties,
    /// every group counts as used.
    pub(super) is_used: bool,
    /// The buckets in the group that have properties.
    pub(super) names: Vec<String>,
}

impl QuorumGroup {
    /// Sorts all buckets into groups.
    pub(super) fn all(observer: &Observer<'_>, view: &View) -> Vec<Self> {
        let buckets = observer.buckets;

        // A conversion to another mode keeps a copy of the data in a *staging bucket*. No client uses that, and the
        // conversion itself reports what it waits for.
        let mut names_by_quorums = buckets.by_quorums(view);
        for names in names_by_quorums.values_mut() {
            names.retain(|name| !Conversion::is_staging_bucket(name));
        }
        names_by_quorums.retain(|_, names| !names.is_empty());

        // The name `Buckets::OTHERS` is no bucket. It stands for all buckets that the catalogue does not list, so the
        // group with that name is the one with the default quorums.
        let known_data = observer.regions.data();
        let has_properties = |name: &String| buckets.get(name).state.has_properties && name != Buckets::OTHERS;
        let any_bucket_has_properties = names_by_quorums.values().flatten().any(has_properties);

        // `known_data` has the buckets in which members have reported data.
        let buckets_with_data = known_data.buckets().into_iter();
        let quorums_with_data = BTreeSet::from_iter(buckets_with_data.map(|name| buckets.quorums(view, name)));
        // If too few replicas have reported (`covers` is false), there may be more buckets with data.
        let may_have_data = |quorums| quorums_with_data.contains(&quorums) || !known_data.covers(view, quorums);

        let mut groups = Vec::new();
        for (quorums, mut names) in names_by_quorums {
            let has_defaults = names.iter().any(|name| name == Buckets::OTHERS);
            names.retain(has_properties);

            let is_used = !names.is_empty() || !any_bucket_has_properties || may_have_data(quorums);
            groups.push(Self { quorums, has_defaults, is_used, names });
        }
        groups
    }
}

/// Which buckets have requests that fail.
#[derive(Default)]
pub(super) struct QuorumAssessment {
    /// A problem for each group of buckets that is in use, and whose requests fail in some partition.
    pub(super) problems: Vec<Problem>,
    /// Whether requests with the default N, R and W fail, or would fail if there were such a bucket.
    pub(super) do_defaults_fail: bool,
}

impl QuorumAssessment {
    /// The cluster is unavailable only if the defaults fail, and a bucket that is in use fails too. So neither a bucket
    /// that asks for more than the defaults, nor defaults that no bucket uses, can make it unavailable.
    pub(super) fn is_unavailable(&self) -> bool {
        self.do_defaults_fail && !self.problems.is_empty()
    }
}

/// The members that requests can use.
pub(super) struct UsableMembers<'a> {
    view: &'a View,
    /// The members that respond, each with its *findings*, the results of its checks of itself, if this node has them.
    serving: BTreeMap<NodeId, Option<&'a OwnFindings>>,
    /// The serving members that can store nothing.
    unwritable: BTreeSet<NodeId>,
    /// The members that have missed writes and are catching up. Unlike those that wait for a refill, they still count
    /// for a quorum.
    behind: BTreeSet<NodeId>,
    links: &'a RegionLinks,
}

impl<'a> UsableMembers<'a> {
    /// Finds the members that are up and respond. `is_failing` says whether a member fails this node's requests. A
    /// member's `findings`, the results of its checks of itself, decide whether it counts for reads and for writes.
    pub(super) fn new(
        view: &'a View,
        findings: &'a BTreeMap<NodeId, OwnFindings>,
        links: &'a RegionLinks,
        is_failing: impl Fn(NodeId) -> bool,
    ) -> Self {
        let mut serving = BTreeMap::new();
        let mut unwritable = BTreeSet::new();

        for node in view.topology().members().iter().map(|member| member.id) {
            if !is_serving(view, node) {
                continue;
            }

            // A member that does not respond to this node is left out. The exception is one behind a broken link
            // between two regions: if other regions reach it, it still serves their clients.
            let found = findings.get(&node);
            let is_silent = is_failing(node) || found.is_some_and(|found| found.is_silent);
            if is_silent && !links.is_reached_only_by_others(view, node) {
                continue;
            }

            serving.insert(node, found);
            if found.is_some_and(OwnFindings::stores_nothing) {
                unwritable.insert(node);
            }
        }

        let behind = backlogs(view, findings).into_keys().collect();
        Self { view, serving, unwritable, behind, links }
    }

    /// Finds the groups of buckets whose requests fail in some partition.
    pub(super) fn evaluate(&self, groups: &[QuorumGroup]) -> QuorumAssessment {
        let mut assessment = QuorumAssessment::default();

        for group in groups {
            let Some(problem) = self.worst_shortage(group) else { continue };
            if group.is_used {
                assessment.problems.push(problem);
            }
            if group.has_defaults {
                assessment.do_defaults_fail = true;
            }
        }

        assessment
    }

    /// Counts the partitions that have all their replicas in every bucket, only a quorum, or less than a quorum. A
    /// partition counts as below its quorum if it makes the cluster [unavailable](QuorumAssessment::is_unavailable).
    pub(super) fn partitions(&self, groups: &[QuorumGroup]) -> Partitions {
        let with_sites = Vec::from_iter(groups.iter().map(|group| (group, self.client_sites(group.quorums))));
        let mut counts = Partitions { total: self.view.partitions().get().into(), ..Partitions::default() };

        for partition in self.view.partitions().all() {
            let mut do_defaults_fail = false;
            let mut does_used_group_fail = false;
            for (group, sites) in &with_sites {
                if self.fails_in_any_site(group.quorums, sites, partition) {
                    do_defaults_fail |= group.has_defaults;
                    does_used_group_fail |= group.is_used;
                }
            }

            // The two may be the same group. A partition in which only one of them fails is not below its quorum.
            if do_defaults_fail && does_used_group_fail {
                counts.below_quorum += 1;
            } else if groups.iter().all(|group| self.is_fully_replicated(group, partition)) {
                counts.all_owners += 1;
            } else {
                counts.quorum += 1;
            }
        }

        counts
    }

    fn is_fully_replicated(&self, group: &QuorumGroup, partition: PartitionId) -> bool {
        if !self.are_all_replicas_healthy(group.quorums, partition) {
            return false;
        }

        // Having fewer than N replicas counts only for the default N. If the cluster is too small for one bucket's own
        // N, another check reports that.
        !group.has_defaults || self.has_n_replicas(group.quorums, partition)
    }

    /// Whether the replicas of a partition serve, reach each other, can store writes, and are not behind.
    fn are_all_replicas_healthy(&self, quorums: Quorums, partition: PartitionId) -> bool {
        // The `read_set` has the replicas that reads ask.
        let replicas = quorums.placement(self.view, partition).read_set();

        replicas.iter().all(|replica| {
            let site = self.view.region(*replica).unwrap_or(ANY_SITE);
            let reaches_all = replicas.iter().all(|other| self.is_reachable_from(site, *other));
            reaches_all && !self.unwritable.contains(replica) && !self.behind.contains(replica)
        })
    }

    /// Whether the layout assigns N replicas to a partition, which it cannot do in a cluster that is too small.
    fn has_n_replicas(&self, quorums: Quorums, partition: PartitionId) -> bool {
        let placement = quorums.placement(self.view, partition);
        // `read_n` is the bucket's N. While that changes, it is the old N or the new one, depending on how far this
        // partition has moved.
        let (read_n, _) = placement.n.in_phase(placement.phase);
        placement.read_set().len() >= usize::from(read_n.get())
    }

    /// Whether a replica responds, and the link from the client's site to the replica's region works.
    fn is_reachable_from(&self, site: &str, replica: NodeId) -> bool {
        if !self.serving.contains_key(&replica) {
            return false;
        }

        match self.view.region(replica) {
            Some(region) => !self.links.is_broken(site, region),
            None => true,
        }
    }

    /// The sites from which requests have to be evaluated. A site without a serving member has no clients.
    fn client_sites(&self, quorums: Quorums) -> BTreeSet<&'a str> {
        let does_site_matter = uses_local_quorum(quorums) || self.links.is_any_broken();
        if !does_site_matter {
            return [ANY_SITE].into();
        }

        sites(self.view.topology(), |node| self.serving.contains_key(&node))
    }

    /// Whether reads or writes of a partition fail from any of these sites.
    fn fails_in_any_site(&self, quorums: Quorums, sites: &BTreeSet<&str>, partition: PartitionId) -> bool {
        // A replica that does not respond cannot store a write either, so `Disks` covers `Writers`.
        let has = |shortage, site| self.has_shortage(shortage, quorums, site, partition);
        sites.iter().any(|site| has(Shortage::Readers, site) || has(Shortage::Disks, site))
    }

    /// Whether the requests from a site find too few replicas of this kind in a partition.
    fn has_shortage(&self, shortage: Shortage, quorums: Quorums, site: &str, partition: PartitionId) -> bool {
        let is_reachable = |node| self.is_reachable_from(site, node);
        let can_store = |node| is_reachable(node) && !self.unwritable.contains(&node);

        match shortage {
            Shortage::Readers => !self.can_read(quorums, site, partition),
            Shortage::Writers => !self.can_write(quorums, site, partition, is_reachable),
            Shortage::Disks => !self.can_write(quorums, site, partition, can_store),
        }
    }

    fn can_read(&self, quorums: Quorums, site: &str, partition: PartitionId) -> bool {
        // With a sloppy quorum, fallbacks stand in for replicas. But only a replica has the earlier writes, so a read
        // still needs one.
        let level = if quorums.is_sloppy { ConsistencyLevel::One } else { quorums.r };

        let quorum = self.quorum(quorums, LevelUse::Read, level, site, partition);
        quorum.is_met_by(|replica| self.is_reachable_from(site, replica) && self.has_data(replica, quorums, partition))
    }

    /// Whether a write succeeds if the members that `stores` selects store it. It must select only serving members.
    fn can_write(&self, quorums: Quorums, site: &str, partition: PartitionId, stores: impl Fn(NodeId) -> bool) -> bool {
        if quorums.is_linearizable {
            // A linearizable write needs a leader, and only replicas that have the data can elect one.
            let votes = |replica| stores(replica) && self.has_data(replica, quorums, partition);
            return can_have_leader(self.view, partition, quorums.n, votes);
        }

        let quorum = self.quorum(quorums, LevelUse::Write, quorums.w, site, partition);
        if quorum.is_met_by(&stores) {
            return true;
        }
        if !quorums.is_sloppy {
            return false;
        }

        // Each fallback that can store a hint stands in for one missing replica. Only replicas that count for this
        // quorum are replaced: for a local quorum, those in the client's site.
        let first_token = self.view.partitions().tokens(partition).0;
        let fallbacks = self.view.fallbacks(first_token, quorums.n);
        let usable_fallbacks = fallbacks.into_iter().filter(|node| stores(*node)).count();

        // `holders` has the replicas that writes go to, which during a move are both the old and the new ones.
        let replicas = self.view.holders(partition, quorums.n).into_iter();
        let missing = replicas.filter(|replica| !stores(*replica) && quorum.counts(*replica));
        let replaced = Vec::from_iter(missing.take(usable_fallbacks));

        quorum.is_met_by(|replica| stores(replica) || replaced.contains(&replica))
    }

    /// Whether the reads of a serving replica count in a partition. They do not while it waits for a refill.
    fn has_data(&self, replica: NodeId, quorums: Quorums, partition: PartitionId) -> bool {
        // `before` and `after` differ only while the bucket's N changes.
        let n = quorums.n.before.max(quorums.n.after).get();
        // A member whose findings are unknown is assumed to have its data.
        self.serving[&replica].is_none_or(|found| found.is_trusted(partition.0, n))
    }

    fn quorum(
        &self,
        quorums: Quorums,
        usage: LevelUse,
        mut level: ConsistencyLevel,
        site: &str,
        partition: PartitionId,
    ) -> Quorum {
        let placement = quorums.placement(self.view, partition);

        // An R or W above the number of replicas is treated as `all` here, because another check reports a cluster that
        // is too small for a bucket.
        if let ConsistencyLevel::Count(count) = level
            && usize::from(count) > placement.read_set().len()
        {
            level = ConsistencyLevel::All;
        }

        Quorum::of(self.view.topology(), &placement, (usage, level), site)
    }

    /// The worst shortage of a group, with the partitions and sites that have it. `None` if all its requests succeed.
    fn worst_shortage(&self, group: &QuorumGroup) -> Option<Problem> {
        let sites = self.client_sites(group.quorums);
        let partitions = self.view.partitions();

        for shortage in [Shortage::Readers, Shortage::Writers, Shortage::Disks] {
            let fails = |site: &str, partition| self.has_shortage(shortage, group.quorums, site, partition);

            let is_failing_site = |site: &&str| partitions.all().any(|partition| fails(site, partition));
            let failing_sites = Vec::from_iter(sites.iter().copied().filter(is_failing_site));
            if failing_sites.is_empty() {
                continue;
            }

            let is_failing_partition =
                |&partition: &PartitionId| failing_sites.iter().any(|site| fails(site, partition));
            let is_everywhere = failing_sites.len() == sites.len();
            return Some(Problem::NoQuorum {
                buckets: if group.has_defaults { BucketSet::Defaults } else { BucketSet::Named(group.names.clone()) },
                shortage,
                failing: partitions.all().filter(is_failing_partition).count(),
                partitions: partitions.get().into(),
                sites: if is_everywhere { Vec::new() } else { failing_sites.into_iter().map(String::from).collect() },
            });
        }

        None
    }
}

#[cfg(test)]
pub(super) mod tests;
