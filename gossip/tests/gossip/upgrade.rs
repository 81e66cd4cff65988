//! The cluster version rises (G18 to G20). The simulator adds faults to this.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_gossip::bootstrap::{Admission, BootstrapOptions, Candidates};
use rondo_gossip::decisions::{
    AcceptorState, Ballot, Decided, DecisionRequest, DecisionResponse, Decisions, Reports, RequestedChange,
};
use rondo_gossip::upgrade::{NOT_UNDERSTOOD, Stage, Upgrade, UpgradeObstacle, UpgradeOptions, refuse_join};
use rondo_gossip::{Bootstrap, BootstrapRecord, BootstrapState, Message};
use rondo_ring::topology::Change;
use rondo_ring::{ClusterVersion, NodeId, Topology};

use crate::join::{bootstrap_record, info};

const OLD: ClusterVersion = ClusterVersion::FIRST;
const BETWEEN: ClusterVersion = ClusterVersion::PREVIOUS;
const NEW: ClusterVersion = ClusterVersion::HIGHEST;
const SETTLE_S: u32 = 30;

/// Three members whose messages arrive at once. The first one is the driver.
struct Members {
    decisions: [Decisions<Topology>; 3],
    /// `None` for the old release.
    upgrades: [Option<Upgrade>; 3],
    down: BTreeSet<NodeId>,
    now: Duration,
}

fn id(index: usize) -> NodeId {
    NodeId(index as u128 + 1)
}

fn new_release(index: usize) -> Option<Upgrade> {
    release(index, NEW)
}

fn release(index: usize, highest: ClusterVersion) -> Option<Upgrade> {
    Some(Upgrade::new(id(index), highest, UpgradeOptions { settle_s: SETTLE_S, ..Default::default() }, None))
}

impl Members {
    fn upgraded() -> Self {
        let state = AcceptorState::new(bootstrap_record(7).topology().unwrap());
        let mut decisions = [0, 1, 2].map(|index| Decisions::new(id(index), state.clone(), index as u64));
        decisions.iter_mut().for_each(Decisions::confirm_disk);
        Self { decisions, upgrades: [0, 1, 2].map(new_release), down: BTreeSet::new(), now: Duration::ZERO }
    }

    /// Returns the version that each disk needs after this time.
    fn run(&mut self, seconds: u32) -> [ClusterVersion; 3] {
        for _ in 0..10 * seconds {
            (0..3).for_each(|index| self.step(index));
            self.now += Duration::from_millis(100);
        }
        self.decisions.each_ref().map(|decisions| decisions.state().version_needed())
    }

    fn step(&mut self, from: usize) {
        let Self { decisions, upgrades, down, now } = self;
        let questions = upgrades[from].as_mut().map(|upgrade| upgrade.tick(&mut decisions[from], down, *now));
        for (node, question) in questions.unwrap_or_default() {
            let to = node.0 as usize - 1;
            let standing = upgrades[to].as_mut().map(|upgrade| upgrade.handle(question, &mut decisions[to]));
            let answer = standing.map_or(Message::Declined(NOT_UNDERSTOOD.into()), Message::Version);
            upgrades[from].as_mut().unwrap().reply(node, &answer);
        }
        for (node, request) in decisions[from].tick(*now) {
            let answer = decisions[node.0 as usize - 1].handle(request.clone());
            decisions[from].reply(node, &request, answer, *now).unwrap();
        }
    }

    fn hold(&mut self, index: usize) -> bool {
        self.upgrades[index].as_mut().unwrap().hold(&self.decisions[index])
    }

    fn finish(&mut self, index: usize) {
        self.upgrades[index].as_mut().unwrap().finish(self.now);
    }

    fn stage(&self) -> Stage {
        self.upgrades[0].as_ref().unwrap().status(self.decisions[0].known(), &self.down, self.now).stage
    }
}

#[test]
fn the_version_rises_after_all_members_have_run_the_release_for_the_settle_time() {
    let mut members = Members::upgraded();
    members.upgrades[2] = None;
    members.finish(1);
    assert_eq!((members.run(100), members.stage()), ([OLD; 3], Stage::Waiting(vec![UpgradeObstacle::Earlier(id(2))])));
    members.upgrades[2] = new_release(2);
    assert_eq!(members.run(SETTLE_S), [OLD; 3], "the order has ended");
    members.down.insert(id(1));
    assert_eq!((members.run(100), members.stage()), ([OLD; 3], Stage::Waiting(vec![UpgradeObstacle::Down(id(1))])));
    members.down.clear();
    assert_eq!(members.run(SETTLE_S), [OLD; 3]);
    assert_eq!((members.run(3), members.stage()), ([NEW; 3], Stage::Finished));
}

#[test]
fn an_upgrade_that_the_next_release_overtakes_stops_at_the_version_that_all_know() {
    let mut members = Members::upgraded();
    members.upgrades[0] = release(0, BETWEEN);
    members.finish(1);
    assert_eq!((members.run(SETTLE_S), members.run(100)), ([OLD; 3], [BETWEEN; 3]));
    members.upgrades[0] = new_release(0);
    assert_eq!((members.run(SETTLE_S), members.run(3)), ([BETWEEN; 3], [NEW; 3]));
}

#[test]
fn if_a_member_goes_back_at_the_last_moment_the_others_can_follow() {
    let mut members = Members::upgraded();
    members.run(SETTLE_S + 1);
    members.upgrades[2] = None;
    assert_eq!((members.run(1), members.stage()), ([NEW, NEW, OLD], Stage::Finishing));
    assert!(!members.hold(1));
    assert_eq!(members.run(15), [OLD; 3]);
}

#[test]
fn a_hold_at_the_last_moment_counts_and_outlives_its_member() {
    let mut members = Members::upgraded();
    members.run(SETTLE_S + 1);
    assert!(members.hold(2));
    assert_eq!((members.run(1), members.run(15)), ([NEW, NEW, OLD], [OLD; 3]));
    members.upgrades[2] = new_release(2);
    assert_eq!((members.run(100), members.stage()), ([OLD; 3], Stage::Held));
    members.finish(1);
    assert_eq!((members.run(3), members.stage()), ([NEW; 3], Stage::Finished));
}

#[test]
fn a_node_that_asked_to_join_before_the_version_rose_must_ask_again() {
    let before = bootstrap_record(7).topology().unwrap();
    let mut after = before.renewed().unwrap();
    after.set_cluster_version(NEW);
    let (mut reports, at) = (Reports::default(), Duration::from_secs);
    let join = RequestedChange { change: Change::Join(info(4).topology_member()), by: String::new() };
    (0..2).for_each(|second| reports.request(join.clone(), at(second)));
    let (report, _) = reports.report(&before, before.epoch(), Vec::new(), at(1));
    reports.receive_report(id(0), report, at(1));
    reports.facts(&before, BTreeSet::new(), at(1));
    assert_eq!(reports.facts(&before, BTreeSet::new(), at(4)).changes, [join.change]);
    assert_eq!(reports.facts(&after, BTreeSet::new(), at(4)).changes, []);
    assert_eq!(reports.report(&after, after.epoch(), Vec::new(), at(4)).0.requested, []);
    assert!(refuse_join(&after, OLD).unwrap().contains("too old"));
    assert_eq!((refuse_join(&before, OLD), refuse_join(&after, NEW)), (None, None));
}

#[test]
fn a_cluster_is_bootstrapped_with_the_version_that_all_initial_members_offer() {
    let layout = bootstrap_record(7).layout;
    let options = Some(BootstrapOptions { expect: 2, partitions: layout.partitions(), n: layout.n() });
    for (ours, version, bootstrapped) in [(NEW, NEW, NEW), (NEW, OLD, OLD), (OLD, NEW, OLD), (NEW, BETWEEN, BETWEEN)] {
        let mut node = Bootstrap::new(info(1), options, Vec::new(), BootstrapState::Free).with_versions(NEW, ours);
        let other = Message::Introduce(Candidates { this: info(2), options, known: Vec::new(), formed: None, version });
        node.handle(id(1), Message::decode(&other.encode()).unwrap(), Duration::ZERO);
        let Message::Propose(bootstrap_record) = node.tick(Duration::ZERO, 7).remove(0).message else {
            panic!("no proposal")
        };
        assert_eq!(bootstrap_record.topology().unwrap().cluster_version(), bootstrapped);
    }
}

#[test]
fn the_old_release_reads_only_those_messages_of_the_new_version_that_lead_to_a_cluster() {
    let messages = |version| {
        let bootstrap_record = BootstrapRecord { version, ..bootstrap_record(7) };
        let (value, ballot) = (bootstrap_record.topology().unwrap(), Ballot::default());
        let admission =
            Admission { bootstrap_record: bootstrap_record.clone(), topology: value.clone(), members: vec![info(1)] };
        [
            (8, Message::Join(info(4).into(), version)),
            (8, Message::Formed(bootstrap_record.clone().into())),
            (9, Message::Propose(bootstrap_record.clone().into())),
            (9, Message::Commit(bootstrap_record.into())),
            (9, Message::Admitted(admission.into())),
            (9, Message::Decision(DecisionRequest::Learn(value.clone()).into())),
            (
                9,
                Message::Decision(
                    DecisionRequest::Accept { after: value.position(), ballot, value: value.clone() }.into(),
                ),
            ),
            (9, Message::DecisionAnswer(DecisionResponse::Known(value.clone()).into())),
            (9, Message::DecisionAnswer(DecisionResponse::Promised(Some((ballot, value))).into())),
        ]
    };
    for ((_, old), (format, new)) in messages(OLD).into_iter().zip(messages(NEW)) {
        let (old_bytes, new_bytes) = (old.encode(), new.encode());
        assert_eq!((old_bytes[0], new_bytes[0]), (8, format));
        assert!(new_bytes[1..].starts_with(&old_bytes[1..]));
        assert_eq!((Message::decode(&old_bytes), Message::decode(&new_bytes)), (Ok(old), Ok(new)));
    }
}
