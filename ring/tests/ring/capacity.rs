//! The predictions of where new nodes help, compared with real layouts.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use rondo_ring::capacity::{additions, must_grow_together, nodes_to_relieve, overload};
use rondo_ring::{Layout, Member, NodeId, PartitionCount, ReplicationFactor};

const PARTITIONS: u16 = 128;

fn add(members: &mut Vec<Member>, zone: &str, weight: u32, count: usize) {
    for _ in 0..count {
        members.push(Member { id: NodeId(members.len() as u128 + 1), zone: zone.into(), weight });
    }
}

/// A word for each zone, with a digit for the weight of each member.
fn cluster(zones: &str) -> Vec<Member> {
    let mut members = Vec::new();
    for (zone, weights) in zones.split(' ').enumerate() {
        weights.bytes().for_each(|digit| add(&mut members, &zone.to_string(), (digit - b'0').into(), 1));
    }
    members
}

fn owned(members: &[Member], n: usize) -> Vec<usize> {
    let n = ReplicationFactor::new(n as u8).unwrap();
    let layout = Layout::bootstrap(members.to_vec(), PartitionCount::new(PARTITIONS).unwrap(), n).unwrap();
    members.iter().map(|member| layout.owned_partitions(member.id)).collect()
}

#[test]
fn zones_that_cost_nothing_are_even() {
    for (zones, n) in
        [("1151", 3), ("1 1 4", 3), ("2 11 11", 3), ("111 11", 3), ("11 11 1", 2), ("11 11 1", 5), ("1 1", 3)]
    {
        assert_eq!(overload(&cluster(zones), n), None, "{zones} with N = {n}");
    }
}

#[test]
fn the_suggested_nodes_make_the_zones_even_and_relieve_the_member() {
    for (zones, n, expected) in [
        ("11 11 1", 3, 1),
        ("11 1 1", 3, 2),
        ("111 11 11", 3, 2),
        ("11111 1", 3, 2),
        ("111 1", 2, 2),
        ("1111 11", 4, 2),
        ("1111 1111 1", 5, 1),
        ("1111 1 1 1", 3, 3),
        ("33 33 4", 3, 1),
    ] {
        let mut members = cluster(zones);
        let found = overload(&members, n).unwrap();
        let index = members.iter().position(|member| *member == found.member).unwrap();
        let before = owned(&members, n)[index];
        assert!((found.share * f64::from(PARTITIONS) - before as f64).abs() < 1.0, "{zones}: {found:?}");

        let added = additions(&members, n);
        assert_eq!(added.values().sum::<usize>(), expected, "{zones}: {added:?}");
        added.iter().for_each(|((zone, weight), count)| add(&mut members, zone, *weight, *count));
        assert_eq!(overload(&members, n), None, "{zones}");
        assert!(owned(&members, n)[index] < before, "{zones}");
    }
}

#[test]
fn a_member_is_relieved_by_the_predicted_number_of_nodes_and_no_fewer() {
    for (zones, n) in [("1 11 11", 3), ("1 111", 4), ("1", 3), ("9111", 3), ("1 1 1", 5)] {
        let mut members = cluster(zones);
        let Member { zone, weight, .. } = members[0].clone();
        let before = owned(&members, n)[0];
        let count = nodes_to_relieve(&members, 0, n);
        for added in 1..=count {
            add(&mut members, &zone, weight, 1);
            assert_eq!(owned(&members, n)[0] < before, added == count, "{zones} with {added} more");
        }
    }
}

#[test]
fn one_more_node_relieves_the_busiest_unless_the_zones_must_grow_together() {
    for (zones, n) in (1..=4).flat_map(|zones| (2..=6).map(move |n| (zones, n))) {
        let busiest = |nodes: usize| {
            let mut members = Vec::new();
            (0..nodes).for_each(|node| add(&mut members, &(node % zones).to_string(), 1, 1));
            owned(&members, n).into_iter().max().unwrap()
        };
        let by_size = Vec::from_iter((n..=9).map(busiest));
        println!("N = {n}, {zones} zones, {n} to 9 nodes: {by_size:?} of {PARTITIONS}");
        let does_each_help = by_size.is_sorted_by(|before, after| after < before);
        assert_eq!(must_grow_together(zones, n), !does_each_help, "{zones} zones with N = {n}");
        let even = (n..).zip(by_size).filter(|(nodes, _)| *nodes == n || nodes % zones == 0);
        assert!(even.is_sorted_by(|(_, before), (_, after)| after < before), "{zones} zones with N = {n}");
    }
}
