//! Regions: R9, T10, T11, and their part of T1.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rondo_ring::topology::{Change, ChangeRefused, RegionRefused, TopologyFacts};
use rondo_ring::{ClusterVersion, Liveness, NodeId, PartitionId, Phase, ReplicaSlots, Token, Topology, View};
use serde_json::json;

use super::{all_done, cluster, member, settle};
use crate::common::{n, node, partitions, q, rules};

pub(super) const REGIONS: [&str; 3] = ["eu", "us", "za"];

/// A cluster whose regions have so many members, in two zones each. They are numbered through.
pub(super) fn bootstrapped(sizes: &[usize], replicas: u8) -> Topology {
    let regions = REGIONS.iter().zip(sizes).flat_map(|(region, size)| std::iter::repeat_n(region, *size));
    let members = regions.enumerate().map(|(number, region)| member(number, &format!("{region}/zone-{}", number % 2)));
    upgraded(Topology::bootstrap(members.collect(), q(16), n(replicas)).unwrap())
}

fn upgraded(mut topology: Topology) -> Topology {
    topology.set_cluster_version(ClusterVersion::HIGHEST);
    topology
}

pub(super) fn places(text: &str) -> Change {
    Change::Regions(text.parse().unwrap())
}

fn begun(topology: &Topology, changes: &[Change]) -> Topology {
    topology.advance(&TopologyFacts { changes: changes.to_vec(), ..all_done(topology) }).unwrap()
}

fn settled(topology: Topology) -> Topology {
    settle(topology).pop().inspect(check_blocks).unwrap()
}

fn regions_of(topology: &Topology, nodes: &[NodeId]) -> String {
    Vec::from_iter(nodes.iter().map(|node| topology.region(*node).unwrap())).join(" ")
}

fn row(topology: &Topology) -> String {
    regions_of(topology, topology.current().replicas(PartitionId(0)))
}

fn voters(topology: &Topology) -> [usize; 3] {
    REGIONS.map(|region| topology.voters().iter().filter(|voter| topology.region(**voter) == Some(region)).count())
}

fn without(topology: &Topology, lost: std::ops::Range<usize>) -> Topology {
    let survivors = topology.members().iter().map(|m| m.id).filter(|id| lost.clone().all(|lost| node(lost) != *id));
    settled(topology.recover(&survivors.collect(), 1).unwrap().topology)
}

fn refusal(topology: &Topology, change: &Change) -> RegionRefused {
    let Err(ChangeRefused::Regions(refused)) = topology.check(change) else { panic!("{change:?} is allowed") };
    refused
}

/// R9: the places of each region, taken as a layout of their own, have R1 to R4.
pub(super) fn check_blocks(topology: &Topology) {
    let (layout, mut start) = (topology.current(), 0);
    for (region, places) in topology.places().iter() {
        let members = Vec::from_iter(layout.members().iter().filter(|m| topology.region(m.id) == Some(region)));
        let width = members.len().min(places.into()).min(usize::from(layout.n().get()) - start);
        let index = |replica: &NodeId| members.iter().position(|m| m.id == *replica).expect("R9: a foreign owner");
        let replicas =
            Vec::from_iter(partitions(layout).flat_map(|p| &layout.replicas(p)[start..][..width]).map(index));
        if width > 0 {
            let block = json!({"epoch": 1, "partitions": 16, "n": width, "members": members, "owners": replicas});
            rules::check(&serde_json::from_value(block).unwrap());
        }
        start += width;
    }
    assert!(partitions(layout).all(|partition| layout.replicas(partition).len() == start), "R9: further owners");
}

#[test]
fn initial_members_get_places_and_voters() {
    for (sizes, replicas, places, expected) in [
        (&[1][..], 3, "eu=3", [1, 0, 0]),
        (&[3, 3], 3, "eu=3 us=3", [3, 0, 0]),
        (&[3, 5], 6, "us=3 eu=3", [0, 5, 0]),
        (&[2, 2], 3, "eu=2 us=2", [2, 1, 0]),
        (&[2, 2, 2], 3, "eu=1 us=1 za=1", [2, 2, 1]),
        (&[3, 1, 1], 3, "eu=1 us=1 za=1", [1, 1, 1]),
        (&[3, 3, 1], 7, "eu=3 us=3 za=1", [2, 2, 1]),
    ] {
        let topology = settled(bootstrapped(sizes, replicas));
        assert_eq!((&*topology.places().to_string(), voters(&topology)), (places, expected), "{sizes:?}");
    }
    assert!(Topology::bootstrap(vec![member(0, "eu/a"), member(1, "a")], q(16), n(3)).is_err());
}

#[test]
fn a_second_region_takes_nothing_from_the_first() {
    let start = upgraded(cluster(4, 16));
    let joins = [4, 5, 6].map(|number| Change::Join(member(number, "us/a")));
    let mut topology = start.clone();
    for changes in [&[places("eu=3")][..], &joins, &[places("eu=3 us=3")]] {
        topology = begun(&topology, changes);
        assert!(topology.next().is_none(), "{changes:?}");
    }
    let wide = settled(begun(&topology, &[Change::Replicas(n(6))]));
    assert_eq!((&*row(&wide), wide.voters()), ("eu eu eu us us us", start.voters()));
    assert!(partitions(wide.current()).all(|p| wide.current().replicas(p)[..3] == *start.current().replicas(p)));
}

#[test]
fn zones_become_regions() {
    let members = (0..6).map(|number| member(number, REGIONS[number % 2])).collect();
    let start = upgraded(Topology::bootstrap(members, q(16), n(6)).unwrap());
    assert_eq!(refusal(&start, &places("eu=3 za=3")), RegionRefused::Zones("eu, us".into()));
    assert_eq!(row(&settled(begun(&start, &[places("us=3 eu=3")]))), "us us us eu eu eu");
}

#[test]
fn the_first_region_goes_and_comes_back() {
    let start = bootstrapped(&[3, 3], 6);
    let in_peace = settled(begun(&start, &[places("us=3")]));
    let in_peace = settled(begun(&in_peace, &[0, 1, 2].map(|number| Change::Leave(node(number)))));
    for alone in [in_peace, without(&start, 0..3)] {
        assert_eq!((&*row(&alone), alone.regions(), voters(&alone)), ("us us us", vec!["us"], [0, 3, 0]));
        let joined = begun(&alone, &[7, 8, 9].map(|number| Change::Join(member(number, "eu/a"))));
        let back = settled(begun(&joined, &[places("eu=3 us=3")]));
        assert_eq!((&*row(&back), voters(&back)), ("eu eu eu us us us", [3, 0, 0]));
    }
    assert_eq!(row(&without(&begun(&start, &[places("eu=3")]), 0..3)), "us us us", "the survivors had no places");
}

/// Lets the members do all that they can while these are down.
fn without_hearing(start: Topology, changes: &[Change], down: &[usize]) -> Topology {
    let next = |now: &Topology| {
        let mut facts = TopologyFacts {
            changes: changes.to_vec(),
            down: down.iter().copied().map(node).collect(),
            ..all_done(now)
        };
        facts.installed.retain(|member, _| !facts.down.contains(member));
        facts.complete.retain(|copied| !facts.down.contains(&copied.receiver));
        now.advance(&facts)
    };
    std::iter::successors(Some(start), next).take(100).last().unwrap()
}

fn phases(topology: &Topology, replicas: u8) -> BTreeSet<Phase> {
    partitions(topology.current()).map(|partition| topology.placement(partition, n(replicas)).phase).collect()
}

#[test]
fn the_voters_follow_the_data_to_another_region() {
    for (sizes, replicas, wanted, expected) in [
        (&[3, 3][..], 3, "us=3 eu=3", [0, 3, 0]),
        (&[3, 3], 6, "us=3 eu=3", [0, 3, 0]),
        (&[3, 3], 6, "us=3", [0, 3, 0]),
        (&[3, 3, 1], 3, "us=3 eu=3 za=1", [2, 2, 1]),
    ] {
        let start = settled(without_hearing(bootstrapped(sizes, replicas), &[places("eu=3 us=3")], &[]));
        let moving = begun(&start, &[places(wanted)]);
        let cut = without_hearing(moving.clone(), &[], &[3, 4, 5, 6]);
        assert_eq!((voters(&cut), phases(&cut, 3)), ([3, 0, 0], [Phase::Old].into()), "eu goes on alone: {wanted}");
        let joined = begun(&moving, &[Change::Join(member(9, "eu/a"))]);
        assert!(settle(joined).iter().all(|step| step.next().is_none() || voters(step) == [3, 0, 0]), "{wanted}");
        assert_eq!(voters(&settled(cut)), expected, "{wanted}");
    }
}

#[test]
fn the_voters_do_not_move_to_a_region_that_is_away() {
    let mut steps = settle(begun(&bootstrapped(&[3, 3], 3), &[places("us=3 eu=3")]));
    let filled = steps.swap_remove(steps.len() - 2);
    let cut = without_hearing(filled, &[], &[3, 4, 5]);
    assert_eq!((cut.is_changing(), voters(&cut)), (false, [3, 0, 0]));
    assert_eq!(voters(&settled(cut)), [0, 3, 0]);
}

#[test]
fn a_replacement_waits_for_a_later_region_only_in_its_buckets() {
    let (start, change) = (bootstrapped(&[3, 3], 6), [Change::Replace { lost: node(0), by: member(9, "eu/zone-0") }]);
    let cut = without_hearing(start.clone(), &change, &[0, 3, 4, 5]);
    assert_eq!([phases(&cut, 3), phases(&cut, 4)], [[Phase::New].into(), [Phase::Filled].into()]);
    assert_eq!(serde_json::from_value::<Topology>(json!(cut)).unwrap(), cut);
    let recovered = cut.recover(&[1, 2, 9].map(node).into(), 1).unwrap().topology;
    assert!(!settled(cut).is_changing() && !settled(recovered).is_changing());

    assert_eq!(phases(&without_hearing(start.clone(), &change, &[0, 1]), 3), [Phase::Old].into(), "a near source");
    let mut earlier = start;
    earlier.set_cluster_version(ClusterVersion::EXACT_WRITES);
    assert_eq!(phases(&without_hearing(earlier, &change, &[0, 3, 4, 5]), 3), [Phase::Old].into());
}

#[test]
fn a_plan_has_the_buckets_that_move_within_the_table() {
    let plan = bootstrapped(&[3, 3], 6).plan(&[places("us=3 eu=3")], &[n(3), n(6)].into()).unwrap();
    assert_eq!(plan.nodes.iter().map(|it| it.receives).sum::<usize>(), 48);
    let of = |number| plan.nodes.iter().find(|it| it.node == node(number)).map(|it| (it.receives, it.gives));
    assert_eq!([of(0), of(3)], [Some((0, 16)), Some((16, 0))]);
}

#[test]
fn places_wait_for_new_members_after_a_partial_loss() {
    let reduced = without(&bootstrapped(&[3, 3], 3), 0..2);
    assert_eq!(row(&reduced), "eu us us");
    let mended = settled(begun(&reduced, &[7, 8].map(|number| Change::Join(member(number, "eu/a")))));
    assert_eq!(row(&mended), "eu eu eu");
}

#[test]
fn changes_that_break_a_region_are_refused() {
    let (plain, two) = (upgraded(cluster(3, 16)), bootstrapped(&[3, 3], 6));
    let joins = |zone| Change::Join(member(9, zone));
    for change in [places("eu=3"), joins("eu/a")] {
        assert_eq!(refusal(&cluster(3, 16), &change), RegionRefused::Version);
    }
    assert_eq!(refusal(&plain, &joins("us/a")), RegionRefused::Unnamed("us".into()));
    assert_eq!(refusal(&begun(&plain, &[joins("a")]), &places("eu=3")), RegionRefused::Moving);
    assert_eq!(refusal(&two, &joins("a")), RegionRefused::Missing("eu, us".into()));
    assert_eq!(refusal(&two, &places("")), RegionRefused::NoPlaces);
    for change in [Change::Leave(node(5)), Change::Remove(node(0)), places("eu=4"), places("eu=3 za=1")] {
        assert!(matches!(refusal(&two, &change), RegionRefused::TooFewMembers { .. }), "{change:?}");
    }
    for text in ["eu", "eu=0", "=1", "a/b=1", "eu=1 eu=1", "eu=5 us=5"] {
        assert!(text.parse::<ReplicaSlots>().is_err(), "{text}");
    }
}

#[test]
fn most_of_a_region_is_given_up_only_by_a_recovery() {
    let two = bootstrapped(&[3, 3], 6);
    let [first, second] = [3, 4].map(|number| Change::Remove(node(number)));
    assert_eq!(two.check_majorities([], &second, &[n(6)].into()), Ok(()));
    assert!(two.check_majorities([&first], &second, &[n(6)].into()).is_err());
    for (down, wanted) in [(3..6, "eu=3"), (3..5, "us=3 eu=3")] {
        let facts = TopologyFacts { changes: vec![places(wanted)], down: down.map(node).collect(), ..all_done(&two) };
        assert_eq!(two.advance(&facts), None, "{wanted}");
    }
}

#[test]
fn a_node_replaces_only_a_namesake_of_its_region() {
    let two = bootstrapped(&[3, 3], 6);
    let namesake = |zone| rondo_ring::TopologyMember { id: node(9), ..member(0, zone) };
    assert_eq!(two.admission(namesake("a"), |_| true), Ok(Change::Replace { lost: node(0), by: namesake("eu/a") }));
    for set in ["us", "EU", "za"] {
        let elsewhere = RegionRefused::Elsewhere { name: "n0".into(), region: "eu".into(), set: set.into() };
        let namesake = rondo_ring::TopologyMember { id: node(9), ..member(0, &format!("{set}/a")) };
        assert_eq!(two.admission(namesake, |_| true), Err(elsewhere.into()));
    }
    let spelling = RegionRefused::Spelling { region: "us".into(), set: "Us".into() };
    assert_eq!(two.admission(member(9, "Us/a"), |_| true), Err(spelling.into()));
    assert_eq!(bootstrapped(&[3], 3).admission(member(9, "a"), |_| true), Ok(Change::Join(member(9, "eu/a"))));
}

#[test]
fn three_regions_get_three_places_each_after_the_upgrade() {
    let mut topology = bootstrapped(&[3, 4, 3], 3);
    topology.set_cluster_version(ClusterVersion::REGIONS);
    assert_eq!(refusal(&topology, &places("us=3 eu=3 za=3")), RegionRefused::TooManyPlaces);
    topology.set_cluster_version(ClusterVersion::NINE_COPIES);
    let wide =
        settled(begun(&topology, &[Change::Regions(topology.propose_slots_everywhere()), Change::Replicas(n(9))]));
    assert_eq!(row(&wide), "us us us eu eu eu za za za");
    assert_eq!(wide.places().of_bucket(n(4)).to_string(), "us=3 eu=1");
}

#[test]
fn every_region_gets_a_place_before_any_gets_three() {
    let mut topology = bootstrapped(&[4, 3], 7);
    topology.set_cluster_version(ClusterVersion::NINE_COPIES);
    let joins = Vec::from_iter((7..11).map(|id| Change::Join(member(id, if id < 10 { "ap/a" } else { "za/a" }))));
    assert_eq!(begun(&topology, &joins).propose_slots_everywhere().to_string(), "eu=4 us=3 ap=1 za=1");
}

#[test]
fn fallbacks_are_in_the_regions_of_the_bucket() {
    let topology = bootstrapped(&[20, 6], 6);
    let view = View::new(node(0), topology.clone().into(), |_| Liveness::Up);
    let fallbacks = |replicas| regions_of(&topology, &view.fallbacks(Token(7), n(replicas)));
    assert_eq!([fallbacks(6), fallbacks(3)], ["eu us eu us eu us", "eu eu eu"]);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    /// R9: neither data nor a place crosses the border of a region in which a member joins or leaves.
    #[test]
    fn a_change_of_members_stays_in_its_region(
        sizes in prop::collection::vec(5_usize..=7, 2..=3),
        replicas in 1_u8..=7,
        number in 0_usize..10,
        joins: bool,
    ) {
        let start = bootstrapped(&sizes, replicas);
        let changed = start.member(node(number)).unwrap();
        let change = if joins { Change::Join(member(99, &changed.zone)) } else { Change::Leave(changed.id) };
        let moving = begun(&start, &[change]);
        let handovers = partitions(moving.current()).flat_map(|partition| moving.handovers(partition));
        let nodes = BTreeSet::from_iter(handovers.flat_map(|it| it.sources.into_iter().chain([it.receiver])));
        prop_assert!(nodes.iter().all(|node| moving.region(*node) == changed.region()), "{nodes:?}");
        settled(moving);
    }
}
