//! Tests of A7 to A9: a transfer loses no row, and brings no deleted one back.

use super::*;

/// Until a source has installed the topology, it accepts writes that its receiver does not get.
#[test]
fn a8_a_source_hands_over_nothing_before_it_has_installed_the_topology() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    let copies = copies(&cluster, NEW);
    let (partition, late) = copies[0];
    (0..5).filter(|at| *at != late).for_each(|at| cluster.install(at));
    cluster.work(NEW, &mut all_well);
    let key = key_in(&cluster, partition);
    cluster.world.put(&[late], &key, Some(b"planned with the old topology"));

    let copied = |cluster: &Cluster| cluster.movers[NEW].transfers.copied(&cluster.world.nodes[NEW].store);
    assert!(copied(&cluster).iter().all(|copied| copied.partition != partition));
    let progress = cluster.movers[NEW].transfers.progress(Duration::ZERO).receiving;
    let waiting = progress.iter().find(|progress| progress.partition == partition).unwrap();
    assert_eq!((waiting.peer, waiting.obstacle), (Some(id(late)), Some(TransferObstacle::NotInstalled)));
    assert!(cluster.rows_of(NEW, partition).is_empty());

    cluster.install(late);
    cluster.work(NEW, &mut all_well);
    assert_eq!(copied(&cluster).len(), copies.len());
    assert!(holds(&cluster, NEW, &key));
}

/// A source that has lost its disk would hand over an empty partition.
#[test]
fn a8_a_source_is_refilled_before_it_hands_over_anything() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..5).for_each(|at| cluster.install(at));
    let (partition, source) = copies(&cluster, NEW)[0];
    cluster.world.restore(source, Arc::default());
    cluster.work(NEW, &mut all_well);
    let progress = cluster.movers[NEW].transfers.progress(Duration::ZERO).receiving;
    assert!(progress.iter().any(|p| p.partition == partition && p.obstacle == Some(TransferObstacle::Recovering)));
    cluster.world.refill(source, |_, _| true);
    cluster.settle(all_well);
    check_each_node_has_what_it_owns(&cluster);
}

/// The receiver must keep what it has acknowledged, although its rows of an earlier time are removed at the beginning.
#[test]
fn a7_a_restart_of_either_side_half_way_loses_nothing() {
    let mut cluster = filled_with_large_values(4);
    let before = cluster.row_keys();
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..5).for_each(|at| cluster.install(at));
    let copies = copies(&cluster, NEW);
    let acknowledged = key_in(&cluster, copies[0].0);
    cluster.world.put(&[NEW], &acknowledged, Some(b"the source gets it later"));
    (0..5).for_each(|_| assert!(cluster.work_once(NEW, &mut all_well)));
    let half = cluster.world.rows(NEW).len();
    assert!(half as u64 > LARGE_PER_PAGE);
    cluster.restart(NEW);
    let mut sources: BTreeSet<usize> = copies.iter().map(|(_, source)| *source).collect();
    cluster.work(NEW, &mut |cluster, request| {
        if let (AntiEntropyRequest::Rows { .. }, Some(source)) = (request, sources.pop_first()) {
            cluster.world.restart(source);
        }
        Fault::None
    });
    assert_eq!(cluster.movers[NEW].transfers.copied(&cluster.world.nodes[NEW].store).len(), copies.len());
    assert!(holds(&cluster, NEW, &acknowledged));
    (0..4).for_each(|at| cluster.world.build_trees(at));
    let gained = cluster.row_keys().difference(&before).count() as u64;
    let in_flight = LARGE_PER_PAGE * copies.len() as u64;
    assert!(cluster.world.values <= gained + in_flight, "{} values for {gained} rows", cluster.world.values);
    cluster.settle(all_well);
    cluster.agree();
    check_each_node_has_what_it_owns(&cluster);
}

/// A node has an old row of a key that was deleted meanwhile. The replicas have forgotten the tombstone.
#[test]
fn a7_leftovers_of_a_deleted_key_do_not_come_back() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    let copies = copies(&cluster, NEW);
    assert!(!copies.is_empty());
    let deleted: Vec<Key> = copies.iter().map(|(partition, _)| key_in(&cluster, *partition)).collect();
    deleted.iter().for_each(|key| cluster.world.put(&[NEW], key, Some(b"deleted long ago")));
    cluster.settle(all_well);
    for key in &deleted {
        assert!((0..5).all(|at| !holds(&cluster, at, key)), "{key:?} is back");
    }
}

/// A removal that began earlier must not reach rows that the node acknowledges as a replica.
#[test]
fn a7_a_node_does_not_become_a_replica_while_it_removes_the_partition() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    cluster.is_removing_later = true;
    for _ in 0..10 {
        (0..5).for_each(|at| cluster.install(at));
        (0..5).for_each(|at| cluster.work(at, &mut all_well));
        cluster.decide(&[]);
    }
    cluster.is_removing_later = false;
    cluster.decide(&[Change::Leave(id(NEW))]);
    let comes_back =
        |(at, partition): &&(usize, PartitionId)| copies(&cluster, *at).iter().any(|(p, _)| p == partition);
    let &(leaver, partition) = cluster.removals.iter().find(comes_back).unwrap();
    let topology = cluster.topology.clone();
    let may_install = |cluster: &mut Cluster| cluster.movers[leaver].transfers.may_install(&topology, topology.n());
    let holds_up = |cluster: &Cluster| cluster.movers[leaver].transfers.holds_up_installation(partition);
    assert!(!holds_up(&cluster), "the removal may pause for clients");
    assert!(!may_install(&mut cluster) && holds_up(&cluster));
    while let Some(TransferAction::Remove(other)) = cluster.movers[leaver].transfers.next(Duration::ZERO) {
        assert_ne!(other, partition, "it is being removed already");
        cluster.remove(leaver, other);
    }
    assert!(!may_install(&mut cluster));
    std::mem::take(&mut cluster.removals).into_iter().for_each(|(at, partition)| cluster.remove(at, partition));
    assert!(may_install(&mut cluster));
    cluster.settle(all_well);
    check_each_node_has_what_it_owns(&cluster);
}

#[test]
fn a9_rows_are_removed_only_after_a_replica_has_them() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    let (partition, source) = copies(&cluster, NEW)[0];
    let in_phase =
        |cluster: &Cluster, phase| cluster.topology.placement(partition, cluster.topology.n()).phase == phase;
    while !in_phase(&cluster, Phase::Filled) {
        (0..5).for_each(|at| cluster.install(at));
        (0..5).for_each(|at| cluster.work(at, &mut all_well));
        assert!(cluster.decide(&[]));
    }
    let late = key_in(&cluster, partition);
    cluster.world.put(&[source], &late, Some(b"only the source got it"));
    let mut no_offers = |_: &mut Cluster, request: &AntiEntropyRequest| {
        if matches!(request, AntiEntropyRequest::Keep(_)) { Fault::QuestionLost } else { Fault::None }
    };
    while cluster.topology.next().is_some() && !in_phase(&cluster, Phase::New) {
        (0..5).for_each(|at| cluster.install(at));
        (0..5).for_each(|at| cluster.work(at, &mut no_offers));
        cluster.decide(&[]);
    }
    cluster.install(source);
    cluster.work(source, &mut no_offers);
    assert!(holds(&cluster, source, &late));
    cluster.world.values = 0;
    let later = keys_in(&cluster, partition).nth(1).unwrap();
    cluster.settle(|cluster, request| {
        if matches!(request, AntiEntropyRequest::Keep(_)) && !holds(cluster, source, &later) {
            cluster.world.put(&[source], &later, Some(b"a hint that arrives during the comparison"));
        }
        Fault::None
    });
    assert_eq!(cluster.world.values, 2, "only these rows are sent");
    for key in [late, later] {
        assert!(!holds(&cluster, source, &key));
        assert!(cluster.replicas(key.row()).into_iter().any(|at| holds(&cluster, at, &key)));
    }
    cluster.agree();
    check_each_node_has_what_it_owns(&cluster);
}

/// Any of the other old replicas can have the only remaining copy of a write.
#[test]
fn a8_a_lost_source_is_replaced_by_all_other_old_replicas() {
    let mut cluster = filled(8, 2_000);
    cluster.decide(&[Change::Join(member(NEW))]);
    cluster.settle(all_well);
    cluster.world.values = 0;
    // Each of these writes has reached the lost node and one other replica.
    let lost = 2;
    let numbers = (20_000..).map(key).filter(|key| cluster.replicas(key.row()).contains(&lost)).take(40);
    let written: Vec<Key> = numbers.collect();
    for (at, key) in written.iter().enumerate() {
        let others: Vec<usize> = cluster.replicas(key.row()).into_iter().filter(|replica| *replica != lost).collect();
        cluster.world.put(&[others[at % 2], lost], key, Some(b"two copies"));
    }
    cluster.down.insert(lost);
    let before = cluster.row_keys();
    cluster.decide(&[Change::Remove(id(lost))]);
    let sources = |cluster: &Cluster| {
        partitions(&cluster.topology).flat_map(|p| cluster.topology.handovers(p)).collect::<Vec<_>>()
    };
    assert!(sources(&cluster).iter().any(|handover| handover.sources.len() == 2));
    cluster.settle(all_well);
    for key in &written {
        let holders = cluster.replicas(key.row()).into_iter().filter(|at| holds(&cluster, *at, key)).count();
        assert!(holders >= 2, "{key:?} has {holders} copies");
    }
    let gained = cluster.row_keys().difference(&before).count() as u64;
    assert!((gained..gained + 20).contains(&cluster.world.values), "{} for {gained}", cluster.world.values);
    cluster.agree();
    check_each_node_has_what_it_owns(&cluster);
}

#[test]
fn a8_a_copy_counts_only_while_the_receiver_has_its_rows() {
    let mut cluster = filled(8, 400);
    cluster.decide(&[Change::Join(member(NEW))]);
    (0..5).for_each(|at| cluster.install(at));
    cluster.work(NEW, &mut all_well);
    let copied = |cluster: &Cluster| cluster.movers[NEW].transfers.copied(&cluster.world.nodes[NEW].store).len();
    let (all, rows) = (copied(&cluster), cluster.world.rows(NEW));
    assert!(all > 0 && !rows.is_empty());
    cluster.world.restore(NEW, Arc::default());
    assert_eq!(copied(&cluster), 0);
    cluster.world.refill(NEW, |_, _| true);
    assert_eq!((copied(&cluster), cluster.world.rows(NEW)), (all, rows));
}
