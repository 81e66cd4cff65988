//! Checks of the invariants of a layout.

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::{Layout, Member, NodeId};

use super::{member_of, partitions};

/// The number of members in each zone.
fn zone_sizes(layout: &Layout) -> BTreeMap<&str, usize> {
    let mut sizes = BTreeMap::new();
    layout.members().iter().for_each(|m| *sizes.entry(m.zone.as_str()).or_default() += 1);
    sizes
}

/// The number of the given nodes in each zone.
fn zone_counts<'a>(layout: &'a Layout, nodes: &[NodeId]) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    nodes.iter().for_each(|&node| *counts.entry(member_of(layout, node).zone.as_str()).or_default() += 1);
    counts
}

/// The bounds of R2: the minimum and maximum number of a partition's replicas in each zone.
fn zone_bounds(layout: &Layout) -> BTreeMap<&str, (usize, usize)> {
    let width = layout.members().len().min(layout.n().get().into());
    let sizes = zone_sizes(layout);
    let level = (0..=width).filter(|&k| sizes.values().map(|&size| size.min(k)).sum::<usize>() <= width).max();
    let level = level.expect("level 0 fits");
    sizes.into_iter().map(|(zone, size)| (zone, (size.min(level), size.min(level + 1)))).collect()
}

fn check_replicas(layout: &Layout) {
    let width = layout.members().len().min(layout.n().get().into());
    let bounds = zone_bounds(layout);
    for partition in partitions(layout) {
        let replicas = layout.replicas(partition);
        let distinct: BTreeSet<_> = replicas.iter().collect();
        assert_eq!((replicas.len(), distinct.len()), (width, width), "R1 at {partition:?}");
        let counts = zone_counts(layout, replicas);
        for (zone, &(least, most)) in &bounds {
            let count = counts.get(zone).copied().unwrap_or(0);
            assert!(
                (least..=most).contains(&count),
                "R2: {count} owners of {partition:?} in {zone}, not {least}–{most}"
            );
        }
        if bounds.len() >= width {
            assert_eq!(counts.len(), width, "R2: {partition:?} has two owners in a zone");
        }
    }
}

/// R3, checked without computing shares: the loads of two nodes that could exchange load differ only by rounding.
fn check_loads(layout: &Layout) {
    let whole = usize::from(layout.partitions().get());
    let width = layout.members().len().min(layout.n().get().into());
    let load = |m: &Member| layout.owned_partitions(m.id);
    assert_eq!(layout.members().iter().map(load).sum::<usize>(), whole * width, "R3: wrong number of replicas");
    let bounds = zone_bounds(layout);
    let mut zone_loads: BTreeMap<&str, usize> = BTreeMap::new();
    layout.members().iter().for_each(|m| *zone_loads.entry(&m.zone).or_default() += load(m));
    // Rounding may move each member of a zone one partition away from the bound.
    let bound = |zone: &str| {
        let size = zone_sizes(layout)[zone];
        let ((least, most), load) = (bounds[zone], zone_loads[zone]);
        load < least * whole + size || load + size > most * whole
    };
    for a in layout.members() {
        assert!(load(a) <= whole, "R1: {} owns a partition twice", a.id);
        for b in layout.members() {
            if (a.zone != b.zone && (bound(&a.zone) || bound(&b.zone))) || load(a) >= whole || load(b) >= whole {
                continue;
            }
            let ratio = f64::from(a.weight) / f64::from(b.weight);
            let difference = (load(a) as f64 - ratio * load(b) as f64).abs();
            assert!(difference < 1.0 + ratio + 1e-6, "R3: loads {} and {}, weight ratio {ratio}", load(a), load(b));
        }
    }
}

/// R4: each node is first in an equal part of its partitions, and the first replicas are in as many zones as possible.
fn check_order(layout: &Layout) {
    let width = layout.members().len().min(layout.n().get().into());
    let mut firsts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for partition in partitions(layout) {
        let replicas = layout.replicas(partition);
        *firsts.entry(replicas[0]).or_default() += 1;
        let zones = zone_counts(layout, replicas).len();
        for length in 1..=width {
            let seen = zone_counts(layout, &replicas[..length]).len();
            assert_eq!(seen, zones.min(length), "R4: the first {length} owners of {partition:?}");
        }
    }
    for m in layout.members() {
        let (owned, first) = (layout.owned_partitions(m.id), firsts.get(&m.id).copied().unwrap_or(0));
        assert!((owned / width..=owned.div_ceil(width)).contains(&first), "R4: first in {first} of {owned}");
    }
}

/// R8: the replicas, then distinct fallbacks, each in one of the least represented zones that have a node left.
fn check_preference_lists(layout: &Layout) {
    for partition in partitions(layout) {
        let list = layout.preference_list(partition);
        let distinct: BTreeSet<_> = list.iter().collect();
        let expected = layout.members().len().min(12);
        assert_eq!((list.len(), distinct.len()), (expected, expected), "R8 at {partition:?}");
        for at in layout.replicas(partition).len()..list.len() {
            let counts = zone_counts(layout, &list[..at]);
            let count = |node: &NodeId| counts.get(member_of(layout, *node).zone.as_str()).copied().unwrap_or(0);
            let rest = layout.members().iter().map(|m| &m.id).filter(|id| !list[..at].contains(id));
            assert_eq!(Some(count(&list[at])), rest.map(count).min(), "R8: fallback {at} of {partition:?}");
        }
    }
}

/// Checks R1 to R4 and R8.
pub(crate) fn check(layout: &Layout) {
    check_replicas(layout);
    check_loads(layout);
    check_order(layout);
    check_preference_lists(layout);
}
