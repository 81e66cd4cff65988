//! Partitions change hands: what travels, in which pages and turns.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

mod safety;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::moves::{Cluster, Fault, id, index, member, partitions};
use crate::world::key;
use bytes::Bytes;
use rondo_antientropy::responder::{Reply, reply_installed};
use rondo_antientropy::transfer::{TransferAction, TransferObstacle};
use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse, LeafSpan, PairState};
use rondo_ring::topology::Change;
use rondo_ring::{Epoch, PartitionId, Phase, Random, ReplicationFactor};
use rondo_storage::Key;
use rondo_storage::engine::EngineError;
use rondo_storage::versions::Round;

/// The node that joins in these tests.
pub(crate) const NEW: usize = 4;
/// The number of large values in a page.
const LARGE_PER_PAGE: u64 = 64;

/// Four members with data, and a fifth node that can join.
pub(crate) fn filled(partitions: u16, keys: u64) -> Cluster {
    filled_with(partitions, keys, &[7; 100])
}

/// Four members with partitions of several pages.
fn filled_with_large_values(partitions: u16) -> Cluster {
    filled_with(partitions, u64::from(partitions) * 5 * LARGE_PER_PAGE, &[7; 8_192])
}

fn filled_with(partitions: u16, keys: u64, value: &[u8]) -> Cluster {
    let cluster = Cluster::new(4, 5, partitions);
    assert!((0..keys).all(|number| cluster.put(&key(number), Some(value), None)));
    cluster
}

pub(crate) fn all_well(_: &mut Cluster, _: &AntiEntropyRequest) -> Fault {
    Fault::None
}

/// The partitions that a node copies now, each with its source for buckets with N = 3.
pub(crate) fn copies(cluster: &Cluster, receiver: usize) -> Vec<(PartitionId, usize)> {
    let topology = &cluster.topology;
    let source = |p: PartitionId| {
        let placement = topology.placement(p, topology.n());
        let mut handovers = placement.sources_and_receivers().filter(|_| placement.phase == Phase::Filling);
        handovers.find(|h| h.receiver == id(receiver)).map(|h| (p, index(h.sources[0])))
    };
    partitions(topology).filter_map(source).collect()
}

/// A key in this partition that was never written.
fn key_in(cluster: &Cluster, partition: PartitionId) -> Key {
    keys_in(cluster, partition).next().unwrap()
}

fn keys_in(cluster: &Cluster, partition: PartitionId) -> impl Iterator<Item = Key> {
    (1_000_000..).map(key).filter(move |key| cluster.topology.current().partition_of(key.token()) == partition)
}

fn holds(cluster: &Cluster, at: usize, key: &Key) -> bool {
    cluster.world.nodes[at].store.row(key.row()).unwrap().is_some()
}

#[track_caller]
fn check_each_node_has_what_it_owns(cluster: &Cluster) {
    for at in (0..cluster.movers.len()).filter(|at| !cluster.down.contains(at)) {
        let (rows, owned) = (cluster.world.rows(at), cluster.owned(at));
        assert!(rows == owned, "node {at} has {} rows and should have {}", rows.len(), owned.len());
    }
}

#[test]
fn each_row_travels_once_and_ends_at_its_replicas() {
    let mut cluster = filled(16, 3_000);
    let before = cluster.row_keys();
    assert!(cluster.decide(&[Change::Join(member(NEW))]));
    cluster.settle(all_well);
    check_each_node_has_what_it_owns(&cluster);
    let gained = cluster.row_keys().difference(&before).count() as u64;
    assert!(gained > 1_500);
    assert_eq!(cluster.world.values, gained, "A5");

    // The new node leaves again. The others get back what they had.
    assert!(cluster.decide(&[Change::Leave(id(NEW))]));
    cluster.settle(all_well);
    check_each_node_has_what_it_owns(&cluster);
    assert!(cluster.world.rows(NEW).is_empty());
}

/// In the first n replicas of a small bucket, nodes change places that own the partition all the time.
#[test]
fn buckets_with_a_smaller_n_have_sources_of_their_own() {
    let mut cluster = Cluster::new(4, 5, 16);
    for bucket in ["n1", "n2", "fruit"] {
        let keys = (0..600).map(|number| Key::new(bucket, &format!("{number}")).unwrap());
        keys.for_each(|key| _ = cluster.put(&key, Some(&[7; 100]), None));
    }
    let before = cluster.row_keys();
    cluster.decide(&[Change::Join(member(NEW))]);
    let several = partitions(&cluster.topology).flat_map(|p| cluster.topology.handovers(p));
    assert!(several.into_iter().any(|handover| handover.sources.len() > 1));
    cluster.settle(all_well);
    let after = cluster.row_keys();
    for at in 0..5 {
        assert!(cluster.owned(at).into_iter().all(|(row, _)| after.contains(&(at, row))), "node {at} lacks rows");
    }
    let gained = after.difference(&before).count() as u64;
    assert_eq!(cluster.world.values, gained, "a row goes only to a new owner of its bucket");
}

/// The table is widened before a bucket gets a greater N. Until then, the new replicas own no keys.
#[test]
fn a_wider_table_moves_no_rows() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Replicas(ReplicationFactor::new(4).unwrap())]);
    assert!(cluster.topology.next().is_some());
    cluster.settle(all_well);
    assert_eq!((cluster.topology.current().n().get(), cluster.world.values), (4, 0));
    check_each_node_has_what_it_owns(&cluster);
}

#[test]
fn writes_go_on_meanwhile() {
    for seed in 0..8 {
        let (mut random, mut acknowledged, mut number) = (Random::new(seed), Vec::new(), 10_000);
        let mut cluster = filled(8, 1_000);
        cluster.decide(&[Change::Join(member(NEW))]);
        let mut write = |cluster: &mut Cluster, _: &AntiEntropyRequest| {
            // At most one node misses the writes.
            let missed = Some(random.index(10));
            for _ in 0..5 {
                number += 1;
                if cluster.put(&key(number), Some(b"new"), missed) {
                    acknowledged.push(key(number));
                }
            }
            let value = if random.below(2) == 0 { None } else { Some(&b"changed"[..]) };
            cluster.put(&key(random.below(1_000)), value, missed);
            Fault::None
        };
        // Some nodes install each decision later than others, and copies take different times.
        for late in [3, 2, 1, 0] {
            (0..=late).chain([NEW]).for_each(|at| cluster.install(at));
            (0..5).for_each(|at| _ = (0..seed).take_while(|_| cluster.work_once(at, &mut write)).count());
            cluster.decide(&[]);
        }
        cluster.settle(&mut write);
        assert!(acknowledged.len() > 20);
        for key in acknowledged {
            let holders = cluster.replicas(key.row()).into_iter().filter(|at| holds(&cluster, *at, &key)).count();
            assert!(holders >= 2, "seed {seed}: {holders} of 3 owners have {key:?}, and a read asks two");
        }
        cluster.agree();
        check_each_node_has_what_it_owns(&cluster);
    }
}

#[test]
fn a_failed_page_repeats_a_page() {
    let mut cluster = filled_with_large_values(4);
    let before = cluster.row_keys();
    cluster.decide(&[Change::Join(member(NEW))]);
    let mut random = Random::new(5);
    cluster.settle(|_, request| match request {
        AntiEntropyRequest::Rows { .. } => {
            [Fault::None, Fault::None, Fault::QuestionLost, Fault::AnswerLost, Fault::MergeFailed][random.index(5)]
        }
        _ => Fault::None,
    });
    check_each_node_has_what_it_owns(&cluster);
    let gained = cluster.row_keys().difference(&before).count() as u64;
    assert!(cluster.wasted > 0);
    assert_eq!(cluster.world.values, gained + cluster.wasted);
}

/// All rows of such a partition differ. Only the copy brings them, and only from the source.
#[test]
fn anti_entropy_leaves_a_partition_alone_while_it_is_copied() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..5).for_each(|at| cluster.install(at));
    for at in 0..4 {
        assert!(cluster.world.round(at, NEW, PairState::default()).pair_state.in_sync);
    }
    assert!(cluster.world.rows(NEW).is_empty());
    cluster.settle(all_well);
    cluster.agree();
    assert!(!cluster.world.rows(NEW).is_empty());
}

#[test]
fn operators_see_how_far_it_is() {
    let mut cluster = filled_with_large_values(16);
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..5).for_each(|at| cluster.install(at));
    (0..5).for_each(|_| assert!(cluster.work_once(NEW, &mut all_well)));
    let progress = cluster.movers[NEW].transfers.progress(Duration::from_secs(1));
    assert_eq!(progress.receiving.len(), 8, "T5");
    assert!(progress.waiting > 0 && progress.bytes > 100_000);
    cluster.settle(all_well);
    let size =
        |rows: Vec<(Bytes, Bytes)>| rows.iter().map(|(row, object)| row.len() + object.len()).sum::<usize>() as f64;
    let expected = progress.bytes_expected.unwrap() as f64 / size(cluster.world.rows(NEW));
    assert!((0.8..1.25).contains(&expected), "{expected}");
}

#[test]
fn strangers_get_nothing() {
    let cluster = filled(8, 100);
    let since = cluster.topology.epoch();
    let is_refused = |request| {
        reply_installed(&cluster.world.pair(0, NEW), since, request) == Reply::Answer(AntiEntropyResponse::Refused)
    };
    assert!(is_refused(AntiEntropyRequest::Leaves { partition: PartitionId(8), since }), "there is no such partition");
    let span = LeafSpan { partition: PartitionId(0), first: 0, last: 9 };
    assert!(
        is_refused(AntiEntropyRequest::Rows { spans: vec![span], after: None, since }),
        "the other node is no receiver"
    );
    let foreign = (0..).map(key).find(|key| !cluster.replicas(key.row()).contains(&0)).unwrap();
    assert!(
        is_refused(AntiEntropyRequest::Keep(vec![(foreign.row().clone(), Bytes::new())])),
        "the row does not belong here"
    );
}

#[test]
fn partitions_take_turns_and_one_that_is_held_up_loses_its_turn() {
    let mut cluster = filled_with_large_values(16);
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..=NEW).for_each(|at| cluster.install(at));
    let all = copies(&cluster, NEW);
    let in_turn = |cluster: &Cluster| -> Vec<PartitionId> {
        all.iter().map(|(p, _)| *p).filter(|p| cluster.movers[NEW].transfers.has_turn(*p)).collect()
    };
    cluster.work_once(NEW, &mut all_well);
    assert_eq!(in_turn(&cluster), [all[0].0]);
    assert!(cluster.movers[NEW].transfers.expects_rows());

    cluster.down.insert(all[0].1);
    cluster.work_once(NEW, &mut all_well);
    let (next, _) = all.iter().find(|(_, source)| *source != all[0].1).unwrap();
    for _ in 0..3 {
        cluster.work_once(NEW, &mut all_well);
        assert_eq!(in_turn(&cluster).last(), Some(next), "also while the question is repeated");
    }

    cluster.down.clear();
    (0..3).for_each(|_| cluster.work(NEW, &mut all_well));
    assert!(!cluster.movers[NEW].transfers.expects_rows());
}

#[test]
fn a_larger_page_has_the_rows_of_four() {
    let mut cluster = filled_with_large_values(8);
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..=NEW).for_each(|at| cluster.install(at));
    let (partition, source) = copies(&cluster, NEW)[0];
    let last = cluster.world.nodes[source].store.merkle().leaf_count().unwrap() as u32 - 1;
    let (spans, since) = (vec![LeafSpan { partition, first: 0, last }], cluster.topology.epoch());
    let rows = |installed, request| match reply_installed(&cluster.world.pair(source, NEW), installed, request) {
        Reply::Answer(AntiEntropyResponse::Rows(page)) => Some(page.rows),
        _ => None,
    };
    let request = AntiEntropyRequest::Rows { spans, after: None, since };
    let larger = request.enlarged().unwrap();
    assert_eq!(rows(Epoch(0), larger.clone()), None, "A8");
    let (few, many) = (rows(since, request).unwrap(), rows(since, larger).unwrap());
    assert!(many.starts_with(&few) && many.len().div_ceil(few.len()) == 4, "{} and {}", few.len(), many.len());
}

#[test]
fn a_copy_is_complete_only_with_the_promises_of_its_source() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..=NEW).for_each(|at| cluster.install(at));
    let (partition, source) = copies(&cluster, NEW)[0];
    cluster.world.nodes[source].store.registers().take_over_promises(partition, &[Round(5)]).unwrap();
    let mut fails_the_promises = |cluster: &mut Cluster, request: &AntiEntropyRequest| {
        if matches!(request, AntiEntropyRequest::Rounds { partition: asked, .. } if *asked == partition) {
            cluster.world.nodes[NEW].engine.fail_next(EngineError::Write("on request".into()));
        }
        Fault::None
    };
    cluster.work(NEW, &mut fails_the_promises);
    let copied = cluster.movers[NEW].transfers.copied(&cluster.world.nodes[NEW].store);
    assert!(copied.iter().any(|copied| copied.partition == partition));
    cluster.restart(NEW);
    assert_eq!(cluster.world.nodes[NEW].store.registers().promises(partition)[0], Round(5));
}

#[test]
fn a_source_removes_nothing_while_a_receiver_copies_from_it() {
    let mut cluster = filled(256, 4_000);
    cluster.decide(&[Change::Join(member(NEW))]);
    let (handed_over, source) = copies(&cluster, NEW)[0];
    let rows = cluster.rows_of(source, handed_over);
    (0..=NEW).for_each(|at| cluster.install(at));
    (0..=NEW).for_each(|at| cluster.work(at, &mut all_well));
    while cluster.decide(&[]) {
        (0..=NEW).for_each(|at| cluster.install(at));
    }
    assert!(copies(&cluster, NEW).iter().any(|(_, from)| *from == source));
    assert!(!cluster.topology.placement(handed_over, cluster.topology.n()).takes_writes(id(source)));
    cluster.work(source, &mut all_well);
    assert!(!rows.is_empty() && cluster.rows_of(source, handed_over) == rows);
    cluster.settle(all_well);
    check_each_node_has_what_it_owns(&cluster);
}
