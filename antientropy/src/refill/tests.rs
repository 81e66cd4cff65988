//! Tests of the order of rounds, and of what is trusted when.

use std::sync::Arc;

use rondo_ring::{Layout, Liveness, Member, PartitionCount, ReplicationFactor};
use rondo_storage::engine::MemoryEngine;
use rondo_storage::store::StartHistory;
use rondo_storage::versions::ActorId;

use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const MS: Duration = Duration::from_millis(1);

fn refill(partitions: u16, together: usize) -> Refill {
    Refill::of((0..partitions).map(|p| (PartitionId(p), vec![A, B])), together)
}

/// Returns the rounds that are started at this time.
fn rounds(refill: &mut Refill, now: Duration) -> Vec<(NodeId, Vec<PartitionId>)> {
    let next = || {
        if let NextStep::Round(source, partitions) = refill.next(now) { Some((source, partitions)) } else { None }
    };
    std::iter::from_fn(next).collect()
}

fn of(partitions: std::ops::Range<u16>) -> Vec<PartitionId> {
    partitions.map(PartitionId).collect()
}

#[test]
fn a_partition_is_trusted_after_a_round_with_each_source_by_the_worst_of_them() {
    let mut refill = refill(3, 2);
    assert_eq!(rounds(&mut refill, MS), [(A, of(0..2)), (A, of(2..3))], "never two rounds about one partition");
    refill.on_round_ended(A, &of(0..2), Some(PartitionSyncStatus::Recovered), MS);
    assert_eq!(refill.next(MS), NextStep::Round(B, of(0..2)));
    refill.on_round_ended(B, &of(0..2), Some(PartitionSyncStatus::Complete), MS);
    assert_eq!(refill.next(MS), NextStep::Trust(of(0..2), PartitionSyncStatus::Recovered));
    refill.on_round_ended(A, &of(2..3), Some(PartitionSyncStatus::Complete), MS);
    assert_eq!(refill.next(MS), NextStep::Round(B, of(2..3)));
    refill.on_round_ended(B, &of(2..3), Some(PartitionSyncStatus::Complete), MS);
    assert_eq!((refill.remaining(), refill.next(MS)), (1, NextStep::Trust(of(2..3), PartitionSyncStatus::Complete)));
    assert_eq!(refill.next(MS), NextStep::Finished);
}

/// A source that does not answer takes up one round at a time, and does not delay rounds with other sources.
#[test]
fn a_silent_source_is_left_alone_for_a_while() {
    let mut refill = refill(8, 1);
    let begun = rounds(&mut refill, MS);
    assert_eq!((begun.len(), begun[0].0), (ROUNDS_MAX, A));
    begun.iter().for_each(|(source, partitions)| refill.on_round_ended(*source, partitions, None, MS));
    assert!(rounds(&mut refill, 2 * MS).iter().all(|(source, _)| *source == B));
    (4..8).for_each(|p| refill.on_round_ended(B, &of(p..p + 1), Some(PartitionSyncStatus::Complete), 3 * MS));
    let asked: Vec<NodeId> = rounds(&mut refill, RETRY_AFTER + MS).into_iter().map(|(source, _)| source).collect();
    assert_eq!(asked.iter().filter(|source| **source == A).count(), 1);
}

#[test]
fn a_source_that_has_not_read_its_own_disk_is_waited_for() {
    let mut refill = Refill::of((0..4).map(|p| (PartitionId(p), vec![A])), 4);
    assert_eq!(rounds(&mut refill, MS), [(A, of(0..4))]);
    refill.on_round_ended(A, &of(0..4), Some(PartitionSyncStatus::Recovering), MS);
    assert!(matches!(refill.next(MS), NextStep::Wait(_)));
    let later = MS + RETRY_AFTER;
    assert_eq!(rounds(&mut refill, later), [(A, of(0..1))], "the other partitions may not be affected");
    refill.on_round_ended(A, &of(0..1), Some(PartitionSyncStatus::Complete), later);
    assert_eq!(refill.next(later), NextStep::Trust(of(0..1), PartitionSyncStatus::Complete));
    assert_eq!(rounds(&mut refill, later).len(), 3);
}

#[test]
fn a_source_with_all_its_data_is_asked_after_one_with_an_old_disk() {
    let mut refill = refill(1, 1);
    let (complete, old) = (PartitionSyncStatus::Complete, PartitionSyncStatus::Recovered);
    for (source, status) in [(A, complete), (B, old), (A, complete)] {
        assert_eq!(refill.next(MS), NextStep::Round(source, of(0..1)));
        refill.on_round_ended(source, &of(0..1), Some(status), MS);
    }
    assert_eq!(refill.next(MS), NextStep::Trust(of(0..1), old));
}

#[test]
fn a_partition_that_loses_rows_later_does_not_wait_for_an_earlier_one() {
    let (partitions, n) = (PartitionCount::new(2).unwrap(), ReplicationFactor::new(2).unwrap());
    let members = [A, B].map(|id| Member { id, zone: "z".into(), weight: 1 }).to_vec();
    let view = View::of_layout(A, Arc::new(Layout::bootstrap(members, partitions, n).unwrap()), |_| Liveness::Up);
    let mut refill = Refill::of([(PartitionId(0), vec![B])], 2);
    assert_eq!(rounds(&mut refill, MS), [(B, of(0..1))]);
    refill.add_untrusted_partitions(of(0..2), &view, n);
    assert_eq!((refill.remaining(), rounds(&mut refill, MS)), (2, vec![(B, of(1..2))]));
}

#[test]
fn a_far_source_is_asked_about_a_partition_after_the_near_ones() {
    let mut refill = Refill::of([(PartitionId(0), vec![A]), (PartitionId(1), vec![A, B])], 2);
    refill.distances.insert(A, 150 * MS);
    assert_eq!(rounds(&mut refill, MS), [(A, of(0..1)), (B, of(1..2))]);
    refill.on_round_ended(B, &of(1..2), Some(PartitionSyncStatus::Complete), MS);
    assert_eq!(rounds(&mut refill, MS), [(A, of(1..2))]);
}

#[test]
fn buckets_without_replicas_in_an_absent_region_are_trusted_first() {
    let [three, six] = [3, 6].map(|n| ReplicationFactor::new(n).unwrap());
    let member = |id| Member { id: NodeId(id), zone: if id <= 3 { "eu/a" } else { "us/a" }.into(), weight: 1 };
    let layout = Layout::bootstrap((1..=6).map(member).collect(), PartitionCount::new(2).unwrap(), six).unwrap();
    let view = View::of_layout(A, layout.into(), |node| if node.0 <= 3 { Liveness::Up } else { Liveness::Down });
    let after_near_rounds = |status| {
        let mut refill = Refill::of([], 2);
        refill.add_untrusted_partitions(of(0..1), &view, six);
        loop {
            match refill.next(MS) {
                NextStep::Round(source, partitions) => refill.on_round_ended(source, &partitions, Some(status), MS),
                step => return (step, refill),
            }
        }
    };
    assert!(matches!(after_near_rounds(PartitionSyncStatus::Recovered).0, NextStep::Wait(_)));
    let (step, mut refill) = after_near_rounds(PartitionSyncStatus::Complete);
    assert_eq!(step, NextStep::TrustPartly(of(0..1), three));
    refill.confirm_partial_trust(&[(PartitionId(0), 3)].into());
    assert!(matches!(refill.next(MS), NextStep::Wait(_)), "the far sources are still needed");
    refill.confirm_partial_trust(&BTreeMap::new());
    assert_eq!(refill.remaining(), 0, "after a further loss, all rounds are repeated");
}

struct FixedClock;

impl rondo_storage::store::WallClock for FixedClock {
    fn now_us(&self) -> u64 {
        43_200_000_000
    }
}

/// An engine that was moved aside may have the missing data. No other node has it.
#[test]
fn a_lone_replica_has_nothing_better_than_its_own_disk() {
    let (partitions, one) = (PartitionCount::new(2).unwrap(), ReplicationFactor::new(1).unwrap());
    let layout = Layout::bootstrap(vec![Member { id: A, zone: "z".into(), weight: 1 }], partitions, one).unwrap();
    let view = View::of_layout(A, Arc::new(layout), |_| Liveness::Up);
    let (engine, mut starts) = (Arc::new(MemoryEngine::new()), StartHistory::default());
    starts.record_start(ActorId(1));
    let store = Store::over_distrusting(engine, Arc::new(FixedClock), starts, partitions, &of(0..2));
    assert_eq!(Refill::new(&store, &view, one).next(MS), NextStep::Trust(of(0..2), PartitionSyncStatus::Recovered));
}

/// Nodes 1, 2 and 3 own everything. Node 2 leaves, and node 4 takes over from it.
#[test]
fn a_source_that_gives_a_partition_up_is_not_waited_for() {
    let (partitions, n) = (PartitionCount::new(2).unwrap(), ReplicationFactor::new(3).unwrap());
    let view = |ids: [u128; 3]| {
        let member = |id| Member { id: NodeId(id), zone: "z".into(), weight: 1 };
        let layout = Layout::bootstrap(ids.map(member).to_vec(), partitions, n).unwrap();
        View::of_layout(A, Arc::new(layout), |_| Liveness::Up)
    };
    let (before, after) = (view([1, 2, 3]), view([1, 3, 4]));
    let mut refill = Refill::of([(PartitionId(0), vec![])], 1);
    refill.follow(&before, n);
    let NextStep::Round(first, _) = refill.next(MS) else { panic!("a round is due") };
    refill.on_round_ended(first, &of(0..1), Some(PartitionSyncStatus::Complete), MS);
    refill.follow(&after, n);
    let mut asked = std::collections::BTreeSet::from([first]);
    while let NextStep::Round(source, partitions) = refill.next(MS) {
        assert!(asked.insert(source) && source != B, "{source}");
        refill.on_round_ended(source, &partitions, Some(PartitionSyncStatus::Complete), MS);
    }
    assert!(asked.contains(&NodeId(3)) && asked.contains(&NodeId(4)), "{asked:?}");
    assert_eq!(refill.next(MS), NextStep::Finished);
}

#[test]
fn a_partition_without_other_replicas_needs_no_refill() {
    let mut lonely = Refill::of([(PartitionId(3), vec![])], 4);
    assert_eq!(lonely.next(MS), NextStep::Trust(of(3..4), PartitionSyncStatus::Complete));
    assert_eq!((lonely.next(MS), Refill::of([], 4).next(MS)), (NextStep::Finished, NextStep::Finished));
}
