//! How long a request takes while replicas are slow, away or busy. One machine runs against replies with fixed delays.

use std::collections::BTreeMap;

use rondo_coordinator::HedgeBudget;
use rondo_coordinator::evaluators::EvaluationPermission;
use rondo_storage::versions::document::{self, Edit, Fields};

use super::*;

/// What surrounds the machines of one node. Every disk and every other node answers after 1 ms, unless it is named here.
#[derive(Default)]
struct Surroundings {
    now: Now,
    delays: BTreeMap<NodeId, Now>,
    /// The latencies that the node expects. 5 ms for the nodes that are not named.
    read_p95: BTreeMap<NodeId, Now>,
    /// A node that refuses connections.
    dead: Option<NodeId>,
    /// Until this time, all disks are too slow to begin anything.
    busy_until: Now,
    budget: HedgeBudget,
    hedges: u32,
    /// The number of requests to other nodes.
    sent: usize,
}

impl Surroundings {
    /// Returns the latency of a read, which has to succeed.
    fn read(&mut self, view: &Arc<View>, r: u8) -> Now {
        let (began, r, quorum) = (self.now, ConsistencyLevel::Count(r), QuorumKind::Strict);
        let request = ReadRequest {
            key: key(),
            n: n().into(),
            r,
            quorum,
            at_least: None,
            unsettled: None,
            siblings_bytes_max: None,
            deadline: began + DEADLINE,
        };
        let (mut read, actions) =
            Read::start(request, view, |node| self.p95_of(node), &CoordinatorOptions::default(), began);
        self.budget.earn();
        let (at, answer) = self.run(began, actions, &mut |event, now| read.on_event(event, now));
        assert!(matches!(answer, Action::AnswerRead(Ok(_))) && read.is_finished(), "{answer:?}");
        at - began
    }

    fn p95_of(&self, node: NodeId) -> Option<Now> {
        self.read_p95.get(&node).copied().or(Some(ms(5)))
    }

    /// Returns the longest latency of so many reads with R=2.
    fn longest_of(&mut self, view: &Arc<View>, reads: usize) -> Now {
        let next = |_| {
            self.now += ms(200);
            self.read(view, 2)
        };
        (0..reads).map(next).max().unwrap()
    }

    /// Returns the latency of a write, which has to succeed.
    fn write(&mut self, view: &Arc<View>, w: u8, condition: Option<Condition>) -> Now {
        let mut request = write_request(w, QuorumKind::Strict, client());
        request.change.condition = condition;
        self.carry_out(view, request)
    }

    /// Returns the latency of a write with W=2, and its number of requests to other nodes.
    fn cost(&mut self, view: &Arc<View>, change: fn(&mut Change)) -> (Now, usize) {
        let mut request = write_request(2, QuorumKind::Strict, client());
        change(&mut request.change);
        self.sent = 0;
        (self.carry_out(view, request), self.sent)
    }

    fn carry_out(&mut self, view: &Arc<View>, request: WriteRequest) -> Now {
        let (mut write, actions) = DrivenWrite::start(request, view);
        let (at, answer) = self.run(Now::ZERO, actions, &mut |event, now| write.on_event(event, now));
        assert!(matches!(answer, Action::AnswerWrite(Ok(_))) && write.is_finished(), "{answer:?}");
        at
    }

    /// Delivers events until none is left. Returns the machine's only answer, with its time.
    fn run(
        &mut self,
        mut now: Now,
        mut actions: Actions,
        machine: &mut dyn FnMut(Event, Now) -> Actions,
    ) -> (Now, Action) {
        let (mut events, mut answer) = (Vec::new(), None);
        loop {
            for action in actions {
                match action {
                    Action::AnswerRead(_) | Action::AnswerWrite(_) => assert!(answer.replace((now, action)).is_none()),
                    Action::WakeAt(at) => {
                        events.retain(|(_, event)| !matches!(event, Event::Wake));
                        events.push((at.max(now), Event::Wake));
                    }
                    Action::UpdateHere { .. } if now >= self.busy_until => {
                        events.extend([(now, Event::Updated(Ok(updated()))), (now + ms(1), Event::Durable(Ok(())))]);
                    }
                    other => events.push(self.result_of(other, now)),
                }
            }
            let Some(next) = (0..events.len()).min_by_key(|&index| events[index].0) else { return answer.unwrap() };
            let (at, event) = events.remove(next);
            (now, actions) = (at, machine(event, at));
        }
    }

    fn result_of(&mut self, action: Action, now: Now) -> (Now, Event) {
        let is_busy = now < self.busy_until;
        self.sent += usize::from(matches!(action, Action::Send { .. }));
        let event = match action {
            Action::Send { to, .. } if self.dead == Some(to) => {
                Event::Reply { from: to, result: Err(ReplicaError::NotSent) }
            }
            Action::Send { to, request, deadline, .. } => {
                let at = now + self.delays.get(&to).copied().unwrap_or(ms(1));
                let result = if at < deadline { Ok(reply_to(&request, is_busy)) } else { Err(ReplicaError::TimedOut) };
                return (at.min(deadline), Event::Reply { from: to, result });
            }
            Action::CatchUp(_, mut read) => {
                let actions = read.begin(|node| self.p95_of(node), now);
                let (at, answer) = self.run(now, actions, &mut |event, now| read.on_event(event, now));
                return (at, Event::CaughtUp(Box::new(read_answer(&vec![answer]).unwrap())));
            }
            Action::RequestPermission(..) => return (now, Event::Permission(EvaluationPermission::Granted)),
            Action::MayHedge { .. } => {
                let may = self.budget.spend();
                self.hedges += u32::from(may);
                return (now, Event::MayHedge(may));
            }
            Action::UpdateHere { .. } => Event::Updated(Err(StoreError::GivenUp)),
            Action::ReadHere { .. } if is_busy => Event::NotReadHere,
            Action::ReadHere { .. } => Event::ReadHere(StoredKey::Found(updated().object)),
            Action::MergeHere { .. } => Event::MergedHere(Ok(())),
            Action::HintHere { .. } => Event::Hinted(Ok(())),
            other => panic!("{other:?} in a strict quorum"),
        };
        (now + ms(1), event)
    }
}

fn reply_to(request: &ReplicaRequest, is_busy: bool) -> ReplicaReply {
    match request {
        ReplicaRequest::Forward(_) => {
            let (view, _, _) = views(0);
            let (mut write, _) = put(&view, 1, Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE });
            let events = match is_busy {
                true => vec![Event::Updated(Err(StoreError::GivenUp))],
                false => vec![Event::Updated(Ok(updated())), Event::Durable(Ok(()))],
            };
            let answer = events.into_iter().find_map(|event| write_answer(&write.on_event(event, Now::ZERO)));
            ReplicaReply::Forwarded(answer.unwrap())
        }
        _ if is_busy => ReplicaReply::Refused(Refusal::Busy),
        ReplicaRequest::Read { want, .. } => {
            ReplicaReply::Value(ReplicaValue::of(StoredKey::Found(updated().object), *want))
        }
        _ => ReplicaReply::Merged,
    }
}

/// C9: with one slow replica a read takes as long as the other replicas need, not the maximum delay of 100 ms.
#[test]
fn a_slow_replica_costs_what_the_others_take() {
    let (at_replica, elsewhere, replicas) = views(0);
    for (view, slow) in [(&at_replica, replicas[1]), (&elsewhere, replicas[0]), (&elsewhere, replicas[1])] {
        let mut around = Surroundings { delays: [(slow, ms(90))].into(), ..Surroundings::default() };
        // The slow replica is not known yet, so each read sends a hedge early.
        let longest = around.longest_of(view, 10);
        assert!(around.hedges == 10 && longest < ms(20), "{} hedges, {longest:?}", around.hedges);
        // Once it is known, it is asked last, except by a few reads that check whether it has recovered.
        around.read_p95.insert(slow, ms(95));
        let longest = around.longest_of(view, 400);
        assert!((20..=30).contains(&around.hedges) && longest < ms(20), "{} hedges, {longest:?}", around.hedges);
    }
}

/// C9: if all replicas are slow, hedges stay within their budget and the reads wait for the answers.
#[test]
fn hedges_stay_within_their_budget_when_every_replica_is_slow() {
    let (view, _, replicas) = views(0);
    let delays = replicas.into_iter().map(|replica| (replica, ms(150))).collect();
    let mut around = Surroundings { delays, ..Surroundings::default() };
    assert_eq!(around.longest_of(&view, 600), ms(150));
    assert!((30..=600 / 20 + 10).contains(&around.hedges), "{} of 600", around.hedges);
}

fn with_key(change: &mut Change) {
    change.metadata.write_id = 1 << 63;
}

fn as_patch(change: &mut Change) {
    let patch = document::Action::Patch(Fields::of_patch(br#"{"colour":"red"}"#).unwrap());
    (change.conflict, change.edit) = (Conflict::Merge, Some(Box::new(Edit::new(patch))));
}

/// C17.
#[test]
fn a_key_or_a_patch_adds_one_request_and_one_round_trip() {
    let (view, mut around) = (views(0).0, Surroundings::default());
    let costs = [|_: &mut Change| {}, with_key, as_patch].map(|change| around.cost(&view, change));
    assert_eq!(costs, [(ms(1), 2), (ms(2), 3), (ms(2), 3)]);
}

/// C9: the read before the write asks the other replica after the usual 5 ms, and more often than the budget would allow.
#[test]
fn a_hung_or_dead_replica_hardly_delays_a_write_with_a_key() {
    let (view, _, replicas) = views(0);
    let asked_first = || Surroundings { read_p95: [(replicas[2], ms(6))].into(), ..Surroundings::default() };
    let hung = Surroundings { delays: [(replicas[1], ms(60_000))].into(), ..asked_first() };
    let dead = Surroundings { dead: Some(replicas[1]), ..asked_first() };
    for (mut around, took) in [(hung, ms(7)), (dead, ms(3))] {
        (0..30).for_each(|_| assert_eq!(around.cost(&view, with_key), (took, 4)));
    }
}

/// With one replica dead or hung, no quorum request at another node fails, and none takes a second.
#[test]
fn one_node_away_causes_no_failure_and_no_delay() {
    let (at_replica, elsewhere, replicas) = views(0);
    for view in [&at_replica, &elsewhere] {
        for &away in replicas.iter().filter(|&&replica| replica != view.this()) {
            let dead = Surroundings { dead: Some(away), ..Surroundings::default() };
            let hung = Surroundings { delays: [(away, ms(60_000))].into(), ..Surroundings::default() };
            for mut around in [dead, hung] {
                let took = [around.read(view, 2), around.write(view, 2, None)];
                assert!(took.iter().all(|&took| took < ms(1_000)), "{took:?} without {away}");
            }
        }
    }
}

/// All disks are too slow for a while. Requests wait for that, at replicas and at other nodes.
#[test]
fn disks_that_all_pause_cause_no_failure() {
    let (at_replica, elsewhere, _) = views(0);
    for pause in (0..1_500).step_by(70).map(ms) {
        let mut around = Surroundings { busy_until: pause, ..Surroundings::default() };
        for (view, level) in (1..=3).flat_map(|level| [(&at_replica, level), (&elsewhere, level)]) {
            let conditional = around.write(view, level, Some(Condition::Present));
            let took = [around.read(view, level), around.write(view, level, None), conditional];
            assert!(took.iter().all(|took| (pause..pause + ms(250)).contains(took)), "{took:?} for {pause:?}");
        }
    }
}
