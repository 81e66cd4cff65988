//! Tests of the rule for stopping, and a model of members that all want to stop at once.

use rondo_antientropy::Backlog;
use rondo_api::reports::PeerReport;
use rondo_coordinator::ConsistencyLevel::{All, LocalQuorum, One, Quorum as Majority};
use rondo_ring::ReplicationFactor;

use super::*;
use crate::observe::health::quorum_check::tests::regions;
use crate::observe::health::tests::view;
use crate::problem::Problem;

fn bucket(n: u8, level: ConsistencyLevel) -> Quorums {
    let n = ReplicationFactor::new(n).unwrap().into();
    Quorums { n, r: level, w: level, is_sloppy: false, is_linearizable: false }
}

/// Every member that is not down answers, and is well.
fn survey(view: &View) -> MemberReports {
    let up = || view.topology().members().iter().map(|member| member.id).filter(|node| is_serving(view, *node));
    MemberReports {
        reports: up().map(|node| (node, NodeReport::default())).collect(),
        findings: up().map(|node| (node, OwnFindings::default())).collect(),
    }
}

fn first_waits(view: &View, survey: &MemberReports, bucket: Quorums) -> Option<String> {
    StopScenario::new(view, survey, NodeId(1)).with_backlogs().reason_to_wait(&[bucket])
}

#[test]
fn a_member_waits_only_if_that_saves_a_quorum() {
    for (view, bucket, waits) in [
        (view(3, 3, &[]), bucket(3, Majority), false),
        (view(3, 3, &[2]), bucket(3, Majority), true),
        (view(3, 3, &[2, 3]), bucket(3, Majority), true),
        (view(3, 3, &[2]), bucket(3, One), true),
        (view(3, 3, &[]), bucket(3, All), false),
        (view(3, 3, &[2]), bucket(3, All), true),
        (view(3, 3, &[2]), bucket(1, Majority), false),
        (view(2, 2, &[]), bucket(2, Majority), false),
        (view(2, 2, &[2]), bucket(2, One), true),
        (view(5, 5, &[2]), bucket(5, Majority), false),
        (view(5, 5, &[2, 3]), bucket(5, Majority), true),
        (regions(1, 6, &[4, 5]), bucket(6, LocalQuorum), false),
        (regions(1, 6, &[4, 5]), bucket(6, Majority), true),
        (regions(1, 6, &[2]), bucket(6, LocalQuorum), true),
        (regions(1, 6, &[4, 5, 6]), bucket(6, Majority), false),
        (regions(1, 7, &[4, 5, 6]), bucket(7, Majority), true),
    ] {
        let survey = survey(&view);
        assert_eq!(first_waits(&view, &survey, bucket).is_some(), waits, "{bucket:?}, up: {:?}", survey.reports.keys());
    }
}

#[test]
fn a_replica_that_is_up_may_still_be_of_no_use() {
    let view = view(3, 3, &[]);
    let with = |change: &dyn Fn(&mut MemberReports)| {
        let mut survey = survey(&view);
        change(&mut survey);
        first_waits(&view, &survey, bucket(3, Majority)).unwrap_or_default()
    };
    let full = || OwnFindings { problems: vec![Problem::DiskFull { member: "n2".into() }], ..OwnFindings::default() };
    let unseen = PeerReport { node: 2, seen: Seen::Down, round_trip_us: None };

    assert!(with(&|it| it.findings.entry(NodeId(2)).or_default().untrusted = vec![3, 9]).starts_with("2 partitions"));
    assert!(with(&|it| _ = it.reports.remove(&NodeId(2))).ends_with("is not responding"));
    assert!(with(&|it| it.reports.entry(NodeId(3)).or_default().peers = vec![unseen]).contains("cannot reach"));
    assert!(with(&|it| _ = it.findings.insert(NodeId(2), full())).contains("cannot write"));
    assert_eq!(with(&|it| it.findings.values_mut().for_each(|found| *found = full())), "");
}

#[test]
fn a_member_waits_for_a_replica_that_is_behind_but_not_for_itself() {
    let view = view(3, 3, &[]);
    let with_behind = |node| {
        let age = std::time::Duration::from_secs(60);
        let backlog = Backlog { node, hints: 30_000, hint_bytes: 47 << 20, unrepaired: 0, age, is_catching_up: true };
        let mut survey = survey(&view);
        survey.findings.entry(NodeId(2)).or_default().backlogs = vec![backlog];
        first_waits(&view, &survey, bucket(3, Majority))
    };

    assert!(with_behind(NodeId(3)).unwrap().ends_with("has not caught up yet"));
    assert_eq!(with_behind(NodeId(1)), None);
}

/// No quorum is gained by waiting here, but the last writes with W=1 would be lost with the disk.
#[test]
fn a_member_waits_while_no_other_replica_can_take_its_writes() {
    let view = view(2, 2, &[2]);

    let reason = first_waits(&view, &survey(&view), bucket(2, All)).unwrap();

    assert!(reason.starts_with("it may have the only copies of writes in 16 partitions"), "{reason}");
}

/// A member in `Service::drain_if_safe`. It reads the flags of the members one by one, as their answers arrive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Serving,
    Reading(Vec<bool>),
    Stopped,
}

/// The most members of three that are stopped at once, in any order of their steps.
fn most_stopped(is_drained: fn(&Step) -> bool) -> usize {
    let view = view(3, 3, &[]);
    let decide = |member: usize, flags: &[bool]| {
        let mut survey = survey(&view);
        survey.reports.values_mut().zip(flags).for_each(|(report, flag)| report.is_drained = *flag);
        let reason =
            StopScenario::new(&view, &survey, NodeId(member as u128 + 1)).reason_to_wait(&[bucket(3, Majority)]);
        if reason.is_some() { Step::Serving } else { Step::Stopped }
    };
    let mut seen = BTreeSet::new();
    let mut open = vec![vec![Step::Serving; 3]];
    while let Some(state) = open.pop() {
        for member in 0..3 {
            let mut next = state.clone();
            next[member] = match &state[member] {
                Step::Serving => Step::Reading(Vec::new()),
                Step::Reading(flags) if flags.len() == 3 => decide(member, flags),
                Step::Reading(flags) => Step::Reading([&flags[..], &[is_drained(&state[flags.len()])]].concat()),
                Step::Stopped => Step::Serving,
            };
            if seen.insert(next.clone()) {
                open.push(next);
            }
        }
    }
    seen.iter().map(|state| state.iter().filter(|step| **step == Step::Stopped).count()).max().unwrap()
}

#[test]
fn members_take_turns_only_if_each_is_drained_before_it_asks_the_others() {
    assert_eq!(most_stopped(|step| *step != Step::Serving), 1);
    assert_eq!(most_stopped(|step| *step == Step::Stopped), 3);
}
