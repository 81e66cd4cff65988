//! Random changes, failures and requests in any order.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use rondo_ring::regions::full_zone;
use rondo_ring::topology::{Change, Role};
use rondo_ring::{NodeId, Phase, Placement, Random, Topology};

use super::member;
use super::regions::{REGIONS, bootstrapped, check_blocks, places};
use super::world::World;
use crate::common::{n, partitions, q, rules};

#[derive(Clone, Copy, Debug)]
enum Event {
    Join,
    Leave,
    Stay,
    Remove,
    Replace,
    Weight,
    Zone,
    Widen,
    Recover,
    Stop,
    Suspect,
    Start,
    Install,
    Copy,
    Decide,
    Write,
    Read,
}

fn any_event() -> impl Strategy<Value = Event> {
    use Event::*;
    let change = prop::sample::select(vec![Join, Join, Leave, Stay, Remove, Replace, Weight, Zone, Widen, Recover]);
    let failure = prop::sample::select(vec![Stop, Suspect, Start, Start]);
    let progress = prop::sample::select(vec![Install, Install, Install, Copy, Copy, Decide]);
    let request = prop::sample::select(vec![Write, Read]);
    prop_oneof![1 => change, 1 => failure, 12 => progress, 12 => request]
}

/// Carries out an event. The random numbers choose the nodes.
fn happen(world: &mut World, event: Event, random: &mut Random) {
    let id = world.any_member(random);
    let (zone, weight) = (format!("zone-{}", random.index(4)), 1 + random.below(3) as u32);
    let zone = full_zone(world.topology.region(id), &zone);
    match event {
        Event::Join => world.request(Change::Join(world.newcomer(&zone, weight))),
        Event::Leave => world.request(Change::Leave(id)),
        Event::Stay => world.request(Change::Stay(id)),
        Event::Remove => world.request(Change::Remove(id)),
        Event::Replace => world.request(Change::Replace { lost: id, by: world.newcomer(&zone, weight) }),
        Event::Weight => world.request(Change::Weight(id, weight)),
        Event::Zone => world.request(Change::Zone(id, zone)),
        Event::Widen => world.request(Change::Replicas(n(5).max(world.topology.n()))),
        Event::Recover => world.recover_without(id),
        Event::Stop => world.stop(id),
        Event::Suspect => world.suspect(id),
        Event::Start => world.start(id),
        Event::Install => world.install(id),
        Event::Copy => world.copy(id),
        Event::Decide => {
            if let Some(previous) = world.decide() {
                check_decision(&previous, &world.topology);
            }
        }
        Event::Write => world.write(random),
        Event::Read => world.read(random),
    }
}

/// Some of the regions, in any order. There are at least two places, so that the loss of one member loses no write.
fn any_places(random: &mut Random) -> Change {
    let mut regions = REGIONS;
    random.shuffle(&mut regions);
    let counts: [&[u8]; 9] = [&[2], &[3], &[3, 3], &[3, 3], &[2, 4], &[1, 3], &[3, 1], &[3, 3, 1], &[1, 1, 1]];
    let words = regions.iter().zip(*random.pick(&counts).unwrap()).map(|(region, count)| format!("{region}={count} "));
    places(&String::from_iter(words))
}

/// What must be true of any two successive topologies.
fn check_decision(before: &Topology, after: &Topology) {
    assert_eq!(Some(after.epoch()), before.epoch().next_version());
    let stored = serde_json::to_string(after).unwrap();
    assert_eq!(&serde_json::from_str::<Topology>(&stored).unwrap(), after);
    let mut copying: BTreeMap<NodeId, usize> = BTreeMap::new();
    for partition in partitions(after.current()) {
        let mut changed = false;
        for bucket in (1..=7).map(n) {
            let (before, after) = (before.placement(partition, bucket), after.placement(partition, bucket));
            let overlap = |write: &Placement<'_>, read: &Placement<'_>| {
                [Some(write.read_set()), write.other_set()].into_iter().flatten().any(|set| same(set, read.read_set()))
            };
            assert!(overlap(&before, &after) && overlap(&after, &before), "T2: {before:?}, then {after:?}");
            changed |= (before.read_set(), before.other_set()) != (after.read_set(), after.other_set());
        }
        let since = after.placement(partition, n(1)).since;
        assert!(!changed || since == after.epoch(), "T3: {partition:?} has changed");
        if after.placement(partition, n(1)).phase == Phase::Filling {
            after.handovers(partition).iter().for_each(|h| *copying.entry(h.receiver).or_default() += 1);
        }
    }
    assert!(copying.values().all(|count| *count <= Topology::FILLING_MAX), "T5: {copying:?}");
}

fn same(these: &[NodeId], those: &[NodeId]) -> bool {
    these.iter().collect::<BTreeSet<_>>() == those.iter().collect::<BTreeSet<_>>()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// T2 to T7: whatever happens, no read misses a write, and in the end the layout has all its invariants.
    #[test]
    #[ignore = "takes long: make test-all"]
    fn long_clusters_change_without_losing_writes(
        members in 1_usize..=6,
        replicas in 1_u8..=4,
        events in prop::collection::vec((any_event(), any::<u64>()), 1..400),
    ) {
        let members = (0..members).map(|number| member(number, &format!("zone-{}", number % 3))).collect();
        let mut world = World::new(Topology::bootstrap(members, q(16), n(replicas)).unwrap());
        for (event, seed) in events {
            happen(&mut world, event, &mut Random::new(seed));
        }
        world.heal(check_decision);
        let topology = &world.topology;
        prop_assert!(topology.next().is_none() && topology.members().iter().all(|m| m.role == Role::Normal));
        rules::check(topology.current());
        prop_assert_eq!(topology.current().members().len(), topology.members().len());
        world.check_all_reads();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() })]

    /// T10, T11 and R9: the same while regions come, go and change their places, also for majorities within a region.
    #[test]
    #[ignore = "takes long: make test-all"]
    fn long_regions_change_without_losing_writes(
        sizes in prop::collection::vec(3_usize..=4, 2..=3),
        replicas in 3_u8..=7,
        events in prop::collection::vec((any_event(), any::<u64>()), 1..600),
    ) {
        let mut world = World::new(bootstrapped(&sizes, replicas));
        for (event, seed) in events {
            let random = &mut Random::new(seed);
            match random.below(150) {
                0 | 1 => world.request(any_places(random)),
                // A move between regions needs many nodes, and would rarely end by chance.
                2 => world.heal(check_decision),
                3 => world.suspect_region_of(world.any_member(random)),
                _ => happen(&mut world, event, random),
            }
        }
        world.heal(check_decision);
        prop_assert!(!world.topology.is_changing());
        check_blocks(&world.topology);
        world.check_all_reads();
    }
}
