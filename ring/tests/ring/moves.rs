//! Invariant R5: a change of members moves few replicas.

use std::collections::BTreeMap;

use crate::common::{any_members, any_partition_count, equal_members, member, n, node, partitions, q};
use crate::fewest_copies::fewest_copies;
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence::Direct;
use rondo_ring::{Layout, Member, NodeId};

/// Members of weight 1, all in one zone or each in its own.
fn equal(count: usize, own_zones: bool) -> Vec<Member> {
    (0..count).map(|i| member(i, &if own_zones { format!("zone-{i}") } else { "here".into() })).collect()
}

/// The number of replicas that every possible assignment must copy: the sum of what the nodes gain.
fn gains(before: &Layout, after: &Layout) -> usize {
    after.members().iter().map(|m| after.owned_partitions(m.id).saturating_sub(before.owned_partitions(m.id))).sum()
}

fn copies(before: &Layout, after: &Layout) -> usize {
    before.moves(after).filter(|m| m.joins.is_some()).count()
}

#[test]
fn a_join_of_equals_moves_the_share_of_the_new_member_and_nothing_else() {
    for (replicas, own_zones) in (1..=7).flat_map(|replicas| [(replicas, false), (replicas, true)]) {
        let mut layout = Layout::bootstrap(equal(1, own_zones), q(128), n(replicas)).unwrap();
        for count in 2..=25 {
            let next = layout.successor(equal(count, own_zones)).unwrap();
            let joiner = node(count - 1);
            assert!(layout.moves(&next).all(|m| m.joins == Some(joiner)), "N={replicas}, member {count}");
            assert_eq!(layout.moves(&next).count(), next.owned_partitions(joiner));
            layout = next;
        }
    }
}

#[test]
fn a_leave_of_equals_moves_the_share_of_the_leaver_and_nothing_else() {
    for (replicas, own_zones) in (1..=7).flat_map(|replicas| [(replicas, false), (replicas, true)]) {
        let mut layout = Layout::bootstrap(equal(25, own_zones), q(128), n(replicas)).unwrap();
        for count in (1..25).rev() {
            let next = layout.successor(equal(count, own_zones)).unwrap();
            let leaver = node(count);
            assert!(layout.moves(&next).all(|m| m.leaves == Some(leaver)), "N={replicas}, {count} stay");
            assert_eq!(layout.moves(&next).count(), layout.owned_partitions(leaver));
            layout = next;
        }
    }
}

#[test]
fn replacing_a_node_by_an_equal_one_moves_its_share_only() {
    let layout = Layout::bootstrap(equal_members(9), q(256), n(3)).unwrap();
    let mut members = equal_members(10);
    members.remove(4);
    let next = layout.successor(members).unwrap();
    assert!(layout.moves(&next).all(|m| m.leaves == Some(node(4))));
    assert_eq!(layout.moves(&next).count(), layout.owned_partitions(node(4)));
}

#[test]
fn zones_can_force_many_more_copies_than_the_nodes_gain() {
    let places = [(0, 1_000), (0, 1), (1, 1), (2, 1_000), (1, 1), (1, 2), (2, 1), (0, 1)].into_iter().enumerate();
    let members =
        Vec::from_iter(places.map(|(i, (zone, weight))| Member { weight, ..member(i, &format!("zone-{zone}")) }));
    let all = Layout::bootstrap(members.clone(), q(128), n(5)).unwrap();
    let left = all.successor(members[..7].to_vec()).unwrap();
    assert_eq!((gains(&all, &left), fewest_copies(&all, &left), copies(&all, &left)), (55, 91, 91));
    assert_eq!(fewest_copies(&all, &all), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(Direct("tests/ring/moves.proptest-regressions")))]

    #[test]
    fn nothing_moves_when_nothing_changes(members in any_members(), partitions in any_partition_count()) {
        for replicas in 1..=7 {
            let layout = Layout::bootstrap(members.clone(), partitions, n(replicas)).unwrap();
            let next = layout.successor(members.clone()).unwrap();
            prop_assert_eq!(layout.moves(&next).count(), 0);
            prop_assert!(same_lists(&layout, &next), "the order of the owners changed");
        }
    }

    /// Uneven zones and weights can force chains: a node hands a partition to another node, which hands one on. Even
    /// then the number of copies stays close to the fewest that any layout needs.
    #[test]
    fn one_change_never_moves_much_more_than_it_must(
        members in any_members().prop_filter("at least one member must stay", |m| m.len() > 1),
        partitions in any_partition_count(),
    ) {
        let fewer = members[..members.len() - 1].to_vec();
        for replicas in 1..=7 {
            let all = Layout::bootstrap(members.clone(), partitions, n(replicas)).unwrap();
            let left = all.successor(fewer.clone()).unwrap();
            let few = Layout::bootstrap(fewer.clone(), partitions, n(replicas)).unwrap();
            let joined = few.successor(members.clone()).unwrap();
            for (what, before, after) in [("leave", &all, &left), ("join", &few, &joined)] {
                let copies = copies(before, after);
                let is_close_to = |least: usize| copies <= least + least / 2 + members.len();
                // The gains are never more than the fewest copies, and far quicker to find.
                let is_close = is_close_to(gains(before, after)) || is_close_to(fewest_copies(before, after));
                prop_assert!(is_close, "N={}, {}: {} copies", replicas, what, copies);
            }
        }
    }

    /// The moves turn the replicas of one layout into those of the next, for buckets of any N.
    #[test]
    fn moves_lead_from_one_layout_to_the_next(first in any_members(), second in any_members()) {
        let before = Layout::bootstrap(first, q(32), n(3)).unwrap();
        let after = before.successor(second).unwrap();
        for bucket in 1..=7 {
            let replicas = |layout: &Layout| -> BTreeMap<_, Vec<NodeId>> {
                let first = |p| layout.preference_list(p).iter().copied().take(bucket.into()).collect();
                partitions(layout).map(|p| (p, first(p))).collect()
            };
            let (mut moved, mut expected) = (replicas(&before), replicas(&after));
            for change in before.moves_of_bucket(&after, n(bucket)) {
                let nodes = moved.get_mut(&change.partition).unwrap();
                nodes.retain(|node| Some(*node) != change.leaves);
                nodes.extend(change.joins);
            }
            moved.values_mut().chain(expected.values_mut()).for_each(|nodes| nodes.sort());
            prop_assert_eq!(moved, expected);
        }
    }
}

fn same_lists(a: &Layout, b: &Layout) -> bool {
    partitions(a).all(|p| a.preference_list(p) == b.preference_list(p))
}
