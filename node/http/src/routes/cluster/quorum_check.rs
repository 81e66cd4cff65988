//! The check that every bucket has enough owners for its own R and W.

use std::collections::BTreeMap;

use rondo_api::reports::Findings;
use rondo_api::{Advice, Check};
use rondo_coordinator::{Bucket, ConsistencyLevel, QuorumKind};
use rondo_ring::{NodeId, PartitionId, Replication, View};
use rondo_server::Service;

use crate::routes::cluster::{is_serving, needed};

/// The number of buckets that one finding names.
const NAMES_MAX: usize = 5;

/// What the requests of a bucket need. Buckets with the same needs are counted once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Needs {
    n: Replication,
    readers: usize,
    writers: usize,
}

impl Needs {
    fn of(service: &Service, view: &View, name: &str, bucket: &Bucket) -> Self {
        let n = service.replication(view, name);
        let owners = view.placement_of(PartitionId(0), n).read_set().len();
        let needed = |level: ConsistencyLevel| needed(service.level(name, bucket, level), owners).min(owners);
        match bucket.quorum {
            QuorumKind::Strict => Self { n, readers: needed(bucket.r), writers: needed(bucket.w) },
            // Fallbacks take the writes, but only an owner has the earlier ones.
            QuorumKind::Sloppy => Self { n, readers: 1, writers: 0 },
        }
    }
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
fn shortfall(view: &View, needs: Needs, serving: &BTreeMap<NodeId, &[u16]>) -> Option<(usize, &'static str)> {
    let (mut unreadable, mut unwritable) = (0, 0);
    for partition in 0..view.partitions().get() {
        let placement = view.placement_of(PartitionId(partition), needs.n);
        let owners = placement.read_set();
        let there = owners.iter().filter_map(|owner| serving.get(owner));
        let readers = there.clone().filter(|untrusted| untrusted.binary_search(&partition).is_err());
        unreadable += usize::from(readers.count() < needs.readers.min(owners.len()));
        // While the partition moves, a write also needs its other owners.
        let do_others_lack = placement.other_set().is_some_and(|others| {
            others.iter().filter(|owner| serving.contains_key(owner)).count() < needs.writers.min(others.len() / 2 + 1)
        });
        unwritable += usize::from(there.count() < needs.writers.min(owners.len()) || do_others_lack);
    }
    [(unreadable, "read"), (unwritable, "written")].into_iter().find(|(count, _)| *count > 0)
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
        let (view, needs) = (view(3, 3, &[]), Needs { n: bucket(3).n.into(), readers: 2, writers: 2 });
        let with = |untrusted: &[u16]| shortfall(&view, needs, &[(NodeId(1), &[][..]), (NodeId(2), untrusted)].into());
        assert_eq!((with(&[]), with(&[3, 9])), (None, Some((2, "read"))));
    }
}
