//! The check that every bucket has enough owners for its own R and W. It counts with the coordinator's [`Quorum`].

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::reports::Findings;
use rondo_api::{Advice, Check, Partitions};
use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::register::can_have_leader;
use rondo_coordinator::sites::sites;
use rondo_coordinator::{Bucket, ConsistencyLevel, LevelUse, QuorumKind};
use rondo_ring::{NodeId, PartitionId, Replication, View};
use rondo_server::Service;

use crate::routes::cluster::{count_partitions, is_serving};

/// The number of buckets that one finding names.
const NAMES_MAX: usize = 5;

/// What the requests of a bucket need. Buckets with the same needs are counted once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Needs {
    n: Replication,
    r: ConsistencyLevel,
    /// `None` if writes need no owner.
    w: Option<ConsistencyLevel>,
    /// Whether they are registers during a move. Only then does a leader need more owners than R and W say.
    has_moving_registers: bool,
}

impl Needs {
    fn of(service: &Service, view: &View, name: &str, bucket: &Bucket) -> Self {
        let strict = Self::without_fallbacks(service, view, name, bucket);
        match bucket.quorum {
            QuorumKind::Strict => strict,
            // Fallbacks take the writes, but only an owner has the earlier ones.
            QuorumKind::Sloppy => Self { r: ConsistencyLevel::One, w: None, ..strict },
        }
    }

    fn without_fallbacks(service: &Service, view: &View, name: &str, bucket: &Bucket) -> Self {
        let n = service.replication(view, name);
        let owners = view.placement_of(PartitionId(0), n).read_set().len();
        // Another check reports a cluster that is too small for a bucket.
        let level = |level| match service.level(name, bucket, level) {
            ConsistencyLevel::Count(count) if usize::from(count) > owners => ConsistencyLevel::All,
            level => level,
        };
        let has_moving_registers = bucket.is_linearizable() && view.topology().is_changing();
        Self { n, r: level(bucket.r), w: Some(level(bucket.w)), has_moving_registers }
    }

    /// The sites whose clients can fare differently. A site without a member that is there has no clients.
    fn sites(self, view: &View, is_there: impl Fn(NodeId) -> bool) -> BTreeSet<&str> {
        let is_local = [Some(self.r), self.w].contains(&Some(ConsistencyLevel::LocalQuorum));
        if is_local { sites(view.topology(), is_there) } else { [""].into() }
    }

    /// Whether the reads or the writes of a site get their votes in a partition.
    fn are_met(
        self,
        view: &View,
        (usage, site): (LevelUse, &str),
        partition: u16,
        votes: impl Fn(NodeId) -> bool,
    ) -> bool {
        if self.has_moving_registers && usage == LevelUse::Write {
            return can_have_leader(view, PartitionId(partition), self.n, votes);
        }
        let placement = view.placement_of(PartitionId(partition), self.n);
        let level = if usage == LevelUse::Read { Some(self.r) } else { self.w };
        level.is_none_or(|level| Quorum::of(view.topology(), &placement, (usage, level), site).is_met_by(votes))
    }
}

/// How many owners the partitions would have without these members, in the bucket that would suffer most. Its quorum is
/// what its R and W need, in every site that has a member left.
pub(crate) fn partitions_without(service: &Service, view: &View, absent: &[NodeId]) -> Partitions {
    let is_there = |node| is_serving(view, node) && !absent.contains(&node) && !service.is_failing(node);
    let counted = |needs: Needs| {
        let sites = needs.sites(view, is_there);
        let requests = || sites.iter().flat_map(|&site| [(LevelUse::Read, site), (LevelUse::Write, site)]);
        count_partitions(view, needs.n, is_there, |partition| {
            requests().all(|it| needs.are_met(view, it, partition, is_there))
        })
    };
    let needs = |name: &str, bucket: &Bucket| Needs::without_fallbacks(service, view, name, bucket);
    let others: BTreeSet<_> = service.buckets().all().iter().map(|(name, bucket)| needs(name, bucket)).collect();
    let worse =
        |worst: Partitions, other: Partitions| if other.below_quorum > worst.below_quorum { other } else { worst };
    others.into_iter().map(counted).fold(counted(needs("", &service.buckets().defaults())), worse)
}

/// Finds the buckets with partitions that cannot be read or written. `is_shown` selects those that may be named.
pub(crate) fn check(
    service: &Service,
    view: &View,
    findings: &BTreeMap<NodeId, Findings>,
    is_shown: impl Fn(&str) -> bool,
) -> Vec<Advice> {
    let usual = Needs::of(service, view, "", &service.buckets().defaults());
    let mut groups = BTreeMap::from([(usual, Vec::new())]);
    for (name, bucket) in service.buckets().all() {
        let names = groups.entry(Needs::of(service, view, &name, &bucket)).or_default();
        names.extend(is_shown(&name).then_some(name));
    }
    let serving = serving(service, view, findings);
    let advise = |(needs, names): (Needs, Vec<String>)| {
        let (count, what) = shortfall(view, needs, &serving)?;
        let buckets = if needs == usual { "buckets with the default N, R and W".into() } else { listed(&names) };
        let problem = format!("{count} of {} partitions of {buckets} cannot be {what}", view.partitions().get());
        Some(Check::Quorum.advice(problem, "Too many of their owners are away or lack data. Bring those back"))
    };
    groups.into_iter().filter_map(advise).collect()
}

/// Whether requests with the default N, R and W must fail in some partition.
pub(crate) fn do_defaults_fail(service: &Service, view: &View, findings: &BTreeMap<NodeId, Findings>) -> bool {
    let needs = Needs::of(service, view, "", &service.buckets().defaults());
    shortfall(view, needs, &serving(service, view, findings)).is_some()
}

fn serving<'a>(
    service: &Service,
    view: &View,
    findings: &'a BTreeMap<NodeId, Findings>,
) -> BTreeMap<NodeId, &'a [u16]> {
    let members = view.topology().members().iter().map(|member| member.id);
    let is_silent = |node| service.is_failing(node) || findings.get(&node).is_some_and(|found| found.is_silent);
    let serving = members.filter(|node| is_serving(view, *node) && !is_silent(*node));
    serving.map(|node| (node, findings.get(&node).map_or(&[][..], |found| &found.untrusted))).collect()
}

/// How many partitions lack owners, and for what. `serving` has the members that answer, each with the partitions in
/// which its reads do not count.
fn shortfall(view: &View, needs: Needs, serving: &BTreeMap<NodeId, &[u16]>) -> Option<(usize, String)> {
    let sites = needs.sites(view, |node| serving.contains_key(&node));
    [(LevelUse::Read, "read"), (LevelUse::Write, "written")].into_iter().find_map(|(usage, what)| {
        let fails = |site: &str, partition: u16| {
            let needs_no_data = usage == LevelUse::Write && !needs.has_moving_registers;
            let counts = |untrusted: &&[u16]| needs_no_data || untrusted.binary_search(&partition).is_err();
            !needs.are_met(view, (usage, site), partition, |owner| serving.get(&owner).is_some_and(counts))
        };
        let partitions = || 0..view.partitions().get();
        let failing = Vec::from_iter(sites.iter().copied().filter(|site| partitions().any(|it| fails(site, it))));
        let count = partitions().filter(|&it| failing.iter().any(|site| fails(site, it))).count();
        let place = if failing.len() < sites.len() { format!(" in {}", failing.join(", ")) } else { String::new() };
        (count > 0).then(|| (count, format!("{what}{place}")))
    })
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
mod tests {
    use super::*;
    use crate::routes::cluster::tests::{bucket, view};

    #[test]
    fn an_owner_that_waits_for_its_refill_is_no_reader() {
        let (view, Bucket { n, r, w, .. }) = (view(3, 3, &[]), bucket(3));
        let needs = Needs { n: n.into(), r, w: Some(w), has_moving_registers: false };
        let with = |untrusted: &[u16]| shortfall(&view, needs, &[(NodeId(1), &[][..]), (NodeId(2), untrusted)].into());
        assert_eq!((with(&[]), with(&[3, 9])), (None, Some((2, "read".into()))));
    }
}
