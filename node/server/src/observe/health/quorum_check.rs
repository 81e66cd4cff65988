//! Judges every bucket by its own owners, and by its own R and W. It counts with the coordinator's [`Quorum`].

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::reports::Findings;
use rondo_api::{Advice, Check, Partitions};
use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::register::can_have_leader;
use rondo_coordinator::sites::sites;
use rondo_coordinator::{ConsistencyLevel, LevelUse};
use rondo_ring::{NodeId, PartitionId, View};
use rondo_text::counted;

use crate::catalogue::buckets::Buckets;
use crate::catalogue::quorums::Quorums;
use crate::observe::health::regions::Links;
use crate::observe::health::{Observer, is_serving};

/// The number of buckets that one finding names.
const NAMES_MAX: usize = 5;

/// Buckets with the same owners and quorums. They are judged once.
pub(super) struct Group {
    pub(super) quorums: Quorums,
    /// Whether these are the quorums of a bucket without properties.
    pub(super) has_defaults: bool,
    /// False if no such bucket has properties or data, but others have. No client needs these quorums then.
    pub(super) is_used: bool,
    /// The buckets that the client may know.
    pub(super) names: Vec<String>,
}

impl Group {
    /// All groups. `is_shown` selects the buckets that may be named.
    pub(super) fn all(observer: &Observer<'_>, view: &View, is_shown: impl Fn(&str) -> bool) -> Vec<Self> {
        let (groups, known) = (observer.buckets.by_quorums(view), observer.regions.data());
        let has_properties = |name: &String| observer.buckets.get(name).state.has_properties && name != Buckets::OTHERS;
        let has_others = groups.values().flatten().any(has_properties);
        let with_data =
            BTreeSet::from_iter(known.buckets().into_iter().map(|name| observer.buckets.quorums(view, name)));
        let group = |(quorums, mut names): (Quorums, Vec<String>)| {
            let has_defaults = names.iter().any(|name| name == Buckets::OTHERS);
            names.retain(has_properties);
            let is_empty = || !with_data.contains(&quorums) && known.covers(view, quorums);
            let is_used = !names.is_empty() || !has_others || !is_empty();
            names.retain(|name| is_shown(name));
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
    links: &'a Links,
}

/// What the requests of the buckets meet.
#[derive(Default)]
pub(super) struct Judgement {
    /// A finding for each group of buckets whose requests fail in some partition.
    pub(super) advice: Vec<Advice>,
    /// Whether requests with the default N, R and W fail, or would if there were such a bucket.
    pub(super) do_defaults_fail: bool,
}

impl Judgement {
    /// A bucket that asks for more than the defaults does not make the cluster unavailable, and unused defaults do not either.
    pub(super) fn is_unavailable(&self) -> bool {
        self.do_defaults_fail && !self.advice.is_empty()
    }
}

impl<'a> Presence<'a> {
    /// The members that are not down, without the `absent` ones. A member counts for reads as far as its `findings` say.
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
        Self { view, serving: members.filter(serves).map(|node| (node, found(node))).collect(), links }
    }

    pub(super) fn judge(&self, groups: &[Group]) -> Judgement {
        let mut judgement = Judgement::default();
        for group in groups {
            let Some((count, what)) = self.shortfall(group.quorums) else { continue };
            let buckets =
                if group.has_defaults { "buckets with the default N, R and W".into() } else { listed(&group.names) };
            let problem = format!(
                "{count} of {} of {buckets} cannot be {what}",
                counted(self.view.partitions().get(), "partition", "partitions")
            );
            let advice = Check::Quorum
                .advice(problem, "Too many of their replicas are down or missing data. Bring those nodes back");
            judgement.advice.extend(group.is_used.then_some(advice));
            judgement.do_defaults_fail |= group.has_defaults;
        }
        judgement
    }

    /// Counts a partition as whole if it has all owners in every bucket, and as below its quorum if it makes the cluster
    /// [unavailable](Judgement::is_unavailable).
    pub(super) fn partitions(&self, groups: &[Group]) -> Partitions {
        let groups = Vec::from_iter(groups.iter().map(|group| (group, self.sites(group.quorums))));
        let is_whole = |partition| {
            groups.iter().all(|(group, _)| {
                // Another check reports a cluster that is too small for a single bucket.
                self.has_all_owners(group.quorums, partition)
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

    /// Whether the owners are there, and reach each other.
    fn has_all_owners(&self, quorums: Quorums, partition: PartitionId) -> bool {
        let owners = quorums.placement(self.view, partition).read_set();
        let reaches_all =
            |one: &NodeId| owners.iter().all(|other| self.reaches(self.view.region(*one).unwrap_or(""), *other));
        owners.iter().all(reaches_all)
    }

    fn has_n(&self, quorums: Quorums, partition: PartitionId) -> bool {
        let placement = quorums.placement(self.view, partition);
        placement.read_set().len() >= placement.n.in_phase(placement.phase).0.get().into()
    }

    fn reaches(&self, site: &str, owner: NodeId) -> bool {
        self.serving.contains_key(&owner)
            && !self.view.region(owner).is_some_and(|region| self.links.is_broken(site, region))
    }

    /// The sites whose clients can fare differently. A site without a member that is there has no clients.
    fn sites(&self, quorums: Quorums) -> BTreeSet<&'a str> {
        let may_differ = [quorums.r, quorums.w].contains(&ConsistencyLevel::LocalQuorum) || !self.links.are_whole();
        if may_differ { sites(self.view.topology(), |node| self.serving.contains_key(&node)) } else { [""].into() }
    }

    fn fails_anywhere(&self, quorums: Quorums, sites: &BTreeSet<&str>, partition: PartitionId) -> bool {
        sites.iter().any(|site| {
            [LevelUse::Read, LevelUse::Write].into_iter().any(|it| self.fails(quorums, it, site, partition))
        })
    }

    /// Whether the reads or the writes of a site lack votes in a partition.
    fn fails(&self, quorums: Quorums, usage: LevelUse, site: &str, partition: PartitionId) -> bool {
        let (view, placement) = (self.view, quorums.placement(self.view, partition));
        let is_there = |owner| self.reaches(site, owner);
        let n = quorums.n.before.max(quorums.n.after).get();
        let has_data =
            |owner| is_there(owner) && self.serving[&owner].is_none_or(|found| found.is_trusted(partition.0, n));
        let quorum = |level| {
            // Another check reports a cluster that is too small for a bucket.
            let is_too_high =
                matches!(level, ConsistencyLevel::Count(count) if usize::from(count) > placement.read_set().len());
            Quorum::of(
                view.topology(),
                &placement,
                (usage, if is_too_high { ConsistencyLevel::All } else { level }),
                site,
            )
        };
        !match usage {
            // Fallbacks take the writes, but only an owner has the earlier ones.
            LevelUse::Read if quorums.is_sloppy => quorum(ConsistencyLevel::One).is_met_by(has_data),
            LevelUse::Write if quorums.is_sloppy => true,
            // Only during a move does a leader need more owners than R and W say.
            LevelUse::Write if quorums.is_linearizable && view.topology().is_changing() => {
                can_have_leader(view, partition, quorums.n, has_data)
            }
            LevelUse::Read => quorum(quorums.r).is_met_by(has_data),
            LevelUse::Write => quorum(quorums.w).is_met_by(is_there),
        }
    }

    /// How many partitions lack owners, and for what.
    fn shortfall(&self, quorums: Quorums) -> Option<(usize, String)> {
        let (sites, partitions) = (self.sites(quorums), || self.view.partitions().all());
        [(LevelUse::Read, "read"), (LevelUse::Write, "written")].into_iter().find_map(|(usage, what)| {
            let fails = |site: &str, partition| self.fails(quorums, usage, site, partition);
            let failing = Vec::from_iter(sites.iter().copied().filter(|site| partitions().any(|it| fails(site, it))));
            let count = partitions().filter(|&it| failing.iter().any(|site| fails(site, it))).count();
            let place = if failing.len() < sites.len() { format!(" in {}", failing.join(", ")) } else { String::new() };
            (count > 0).then(|| (count, format!("{what}{place}")))
        })
    }
}

/// How many owners the partitions would have without these members, in the bucket that would suffer most. Its quorum is
/// what its R and W need without fallbacks, in every site that has a member left.
pub fn partitions_without(observer: &Observer<'_>, view: &View, absent: &[NodeId]) -> Partitions {
    let links = Links::default();
    let presence = Presence::new(view, None, &links, |node| absent.contains(&node) || observer.is_failing(node));
    let counted = |group: &Group| {
        let quorums = Quorums { is_sloppy: false, ..group.quorums };
        let sites = presence.sites(quorums);
        let is_whole = |partition| presence.has_all_owners(quorums, partition) && presence.has_n(quorums, partition);
        (presence.count(is_whole, |partition| presence.fails_anywhere(quorums, &sites, partition)), group.has_defaults)
    };
    let used = Group::all(observer, view, |_| false).into_iter().filter(|group| group.is_used);
    let worst =
        used.map(|group| counted(&group)).max_by_key(|(counted, has_defaults)| (counted.below_quorum, *has_defaults));
    worst.expect("invariant: the defaults count unless another bucket does").0
}

fn listed(names: &[String]) -> String {
    match names.len() {
        0 => "another bucket".into(),
        1 => format!("bucket {}", names[0]),
        2..=NAMES_MAX => format!("buckets {}", names.join(", ")),
        all => format!("buckets {} and {} more", names[..NAMES_MAX].join(", "), all - NAMES_MAX),
    }
}

#[cfg(test)]
pub(super) mod tests;
