//! What the members report, and what the driver makes of it (G17).

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_gossip::decisions::{Report, Reports, RequestedChange};
use rondo_ring::topology::{Change, ChangeRefused, Role, TopologyFacts};
use rondo_ring::{Epoch, NodeId, PartitionCount, ReplicationFactor, Topology, TopologyMember};

fn member(id: u128) -> TopologyMember {
    TopologyMember { id: NodeId(id), name: format!("n{id}"), zone: "here".into(), weight: 1, role: Role::Normal }
}

fn bootstrapped() -> Topology {
    let members = (1..=4).map(member).collect();
    Topology::bootstrap(members, PartitionCount::new(16).unwrap(), ReplicationFactor::new(3).unwrap()).unwrap()
}

fn requested(change: Change) -> RequestedChange {
    RequestedChange { change, by: "a test".into() }
}

fn weight(node: u128, weight: u32) -> RequestedChange {
    requested(Change::Weight(NodeId(node), weight))
}

fn report(topology: &Topology, requested: Vec<RequestedChange>) -> Report {
    Report { installed: topology.epoch(), requested, ..Report::default() }
}

fn at(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

fn facts(reports: &mut Reports, topology: &Topology, seconds: f64) -> TopologyFacts {
    reports.facts(topology, BTreeSet::new(), at(seconds))
}

#[test]
fn changes_wait_for_others_but_not_for_ever() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    reports.receive_report(NodeId(2), report(&topology, vec![weight(1, 2)]), at(0.0));
    assert!(facts(&mut reports, &topology, 1.0).changes.is_empty());
    assert!(facts(&mut reports, &topology, 2.9).changes.is_empty());
    let due = facts(&mut reports, &topology, 3.1);
    assert_eq!((due.changes.len(), due.requested_by.as_str()), (1, "a test"));

    let mut reports = Reports::default();
    let mut changes = Vec::new();
    for second in 0..10 {
        changes.push(weight(2, 2 + second));
        reports.receive_report(NodeId(2), report(&topology, changes.clone()), at(second.into()));
        assert!(facts(&mut reports, &topology, second.into()).changes.is_empty(), "after {second} s");
    }
    assert_eq!(facts(&mut reports, &topology, 10.0).changes.len(), 10);
}

/// A member that has not learnt of the new topology still asks for the change that made it.
#[test]
fn two_contradicting_changes_do_not_take_turns() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    reports.receive_report(NodeId(2), report(&topology, vec![weight(1, 2)]), at(0.0));
    reports.receive_report(NodeId(3), report(&topology, vec![weight(1, 3)]), at(0.0));
    facts(&mut reports, &topology, 0.0);
    let changed = topology.advance(&facts(&mut reports, &topology, 4.0)).unwrap();
    assert_eq!(changed.member(NodeId(1)).unwrap().weight, 3);
    for seconds in [6.0, 20.0] {
        reports.receive_report(NodeId(2), report(&topology, vec![weight(1, 2)]), at(seconds));
        assert!(facts(&mut reports, &changed, seconds).changes.is_empty());
    }
    reports.receive_report(NodeId(2), report(&changed, vec![weight(1, 2)]), at(21.0));
    facts(&mut reports, &changed, 21.0);
    assert_eq!(facts(&mut reports, &changed, 24.0).changes.len(), 1, "this one was requested again");
}

/// G14: the next voters could be members that do not vote. Then the cluster could never decide again.
#[test]
fn the_members_change_only_while_every_one_that_is_up_votes() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    reports.receive_report(NodeId(2), report(&topology, vec![weight(1, 2)]), at(0.0));
    reports.receive_report(NodeId(4), Report { abstains: true, ..report(&topology, vec![]) }, at(0.0));
    facts(&mut reports, &topology, 0.0);
    assert!(facts(&mut reports, &topology, 4.0).changes.is_empty());
    assert_eq!(reports.facts(&topology, [NodeId(4)].into(), at(4.0)).changes.len(), 1, "it is down");
    reports.receive_report(NodeId(2), report(&topology, vec![weight(1, 2)]), at(5.0));
    assert_eq!(facts(&mut reports, &topology, 5.0).changes.len(), 1, "a member that votes has nothing to report");
}

/// A member whose request was dropped reports nothing more. The request must not be carried out weeks later.
#[test]
fn an_old_request_is_none() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    reports.receive_report(NodeId(2), report(&topology, vec![requested(Change::Remove(NodeId(4)))]), at(0.0));
    facts(&mut reports, &topology, 0.0);
    assert_eq!(reports.facts(&topology, [NodeId(4)].into(), at(4.0)).changes.len(), 1);
    assert!(reports.facts(&topology, [NodeId(4)].into(), at(5.0)).changes.is_empty());
}

#[test]
fn requests_above_the_limit_are_refused() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    let change = |number: u128| Change::Join(member(10 + number));
    (0..256).for_each(|number| reports.request(requested(change(number)), at(0.0)));
    assert_eq!(reports.check(&topology, &change(256)), Err(ChangeRefused::TooMany(256)));
}

#[test]
fn a_report_says_what_is_still_open() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    reports.request(weight(1, 2), at(0.0));
    reports.request(weight(2, 2), at(30.0));
    let changed = topology
        .advance(&TopologyFacts { changes: vec![Change::Weight(NodeId(1), 2)], ..TopologyFacts::default() })
        .unwrap();
    let open = |reports: &mut Reports, topology, seconds| reports.report(topology, Epoch(1), Vec::new(), at(seconds));
    assert_eq!(open(&mut reports, &topology, 30.0).0.requested, [weight(1, 2), weight(2, 2)]);
    assert_eq!(open(&mut reports, &changed, 31.0).0.requested, [weight(2, 2)]);
    let (report, late) = open(&mut reports, &changed, 91.0);
    assert_eq!((report.requested, late), (vec![], vec![weight(2, 2)]), "a request is dropped after a minute");
}

/// This node may not have heard that the new one has become a member, and has left again.
#[test]
fn a_request_to_join_ends_soon_after_the_node_has_stopped_asking() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    let join = requested(Change::Join(member(5)));
    (0..20).for_each(|round| reports.request(join.clone(), at(f64::from(round) / 2.0)));
    let mut open = |seconds| reports.report(&topology, Epoch(1), Vec::new(), at(seconds)).0.requested;
    assert_eq!(open(11.0), [join]);
    assert_eq!(open(11.5), []);
}

#[test]
fn old_requests_to_join_that_arrive_at_once_do_not_count() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    let join = requested(Change::Join(member(5)));
    let mut open = |at_once: u32, seconds| {
        (0..at_once).for_each(|_| reports.request(join.clone(), at(seconds)));
        reports.report(&topology, Epoch(1), Vec::new(), at(seconds)).0.requested.len()
    };
    assert_eq!((open(30, 1.0), open(0, 2.0)), (0, 0));
    assert_eq!(open(1, 2.5), 1, "the node still asks");
    for (resumed, paused) in [(5.0, 2.5), (20.0, 14.5)] {
        assert_eq!(open(3, resumed), 0, "the requests have waited for this process for up to {paused} s");
        assert_eq!(open(1, resumed + 0.5), 1, "the node still asks");
    }
}

/// The driver was stopped while a report waited for it. Meanwhile the weight was changed, and changed back.
#[test]
fn a_driver_that_has_missed_topologies_waits_for_new_reports() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    facts(&mut reports, &topology, 0.0);
    let changing =
        |weight| TopologyFacts { changes: vec![Change::Weight(NodeId(1), weight)], ..TopologyFacts::default() };
    let later = topology.advance(&changing(2)).unwrap().advance(&changing(1)).unwrap();
    assert_eq!(later.members(), topology.members());
    for (seconds, installed, due) in [(20.0, &topology, 0), (24.0, &later, 1)] {
        reports.receive_report(NodeId(2), report(installed, vec![weight(1, 2)]), at(seconds));
        facts(&mut reports, &later, seconds);
        assert_eq!(facts(&mut reports, &later, seconds + 3.0).changes.len(), due);
    }
}

#[test]
fn a_leave_can_be_taken_back_before_it_begins() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    let (leave, stay) = (requested(Change::Leave(NodeId(4))), requested(Change::Stay(NodeId(4))));
    reports.request(leave, at(0.0));
    reports.request(stay.clone(), at(1.0));
    let mut open = |seconds| reports.report(&topology, Epoch(1), Vec::new(), at(seconds)).0.requested;
    assert_eq!(open(1.0), std::slice::from_ref(&stay));
    assert_eq!(open(15.0), [stay], "the leave may have been requested at another node");
    assert_eq!(open(17.0), []);
}

#[test]
fn a_report_is_sent_once_to_each_driver_and_repeated_after_a_second() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    let (old, new) = (report(&topology, vec![]), report(&topology, vec![weight(1, 2)]));
    let mut is_due = |driver, report, seconds| reports.mark_sent_if_due(NodeId(driver), report, at(seconds));
    assert!(is_due(1, &old, 0.0) && !is_due(1, &old, 0.9) && is_due(1, &old, 1.0));
    assert!(is_due(1, &new, 1.1) && is_due(2, &new, 1.2) && !is_due(2, &new, 1.3));
}

#[test]
fn a_long_list_of_those_who_requested_changes_is_cut() {
    let (topology, mut reports) = (bootstrapped(), Reports::default());
    let long =
        |node| RequestedChange { change: Change::Weight(NodeId(node), 2), by: "ä".repeat(600) + &node.to_string() };
    reports.receive_report(NodeId(2), report(&topology, vec![long(1), long(2)]), at(0.0));
    facts(&mut reports, &topology, 0.0);
    assert_eq!(facts(&mut reports, &topology, 3.0).requested_by.chars().count(), 1_000);
}
