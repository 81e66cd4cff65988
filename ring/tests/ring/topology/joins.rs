//! What a join moves, and how.

use std::collections::BTreeSet;

use rondo_ring::topology::{Change, TopologyFacts};
use rondo_ring::{Epoch, NodeId, PartitionId, Phase, Topology};

use super::{all_done, cluster, in_phase, member, settle};
use crate::common::{n, node, partitions};

fn with_member(topology: &Topology, number: usize) -> Topology {
    let facts = TopologyFacts { changes: vec![Change::Join(member(number, "here"))], ..all_done(topology) };
    topology.advance(&facts).unwrap()
}

/// A new member has begun to copy.
fn with_receiver(topology: &Topology, number: usize) -> Topology {
    let admitted = with_member(topology, number);
    admitted.advance(&all_done(&admitted)).unwrap()
}

/// The copies of a bucket with N = `bucket` that nodes make on the way.
fn copies(steps: &[Topology], bucket: u8) -> BTreeSet<(PartitionId, NodeId)> {
    let of_step = |topology: &Topology| -> Vec<(PartitionId, NodeId)> {
        let filling = partitions(topology.current()).filter(|p| in_phase(topology, Phase::Filling).contains(&p.0));
        let receivers = |p| topology.placement(p, n(bucket)).sources_and_receivers().map(move |h| (p, h.receiver));
        filling.flat_map(receivers).collect()
    };
    steps.iter().flat_map(of_step).collect()
}

#[test]
fn t5_a_join_of_equals_copies_little_more_than_the_new_share() {
    let mut topology = cluster(3, 256);
    for count in 4..=12 {
        let steps = settle(with_member(&topology, count - 1));
        topology = steps[steps.len() - 1].clone();
        let (copied, share) = (copies(&steps, 3).len(), topology.current().owned_partitions(node(count - 1)));
        assert!(copied * 10 <= share * 11, "member {count}: {copied} copies for a share of {share}");
    }
}

/// The least that new members can copy is their share, and no old member has to copy anything.
#[test]
fn t5_a_cluster_that_doubles_copies_little_more_than_the_least() {
    let mut topology = cluster(3, 1024);
    for members in [6, 12] {
        let joins = (topology.members().len()..members).map(|number| Change::Join(member(number, "here")));
        let changed =
            topology.advance(&TopologyFacts { changes: joins.collect(), ..TopologyFacts::default() }).unwrap();
        let old: BTreeSet<NodeId> = topology.members().iter().map(|member| member.id).collect();
        let steps = settle(changed);
        let copied = copies(&steps, 3);
        let least = 3 * 1024 * (members - old.len()) / members;
        println!("{} to {members} members: {} copies, at least {least} are needed", old.len(), copied.len());
        assert!(copied.len() * 10 <= least * 11);
        assert_eq!(copied.iter().filter(|(_, receiver)| old.contains(receiver)).count(), 0, "between old members");
        topology = steps.last().unwrap().clone();
    }
}

/// Writes need a receiver at once, so it must serve before.
#[test]
fn t4_a_new_member_receives_nothing_before_it_reports() {
    let start = cluster(3, 256);
    let admitted = with_member(&start, 3);
    assert!(admitted.next().is_some() && in_phase(&admitted, Phase::Filling).is_empty());
    assert_eq!(admitted.advance(&all_done(&start)), None);
    assert_eq!(in_phase(&with_receiver(&start, 3), Phase::Filling).len(), Topology::FILLING_USUAL);
}

#[test]
fn t5_only_a_fast_receiver_has_many_partitions_in_filling() {
    let filling = with_receiver(&cluster(3, 1_024), 3);
    let after = |topology: &Topology, copies: usize| {
        let mut facts = all_done(topology);
        let complete: Vec<_> = in_phase(topology, Phase::Filling).into_iter().take(copies).collect();
        facts.complete.retain(|copied| complete.contains(&copied.partition.0));
        topology.advance(&facts).unwrap()
    };
    let count = |topology: &Topology| in_phase(topology, Phase::Filling).len();
    assert_eq!([3, 16, 32].map(|copies| count(&after(&filling, copies))), [32, 64, 128]);
    assert_eq!(count(&after(&after(&filling, 32), 128)), Topology::FILLING_MAX);
}

#[test]
fn t3_partitions_that_stay_keep_their_fence() {
    let before = cluster(9, 64);
    let steps = settle(with_member(&before, 9));
    let after = &steps[steps.len() - 1];
    let (mut moved, mut stayed) = (0, 0);
    for partition in partitions(before.current()) {
        let same = before.current().replicas(partition) == after.current().replicas(partition);
        let phases = steps.iter().map(|step| step.placement(partition, n(3)).phase);
        if same {
            assert_eq!(after.placement(partition, n(3)).since, before.epoch());
            assert!(phases.into_iter().all(|phase| phase == Phase::Old));
            stayed += 1;
        } else {
            let seen: BTreeSet<Phase> = phases.collect();
            assert!(seen.contains(&Phase::Filling) && seen.contains(&Phase::Filled));
            moved += 1;
        }
    }
    assert!(moved >= 19 && stayed >= 32, "{moved} moved, {stayed} stayed");
}

#[test]
fn t4_a_phase_ends_only_when_those_that_it_needs_are_ready() {
    let filling = with_receiver(&cluster(3, 8), 3);
    let first = *in_phase(&filling, Phase::Filling).first().unwrap();
    let ready = all_done(&filling);
    assert_eq!(filling.advance(&TopologyFacts { complete: BTreeSet::new(), ..ready.clone() }), None);
    let filled = filling.advance(&TopologyFacts { installed: Default::default(), ..ready }).unwrap();
    assert!(in_phase(&filled, Phase::Filled).contains(&first));

    // Only the sources must have installed `Filled`.
    let sources: BTreeSet<NodeId> =
        filled.handovers(PartitionId(first)).into_iter().flat_map(|handover| handover.sources).collect();
    let mut facts = TopologyFacts { complete: BTreeSet::new(), ..all_done(&filled) };
    facts.installed.retain(|id, _| sources.contains(id));
    let new = filled.advance(&facts).unwrap();
    assert!(in_phase(&new, Phase::New).contains(&first));
    facts.installed.clear();
    assert_eq!(filled.advance(&facts), None);
}

/// A dead receiver holds up nothing else, and the writes of its partitions no longer depend on it.
#[test]
fn t4_partitions_of_a_receiver_that_is_down_go_back() {
    let start = cluster(4, 64);
    let joins = vec![Change::Join(member(4, "here")), Change::Join(member(5, "here"))];
    let mut topology = start.advance(&TopologyFacts { changes: joins, ..all_done(&start) }).unwrap();
    while let Some(next) = topology.advance(&TopologyFacts { down: [node(4)].into(), ..all_done(&topology) }) {
        topology = next;
    }
    let waits = |p: &u16| topology.handovers(PartitionId(*p)).iter().any(|h| h.receiver == node(4));
    let old = in_phase(&topology, Phase::Old);
    assert!(old.iter().any(waits) && in_phase(&topology, Phase::Filling).is_empty());
    let receives = |p: &u16| topology.handovers(PartitionId(*p)).iter().any(|h| h.receiver == node(5));
    assert!(old.iter().filter(|p| receives(p)).all(waits));
    assert_eq!(settle(topology).last().unwrap().current().members().len(), 6);
}

/// A source that went down just before it installed `Filled` holds up its own partitions only.
#[test]
fn t4_a_partition_that_cannot_end_its_move_does_not_delay_a_new_plan() {
    let filling = with_receiver(&cluster(4, 64), 4);
    let filled = filling.advance(&all_done(&filling)).unwrap();
    let stuck = in_phase(&filled, Phase::Filled);
    let join = TopologyFacts { changes: vec![Change::Join(member(5, "here"))], ..TopologyFacts::default() };
    let mut topology = filled.advance(&join).unwrap();
    let of_stuck = |topology: &Topology| -> Vec<String> {
        stuck.iter().map(|p| format!("{:?}", topology.placement(PartitionId(*p), n(3)))).collect()
    };
    let until_later = |topology: &Topology| {
        let installed = topology.members().iter().map(|member| (member.id, Epoch(0))).collect();
        TopologyFacts { installed, ..all_done(topology) }
    };
    while let Some(next) = topology.advance(&until_later(&topology)) {
        topology = next;
    }
    assert_eq!(of_stuck(&topology), of_stuck(&filled));
    let receivers = |p: &u16| topology.handovers(PartitionId(*p)).into_iter().map(|h| h.receiver);
    let others = in_phase(&topology, Phase::Filled);
    assert!(others.difference(&stuck).flat_map(receivers).any(|receiver| receiver == node(5)));
    assert_eq!(settle(topology).last().unwrap().current().members().len(), 6);
}

/// A receiver begins by removing what it holds, so it must not acknowledge a write before it has begun.
#[test]
fn t2_replicas_refuse_operations_that_are_too_old_or_too_new_for_them() {
    let before = cluster(3, 8);
    let filling = with_receiver(&before, 3);
    let moving = PartitionId(*in_phase(&filling, Phase::Filling).first().unwrap());
    let (old, new) = (before.placement(moving, n(3)), filling.placement(moving, n(3)));
    assert!(!old.accepts_write(node(3), filling.epoch()) && new.accepts_write(node(3), filling.epoch()));
    assert!(old.read_set().iter().all(|replica| old.accepts_write(*replica, filling.epoch())));
    assert!(old.accepts_read(filling.epoch()) && !new.accepts_read(before.epoch()));
    assert!(!new.accepts_write(old.read_set()[0], before.epoch()));
}
