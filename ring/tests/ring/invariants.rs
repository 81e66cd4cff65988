//! Tests of the invariants R1 to R4, R6 and R8 for every N, in founding layouts and after random changes.

use crate::common::rules::check;
use crate::common::{any_members, any_partition_count, equal_members, n, partitions};
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence::Direct;
use rondo_ring::{Layout, Member};

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(Direct("tests/ring/invariants.proptest-regressions")))]

    #[test]
    fn bootstrap_layouts_keep_every_invariant(members in any_members(), partitions in any_partition_count()) {
        for replicas in 1..=9 {
            check(&Layout::bootstrap(members.clone(), partitions, n(replicas)).unwrap());
        }
    }

    /// The sets share ids but differ in zones and weights, so every kind of change happens at once.
    #[test]
    #[ignore = "takes long: make test-all"]
    fn long_successors_keep_every_invariant(
        first in any_members(),
        second in any_members(),
        third in any_members(),
        partitions in any_partition_count(),
    ) {
        for replicas in 1..=9 {
            let mut layout = Layout::bootstrap(first.clone(), partitions, n(replicas)).unwrap();
            for members in [&second, &third] {
                layout = layout.successor(members.clone()).unwrap();
                check(&layout);
            }
            prop_assert_eq!(layout.epoch().0, 3);
        }
    }

    #[test]
    fn r6_the_order_of_the_members_does_not_matter(
        (members, shuffled) in any_members().prop_flat_map(|m| (Just(m.clone()), Just(m).prop_shuffle())),
        (next, shuffled_next) in any_members().prop_flat_map(|m| (Just(m.clone()), Just(m).prop_shuffle())),
    ) {
        let layout = Layout::bootstrap(members, crate::common::q(64), n(3)).unwrap();
        let same = Layout::bootstrap(shuffled, crate::common::q(64), n(3)).unwrap();
        prop_assert_eq!(&layout, &same);
        prop_assert_eq!(layout.successor(next).unwrap(), same.successor(shuffled_next).unwrap());
    }
}

#[test]
fn r3_load_is_proportional_to_weight_where_no_limit_binds() {
    for replicas in 1..=9_u8 {
        // The heaviest of the 24 nodes has a share of at most 7 · 6 / 84 of the partitions.
        let weighted = |(number, m): (usize, Member)| Member { weight: 1 + number as u32 % 6, ..m };
        let members: Vec<Member> = equal_members(24).into_iter().enumerate().map(weighted).collect();
        let layout = Layout::bootstrap(members, crate::common::q(1024), n(replicas)).unwrap();
        for m in layout.members() {
            let exact = f64::from(replicas) * 1024.0 * f64::from(m.weight) / 84.0;
            let load = layout.owned_partitions(m.id) as f64;
            assert!((load - exact).abs() < 1.0, "N={replicas}: {load} instead of {exact}");
        }
    }
}

#[test]
fn r3_a_node_too_heavy_owns_every_partition_once() {
    let mut members = equal_members(4);
    members[2].weight = 1000;
    let layout = Layout::bootstrap(members.clone(), crate::common::q(256), n(3)).unwrap();
    assert_eq!(layout.owned_partitions(members[2].id), 256);
    for light in [0, 1, 3] {
        assert!((170..=171).contains(&layout.owned_partitions(members[light].id)));
    }
}

#[test]
fn fewer_members_than_replicas_all_own_everything() {
    for count in 1..=6 {
        let layout = Layout::bootstrap(equal_members(count), crate::common::q(16), n(7)).unwrap();
        assert!(layout.members().iter().all(|m| layout.owned_partitions(m.id) == 16));
        assert!(partitions(&layout).all(|p| layout.replicas(p).len() == count));
    }
}
