//! A model of the rule: one partition, whose replicas store writes, are away, and are replaced. A client reads now and then,
//! and remembers nothing but its id.

use std::collections::BTreeSet;

use rondo_ring::Random;

use super::*;

const PARTITION: PartitionId = PartitionId(0);
/// The second replica stores a write at most this many steps after the first.
const SPAN: u64 = 4;

/// A disk: its entries as stamp, write, and whether it is a copy.
type Disk = Vec<(u64, u64, bool)>;

fn coverage(replicas: &[NodeId], pages: &BTreeMap<NodeId, FeedPage>, stamp: u64) -> Coverage {
    let quorums = Quorums { near: Witnesses::all(2), writes_min: 2 };
    Coverage::of([(PARTITION, replicas)].into_iter(), &quorums, pages, stamp)
}

/// Returns whether the client, whenever it has caught up, has every acknowledged write. No repair ever helps it.
fn is_exact(seed: u64, span: u64, reads_copies: bool) -> bool {
    let (mut random, mut disks) = (Random::new(seed), <[Disk; 3]>::default());
    let (mut pending, mut acknowledged, mut got) = (None, BTreeSet::new(), BTreeSet::new());
    let (replicas, mut id) = ([0, 1, 2].map(NodeId), 0);
    for now in 1..60 {
        if let Some((_, replica, write)) = pending.take_if(|(at, _, _)| *at == now) {
            Vec::push(&mut disks[replica as usize], (now, write, false));
            acknowledged.insert(write);
        }
        let node = random.index(3);
        match random.below(4) {
            0 if pending.is_none() => {
                disks[node].push((now, now, false));
                pending = Some((now + 1 + random.below(SPAN), (node as u64 + 1 + random.below(2)) % 3, now));
            }
            1 if pending.is_none() => {
                disks[node].clear();
                disks[node] = disks
                    .iter()
                    .flatten()
                    .map(|(_, write, _)| (now, *write, true))
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .collect();
            }
            2 => {
                let absent = random.chance(700).then_some(node);
                let present = || (0..3).filter(|node| Some(*node) != absent);
                let after = |node: usize| disks[node].iter().filter(move |(stamp, _, _)| *stamp > id);
                let page = |node| {
                    let copied = Vec::from_iter(after(node).any(|(_, _, is_copy)| *is_copy).then_some(PARTITION));
                    (replicas[node], FeedPage { upto: now, copied, ..FeedPage::default() })
                };
                let coverage = coverage(&replicas, &present().map(page).collect(), id);
                let with_copies = reads_copies && !coverage.copies.is_empty();
                got.extend(present().flat_map(after).filter(|it| with_copies || !it.2).map(|(_, write, _)| *write));
                id = id.max(coverage.reported_upto(now, span));
                if !acknowledged.is_subset(&got) {
                    return false;
                }
            }
            _ => {}
        }
    }
    true
}

#[test]
fn a_client_that_has_caught_up_has_every_acknowledged_write() {
    let missing = |span, reads_copies| (0..3_000).find(|seed| !is_exact(*seed, span, reads_copies));
    assert_eq!(missing(SPAN, true), None);
    assert_ne!(missing(0, true), None, "an id that passes an absent owner at once");
    assert_ne!(missing(SPAN, false), None, "copies that are never read");
}

#[test]
fn one_replica_that_cannot_vouch_costs_nothing_and_two_are_never_passed_over() {
    let whole = FeedPage { upto: 20, ..FeedPage::default() };
    let lost = FeedPage { since: 11, ..whole.clone() };
    let refilling = FeedPage { untrusted: vec![PARTITION], ..whole.clone() };
    let new = FeedPage { copied: vec![PARTITION], ..whole.clone() };
    let replicas = [0, 1, 2].map(NodeId);
    let of =
        |pages: [&FeedPage; 3]| coverage(&replicas, &replicas.into_iter().zip(pages.map(Clone::clone)).collect(), 10);
    for one in [&lost, &refilling, &new] {
        assert_eq!(of([one, &whole, &whole]), Coverage::default());
    }
    assert_eq!(of([&new, &lost, &whole]), Coverage { copies: vec![PARTITION], ..Coverage::default() });
    let waits = Coverage { has_too_few_near: true, may_lack_writes: true, ..Coverage::default() };
    assert_eq!(of([&refilling, &lost, &whole]), waits);
    assert_eq!(of([&lost, &lost, &whole]), Coverage { has_gap: true, ..waits });
}
