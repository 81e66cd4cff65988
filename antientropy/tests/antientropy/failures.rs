//! Tests of A10: a refusal, or what cannot be read, is never taken for "nothing".

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use bytes::Bytes;
use rondo_antientropy::round::{Action, Event};
use rondo_antientropy::stability::member_report;
use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse, PairState, RepairRound};
use rondo_ring::topology::Change;
use rondo_ring::{NodeId, PartitionId};
use rondo_storage::Key;
use rondo_storage::engine::{Batch, Durability, Engine, Keyspace, Write};
use rondo_storage::store::{KeyTrouble, PartitionSyncStatus, StableContext};
use rondo_storage::versions::{self, Dot};

use crate::moves::{Cluster, Fault, member};
use crate::transfer::{NEW, all_well, copies, filled};
use crate::world::{Node, World, key};

const PROMISE: versions::Round = versions::Round(5);

/// Lets a node know that every replica has seen the writes that it has in a partition.
fn settle(node: &Node, partition: PartitionId) {
    let (stability, mut stable) = (node.store.stability(), StableContext::default());
    for (actor, counter) in stability.counters_seen(partition).unwrap() {
        stable.seen.insert_range(0, Dot { actor, counter });
    }
    stability.join(vec![(partition, stable)], stability.moment(), Box::new(Result::unwrap)).unwrap();
    assert!(!stability.context(partition).seen.is_empty());
}

/// Changes a row behind the back of the store.
fn overwrite(node: &Node, row: &Bytes, value: Option<Bytes>) {
    let batch = Batch::from_iter([Write { keyspace: Keyspace::Objects, key: row.clone(), value }]);
    node.engine.submit(node.engine.generation(), batch, Durability::Fsync, Box::new(Result::unwrap)).unwrap();
}

/// A node joins. Returns a partition that it copies, and its source, which has a promise and a stable context.
fn joining() -> (Cluster, PartitionId, usize) {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..=NEW).for_each(|at| cluster.install(at));
    let (partition, source) = copies(&cluster, NEW)[0];
    cluster.world.nodes[source].store.registers().take_over_promises(partition, &[PROMISE]).unwrap();
    settle(&cluster.world.nodes[source], partition);
    (cluster, partition, source)
}

fn is_copied(cluster: &Cluster, partition: PartitionId) -> bool {
    let copied = cluster.movers[NEW].transfers.copied(&cluster.world.nodes[NEW].store);
    copied.iter().any(|copied| copied.partition == partition)
}

/// Gives the copy many more steps than it needs.
fn check_copy_waits(cluster: &mut Cluster, partition: PartitionId, fault: impl Fn(&AntiEntropyRequest) -> Fault) {
    (0..100).for_each(|_| _ = cluster.work_once(NEW, &mut |_, request| fault(request)));
    assert!(!is_copied(cluster, partition));
}

fn check_copy_ends_whole(cluster: &mut Cluster, partition: PartitionId, source: usize) {
    (0..100).for_each(|_| _ = cluster.work_once(NEW, &mut all_well));
    let [theirs, ours] = [source, NEW].map(|at| &cluster.world.nodes[at].store);
    assert!(is_copied(cluster, partition));
    assert_eq!(ours.registers().promises(partition)[0], PROMISE);
    assert!(!ours.stability().context(partition).seen.is_empty());
    assert_eq!(ours.stability().context(partition).seen, theirs.stability().context(partition).seen);
    assert_eq!(cluster.rows_of(NEW, partition), cluster.rows_of(source, partition));
}

#[test]
fn a_copy_repeats_each_question_that_its_source_refuses() {
    let kinds: [fn(&AntiEntropyRequest) -> bool; 4] = [
        |request| matches!(request, AntiEntropyRequest::Rounds { .. }),
        |request| matches!(request, AntiEntropyRequest::StableContexts { .. }),
        |request| matches!(request, AntiEntropyRequest::Leaves { .. }),
        |request| matches!(request, AntiEntropyRequest::Rows { .. }),
    ];
    for is_refused in kinds {
        let (mut cluster, partition, source) = joining();
        check_copy_waits(&mut cluster, partition, |asked| if is_refused(asked) { Fault::Refused } else { Fault::None });
        check_copy_ends_whole(&mut cluster, partition, source);
    }
}

#[test]
fn a_copy_gets_the_stable_context_of_a_source_that_was_being_refilled() {
    let (mut cluster, partition, source) = joining();
    cluster.world.restore(source, cluster.world.nodes[source].engine.clone());
    cluster.world.build_trees(source);
    check_copy_waits(&mut cluster, partition, |_| Fault::None);
    cluster.world.refill(source, |_, _| true);
    settle(&cluster.world.nodes[source], partition);
    check_copy_ends_whole(&mut cluster, partition, source);
}

#[test]
fn a_copy_waits_until_a_row_that_its_source_cannot_decode_is_repaired() {
    let (mut cluster, partition, source) = joining();
    let (row, envelope) = cluster.rows_of(source, partition).remove(0);
    overwrite(&cluster.world.nodes[source], &row, Some("garbage".into()));
    check_copy_waits(&mut cluster, partition, |_| Fault::None);
    cluster.world.merge_all(source, vec![(row, envelope)]).unwrap();
    // The row may have had more than its replacement, so the source trusts its partition only after a refill.
    cluster.world.build_trees(source);
    cluster.world.refill(source, |_, _| true);
    check_copy_ends_whole(&mut cluster, partition, source);
}

#[test]
fn an_undecodable_row_is_set_aside_and_the_copy_goes_on() {
    for is_lost in [false, true] {
        let (mut cluster, partition, source) = joining();
        let (row, envelope) = cluster.rows_of(source, partition).remove(0);
        cluster.world.nodes.iter().filter(|_| is_lost).for_each(|node| overwrite(node, &row, None));
        overwrite(&cluster.world.nodes[source], &row, Some("garbage".into()));
        let troubled = |world: &World| {
            (0..5).for_each(|_| world.nodes[source].store.tick());
            world.build_trees(source);
            world.nodes[source].store.recovery().troubled_keys()
        };
        for _ in 0..2 {
            check_copy_waits(&mut cluster, partition, |_| Fault::None);
            troubled(&cluster.world);
        }
        cluster.world.refill(source, |_, _| true);
        check_copy_ends_whole(&mut cluster, partition, source);
        assert_eq!(cluster.world.nodes[NEW].store.row(&row), Ok((!is_lost).then_some(envelope)));
        let key = Key::from_row(row).unwrap();
        assert_eq!(troubled(&cluster.world), Vec::from_iter(is_lost.then(|| (key.clone(), KeyTrouble::Undecodable))));
        cluster.world.write(source, &key, None);
        assert_eq!(troubled(&cluster.world), []);
    }
}

/// Node 0 has a key. Node 1 has seen it, but now has this in its row.
fn differing(value: Option<Bytes>) -> (World, Key, PartitionId) {
    let (mut world, key) = (World::new(3, 8), key(1));
    let partition = world.nodes[0].view.partition_of(key.token());
    world.put(&[0, 1, 2], &key, Some(b"v"));
    settle(&world.nodes[1], partition);
    overwrite(&world.nodes[1], key.row(), value);
    world.restart(1);
    world.build_trees(1);
    (world, key, partition)
}

fn complete_round(world: &World, partition: PartitionId) -> RepairRound {
    RepairRound::complete(&world.pair(0, 1), PairState::default(), vec![partition])
}

#[test]
fn a_complete_round_fails_without_the_stable_contexts() {
    let (world, _, partition) = differing(None);
    for answer in [
        AntiEntropyResponse::Refused,
        AntiEntropyResponse::NotInstalled,
        AntiEntropyResponse::StableContexts(Vec::new()),
    ] {
        let (mut round, pair) = (complete_round(&world, partition), world.pair(0, 1));
        round.step(Event::Begin, &pair);
        let action = round.step(Event::Answered(answer), &pair);
        assert!(matches!(&action, Action::Finish(outcome) if !outcome.succeeded), "{action:?}");
    }
}

#[test]
fn digests_that_are_missing_do_not_count_as_equal() {
    let (world, _, partition) = differing(None);
    let (mut round, pair) = (complete_round(&world, partition), world.pair(0, 1));
    round.step(Event::Begin, &pair);
    round.step(Event::Answered(AntiEntropyResponse::StableContexts(vec![StableContext::default()])), &pair);
    let action = round.step(Event::Answered(AntiEntropyResponse::Digests(vec![Some(Bytes::new())])), &pair);
    assert!(matches!(action, Action::Ask(AntiEntropyRequest::Versions { .. })), "{action:?}");
}

#[test]
fn a_row_that_one_replica_cannot_decode_is_not_taken_for_deleted() {
    let (mut world, key, partition) = differing(Some("garbage".into()));
    let good = world.nodes[0].store.row(key.row());
    let outcome = world.run(complete_round(&world, partition), 0, 1, &mut |_, _| true);
    assert_eq!([0, 1].map(|at| world.nodes[at].store.row(key.row())), [good.clone(), good]);
    assert_ne!(outcome.sync_status, PartitionSyncStatus::Complete);
}

#[test]
fn a_complete_round_fails_if_it_cannot_read_a_row_that_may_be_deleted() {
    let (mut world, _, partition) = differing(None);
    let outcome = world.run(complete_round(&world, partition), 0, 1, &mut |world, request| {
        if matches!(request, AntiEntropyRequest::Versions { .. }) {
            world.nodes[0].engine.refuse_reads();
        }
        true
    });
    assert!(!outcome.succeeded);
}

#[test]
fn hints_that_could_not_be_counted_delay_reaping() {
    let mut world = World::new(3, 8);
    let (object, all) = (world.write(1, &key(1), Some(b"v")), Vec::from_iter((0..8).map(PartitionId)));
    world.nodes[0].store.hints().keep(NodeId(3), &key(1), &object, Durability::Fsync, || Some(Box::new(drop))).unwrap();
    world.nodes[0].engine.refuse_reads();
    world.restart(0);
    let Node { engine, store, view } = &world.nodes[0];
    engine.answer_reads();
    let hinted = || member_report(&world.pair(0, 1), &all, store.stability().counters_used(), 0, &[]).hinted;
    assert_eq!(hinted(), all);
    store.tick();
    assert_eq!(hinted(), [view.partition_of(key(1).token())]);
}
