//! T9: a resize changes the N of a bucket through the phases of a move.

use rondo_ring::topology::Change;
use rondo_ring::{FirstN, PartitionId, Replication};

use super::*;

fn wanting(after: u8, topology: &Topology) -> TopologyFacts {
    let factors = [("b".into(), Replication { before: n(3), after: n(after) })].into();
    let shed =
        topology.shedding().into_iter().flat_map(|resize| topology.members().iter().map(move |m| (m.id, resize)));
    TopologyFacts { factors, shed: shed.collect(), ..all_done(topology) }
}

/// Returns all topologies until the bucket has this N. `more` adds to the facts of each step.
fn resize(start: Topology, after: u8, more: impl Fn(usize, &mut TopologyFacts)) -> Vec<Topology> {
    let mut all = vec![start];
    loop {
        let mut facts = wanting(after, &all[all.len() - 1]);
        more(all.len(), &mut facts);
        let Some(next) = all[all.len() - 1].advance(&facts) else { return all };
        assert_eq!(serde_json::from_value::<Topology>(serde_json::to_value(&next).unwrap()).unwrap(), next);
        assert!(all.len() < 1_000, "T6: the resize does not end");
        all.push(next);
    }
}

/// Checks each step of a partition: what reads ask after it is what writes needed before it, and a change raises the fence.
fn check_steps(all: &[Topology], partition: PartitionId) {
    let sets = |topology: &Topology| {
        let placement = topology.placement(partition, topology.replication("b", FirstN::Default(n(3))));
        let read = BTreeSet::from_iter(placement.read_set().to_vec());
        let other = placement.other_set().map_or(read.clone(), |other| other.iter().copied().collect());
        (read, other, placement.since)
    };
    for pair in all.windows(2) {
        let ((read, other, since), (next_read, next_other, next_since)) = (sets(&pair[0]), sets(&pair[1]));
        assert!(next_read == read || (next_read == other && next_other == read), "{pair:?}");
        assert!(next_since > since || (next_read, next_other) == (read, other), "{pair:?}");
    }
}

#[test]
fn every_partition_passes_the_phases_whenever_a_member_joins_or_is_lost() {
    let changes = [Change::Join(member(9, "here")), Change::Remove(node(1))];
    for (after, step, change) in
        (1..=5).flat_map(|after| (1..12).flat_map(move |step| [0, 1].map(|c| (after, step, c))))
    {
        let all = resize(cluster(6, 64), after, |now, facts| {
            if now >= step {
                facts.changes.push(changes[change].clone());
                facts.down.extend((change == 1).then(|| node(1)));
            }
        });
        let last = &all[all.len() - 1];
        assert!(last.replication("b", n(3)) == n(after).into() && !last.is_changing(), "{last:?}");
        assert_eq!(last.n(), n(after.max(3)));
        crate::common::partitions(last.current()).for_each(|partition| check_steps(&all, partition));
    }
}

#[test]
fn every_new_replica_copies_from_every_old_one() {
    for after in [1, 2, 5] {
        let start = cluster(6, 16);
        let begun = start.advance(&wanting(after, &start)).unwrap();
        let (old, new) = (start.current().replicas(PartitionId(0)), begun.goal().replicas(PartitionId(0)));
        let handovers = begun.handovers(PartitionId(0));
        for (receiver, source) in new[..after.into()].iter().flat_map(|r| old.iter().map(move |s| (r, s))) {
            let is_copied = handovers.iter().any(|h| h.receiver == *receiver && h.sources.contains(source));
            assert_eq!(is_copied, receiver != source, "{after}: {handovers:?}");
        }
    }
}

#[test]
fn the_next_resize_waits_until_every_member_has_shed_its_rows() {
    let all = resize(cluster(4, 16), 1, |_, facts| _ = facts.shed.remove(&node(2)));
    let shedding = &all[all.len() - 1];
    let replicas = shedding.current().replicas(PartitionId(0));
    let sheds: Vec<bool> = replicas
        .iter()
        .map(|replica| {
            shedding.foreign_buckets(PartitionId(0), *replica, n(3)).is_some_and(|foreign| foreign.contains("b", n(3)))
        })
        .collect();
    assert_eq!((shedding.shedding().is_some(), sheds), (true, vec![false, true, true]));
    assert_eq!(shedding.advance(&TopologyFacts { shed: Default::default(), ..wanting(3, shedding) }), None);
    let raised = shedding.advance(&wanting(3, shedding)).unwrap();
    assert_eq!(raised.own_resize_entry("b"), Some(Replication { before: n(1), after: n(3) }));
}

#[test]
fn a_resize_that_waits_for_a_dead_replica_can_be_taken_back() {
    let dead = |_, facts: &mut TopologyFacts| _ = facts.down.insert(node(2));
    let waiting = resize(cluster(3, 16), 1, dead).pop().unwrap();
    assert_eq!(waiting.own_resize_entry("b"), Some(Replication { before: n(3), after: n(1) }));
    assert!(waiting.check(&Change::Leave(node(1))).is_err(), "other buckets need three members");
    let withdrawn = resize(waiting, 3, dead).pop().unwrap();
    assert!(withdrawn.own_resize_entry("b") == Some(n(3).into()) && !withdrawn.is_changing(), "{withdrawn:?}");
}

#[test]
fn a_dead_replica_can_be_removed_once_the_widest_bucket_is_to_have_fewer() {
    let wide = resize(cluster(5, 16), 5, |_, _| {}).pop().unwrap();
    assert!(wide.check(&Change::Remove(node(2))).is_err());
    let all = resize(wide, 3, |_, facts| {
        facts.down.insert(node(2));
        facts.changes.push(Change::Remove(node(2)));
    });
    let last = &all[all.len() - 1];
    assert!(
        last.own_resize_entry("b") == Some(n(3).into()) && last.members().len() == 4 && !last.is_changing(),
        "{last:?}"
    );
}

/// The facts of a cluster whose default N is to be `after`, while the buckets `own` keep theirs.
fn wanting_default(after: u8, own: &[(&str, u8)], topology: &Topology) -> TopologyFacts {
    let wanted = own.iter().copied().chain([(Topology::DEFAULTS, after)]);
    let factors = wanted.map(|(name, after)| (name.into(), Replication { before: n(3), after: n(after) })).collect();
    let began_with_default = own.iter().map(|(name, _)| (*name).into()).collect();
    TopologyFacts { factors, began_with_default, ..wanting(3, topology) }
}

fn resize_default(start: Topology, after: u8, own: &[(&str, u8)]) -> Vec<Topology> {
    std::iter::successors(Some(start), |last| last.advance(&wanting_default(after, own, last))).take(1_000).collect()
}

#[test]
fn a_resize_of_the_default_moves_all_buckets_that_began_with_it_unless_they_have_parted() {
    let default = FirstN::Default(n(3));
    for after in [1, 2, 5, 9] {
        let all = resize_default(cluster(10, 16), after, &[("kept", 3)]);
        for topology in &all {
            let stays = [topology.replication("kept", default), topology.replication("own", n(3))];
            assert_eq!(stays, [n(3).into(); 2]);
        }
        let last = &all[all.len() - 1];
        assert!(last.replication("b", default) == n(after).into() && !last.is_changing(), "{last:?}");
        for partition in crate::common::partitions(last.current()) {
            check_steps(&all, partition);
            let second = last.current().replicas(partition)[1];
            let foreign = last.foreign_buckets(partition, second, n(3));
            assert_eq!(foreign.as_ref().is_some_and(|it| it.contains("b", default)), after == 1);
            assert!(foreign.is_none_or(|it| !it.contains("kept", default) && !it.contains("own", n(3))));
        }
    }
}

#[test]
fn a_bucket_parts_from_the_default_without_a_move() {
    let wide = resize_default(cluster(6, 16), 5, &[]).pop().unwrap();
    let all = resize_default(wide, 5, &[("late", 5)]);
    assert!(all.len() == 2 && !all[1].is_changing(), "{all:?}");
    assert_eq!(all[1].own_resize_entry("late"), Some(n(5).into()));
}
