//! Finds out which writes every replica of a partition has seen, so that deleted and expired objects can be reaped.
//!
//! The result is the partition's [`StableContext`] (S7): a counter for each storage instance. `{A: 70}` says that every
//! replica has seen all writes of instance A up to counter 70, and that none is still on its way. A tombstone with the
//! dot A:65 can then be removed, and the value that it has replaced cannot come back. The method follows "causal
//! stability" (Wuu and Bernstein, PODC 1984; DottedDB, SRDS 2017).
//!
//! The first replica of a partition is its *leader*. The server regularly creates a [`Stability`], which makes one
//! *attempt* for all partitions that this node leads:
//!
//! 1. The leader asks for each member's *standing*, a [`MemberReport`]. It asks **every member**, because any of them
//!    may write as a fallback or keep a hint. A member responds once all the writes that it had begun are done, with:
//!    - the storage instances that it writes under, and the highest counter that it has used, say A and 70;
//!    - its clock, and the partitions in which it keeps a hint;
//!    - if it is a replica, the highest counter that it has seen of each instance.
//! 2. After [`AntiEntropyOptions::reap_interval_ms`](crate::AntiEntropyOptions), no request from before step 1 is still
//!    under way. The leader asks again, and continues if no member has begun a new instance or keeps a hint.
//! 3. Every two replicas run a *complete round* over the partition, once in each direction: an anti-entropy repair in
//!    which one replica fetches all that the other has. Each replica has then seen what any of them had seen.
//! 4. The replicas add (*join*) to their stable contexts what was seen **in step 1**. If a replica had seen A:72, only
//!    A:70 is added, because A:71 may have begun after A's report.
//!
//! Registers (the keys of linearizable buckets) need one more step, *sealing*. Their counters come from whichever
//! replica writes them, and not from a storage instance that could report them. Say a register was deleted at counter
//! 50, and 50 becomes stable. A new version with the counter 45 would then look as if it had been deleted and reaped.
//! So after step 1, the replicas [seal](rondo_storage::store::Registers::seal) the highest counter of the deleted
//! registers: they promise to use only higher ones.
//!
//! A member that does not respond, a hint, a slow repair or a move ends the attempt for the affected partitions. That
//! does no harm, because the rows simply stay until the next attempt.

mod report;

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::topology::Role;
use rondo_ring::{NodeId, PartitionId, Phase, ReplicationFactor, View};
use rondo_storage::store::StableContext;
use rondo_storage::versions::{ActorId, Dot};
use serde::{Deserialize, Serialize};

use crate::compare::Configuration;
use crate::request::{AntiEntropyRequest, AntiEntropyResponse};
pub use report::{MemberReport, member_report};

/// Why the rows of deleted and expired objects cannot be reaped yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReapingDelay {
    /// The member does not answer.
    NoAnswer,
    /// The member keeps a hint for another one, or is busy with a slow repair.
    Hint,
    /// The member has not taken the latest topology or bucket properties yet.
    Configuration,
    /// The member may lack writes, or is still reading its disk.
    Incomplete,
    /// The member did not complete a round with another replica.
    Round,
    /// The member has a new storage instance, because it has restarted or one of its writes has failed.
    Restarted,
    /// The member did not add what the replicas had agreed on to its stable contexts.
    NotJoined,
}

/// What the driver must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StabilityAction {
    /// Ask these members, all at once. This node may be among them. [`Stability::on_answers`] follows.
    Ask(Vec<(NodeId, AntiEntropyRequest)>),
    /// Wait until this interval has passed since the attempt began, then call [`Stability::on_waited`].
    WaitForInterval,
    /// The attempt is over.
    Finish(StabilityOutcome),
}

/// The result of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StabilityOutcome {
    /// The number of partitions whose replicas have all updated their stable contexts.
    pub settled: usize,
    /// The members that hold up some partitions, each with the first reason that was found.
    pub delays: BTreeMap<NodeId, ReapingDelay>,
}

/// A question to one member, and its result.
struct MemberResponse {
    member: NodeId,
    request: AntiEntropyRequest,
    /// `None` if the member did not respond.
    answer: Option<AntiEntropyResponse>,
}

impl MemberResponse {
    /// Whether the member has done what it was asked. `Merged` is the response for success to all such requests.
    fn is_acknowledged(&self) -> bool {
        self.answer == Some(AntiEntropyResponse::Merged)
    }
}

/// The questions that an attempt is waiting for. The numbers refer to the steps at the top of this file.
#[derive(Debug)]
enum AttemptStage {
    /// Step 1.
    Asking,
    /// The end of step 1, if there are deleted registers.
    Sealing,
    /// Step 2.
    AskingAgain,
    /// Step 3.
    Comparing,
    /// Step 4.
    Joining,
}

/// The state machine of one attempt.
#[derive(Debug)]
pub struct Stability {
    /// The topology's epoch, and the `replication` number given to `new`. Every member must report the same.
    configuration: Configuration,
    /// All members, except those that were declared lost.
    members: Vec<NodeId>,
    /// The replicas of each partition that is still in this attempt.
    replicas: BTreeMap<PartitionId, Vec<NodeId>>,
    /// Each member's *standing*, as its report is named in the code, from step 1.
    standings: BTreeMap<NodeId, MemberReport>,
    stage: AttemptStage,
    /// The outstanding questions, each with the member that was asked.
    asked: Vec<(NodeId, AntiEntropyRequest)>,
    outcome: StabilityOutcome,
}

impl Stability {
    /// Creates an attempt for the partitions of which this node is the first replica. Partitions that are moving or
    /// have a lost replica are left out. Returns `None` if none remain, and while any bucket's N is being changed.
    ///
    /// `n_max` is the largest N of any bucket, and `replication` is a number that changes with the N of any bucket.
    pub fn new(view: &View, n_max: ReplicationFactor, replication: u64) -> Option<Self> {
        let topology = view.topology();
        if topology.is_resizing() {
            return None;
        }

        let members: Vec<NodeId> =
            topology.members().iter().filter(|member| member.role != Role::Lost).map(|member| member.id).collect();

        let mut led = BTreeMap::new();
        for partition in (0..view.partitions().get()).map(PartitionId) {
            let placement = view.placement_of(partition, n_max);
            let replicas = placement.read_set();

            // A partition is in the phase `Old` until it begins to move.
            let is_at_rest = placement.phase == Phase::Old && replicas.iter().all(|replica| members.contains(replica));
            let is_leader = replicas.first() == Some(&view.this());
            if is_at_rest && is_leader {
                led.insert(partition, replicas.to_vec());
            }
        }
        if led.is_empty() {
            return None;
        }

        Some(Self {
            configuration: (topology.epoch(), replication),
            members,
            replicas: led,
            standings: BTreeMap::new(),
            stage: AttemptStage::Asking,
            asked: Vec::new(),
            outcome: StabilityOutcome::default(),
        })
    }

    /// Begins the attempt.
    pub fn begin(&mut self) -> StabilityAction {
        self.ask_for_standings(AttemptStage::Asking)
    }

    /// Continues after [`StabilityAction::WaitForInterval`].
    pub fn on_waited(&mut self) -> StabilityAction {
        self.ask_for_standings(AttemptStage::AskingAgain)
    }

    /// Asks every member for its report, in step 1 or 2.
    fn ask_for_standings(&mut self, stage: AttemptStage) -> StabilityAction {
        let partitions: Vec<PartitionId> = self.replicas.keys().copied().collect();
        let questions =
            self.members.iter().map(|&member| (member, AntiEntropyRequest::Standing(partitions.clone()))).collect();
        self.ask(stage, questions)
    }

    /// Asks these questions, or ends the attempt if no partition is left.
    fn ask(&mut self, stage: AttemptStage, questions: Vec<(NodeId, AntiEntropyRequest)>) -> StabilityAction {
        if self.replicas.is_empty() {
            return self.finish();
        }

        self.stage = stage;
        self.asked.clone_from(&questions);
        StabilityAction::Ask(questions)
    }

    fn finish(&mut self) -> StabilityAction {
        StabilityAction::Finish(std::mem::take(&mut self.outcome))
    }

    /// Takes the answers in the order of the questions, with `None` for a member that did not respond.
    pub fn on_answers(&mut self, answers: Vec<Option<AntiEntropyResponse>>) -> StabilityAction {
        let asked = std::mem::take(&mut self.asked);
        let responses = asked
            .into_iter()
            .zip(answers)
            .map(|((member, request), answer)| MemberResponse { member, request, answer })
            .collect();

        match self.stage {
            AttemptStage::Asking => self.on_standings(responses),
            AttemptStage::Sealing => self.on_sealed(responses),
            AttemptStage::AskingAgain => self.on_standings_again(responses),
            AttemptStage::Comparing => self.on_compared(responses),
            AttemptStage::Joining => self.on_joined(responses),
        }
    }

    /// Leaves partitions out of this attempt because of a member. `is_affected` gets each partition and its replicas.
    fn delay(&mut self, member: NodeId, delay: ReapingDelay, is_affected: impl Fn(PartitionId, &[NodeId]) -> bool) {
        self.outcome.delays.entry(member).or_insert(delay);
        self.replicas.retain(|partition, replicas| !is_affected(*partition, replicas));
    }

    fn delay_all(&mut self, member: NodeId, delay: ReapingDelay) {
        self.delay(member, delay, |_, _| true);
    }

    /// Leaves out the partitions of which the member is a replica.
    fn delay_partitions_of(&mut self, member: NodeId, delay: ReapingDelay) {
        self.delay(member, delay, |_, replicas| replicas.contains(&member));
    }

    /// Leaves out the partitions that a member's standing holds up. Returns the standing, if the member sent one.
    fn check_standing(&mut self, member: NodeId, answer: Option<AntiEntropyResponse>) -> Option<MemberReport> {
        let Some(AntiEntropyResponse::Standing(standing)) = answer else {
            self.delay_all(member, ReapingDelay::NoAnswer);
            return None;
        };

        if standing.configuration != self.configuration {
            self.delay_all(member, ReapingDelay::Configuration);
        }
        // `hinted` lists the partitions in which an old write could still arrive, from a hint or a slow repair.
        if !standing.hinted.is_empty() {
            self.delay(member, ReapingDelay::Hint, |partition, _| standing.hinted.contains(&partition));
        }

        // A replica reports counters only for the partitions in which its data is complete.
        let complete: BTreeSet<PartitionId> = standing.seen.iter().map(|(partition, _)| *partition).collect();
        let is_incomplete =
            |partition: PartitionId, replicas: &[NodeId]| replicas.contains(&member) && !complete.contains(&partition);
        if self.replicas.iter().any(|(partition, replicas)| is_incomplete(*partition, replicas)) {
            self.delay(member, ReapingDelay::Incomplete, is_incomplete);
        }

        Some(*standing)
    }

    /// Records the standings of step 1, and asks the replicas to seal any deleted registers.
    fn on_standings(&mut self, responses: Vec<MemberResponse>) -> StabilityAction {
        for MemberResponse { member, answer, .. } in responses {
            if let Some(standing) = self.check_standing(member, answer) {
                self.standings.insert(member, standing);
            }
        }

        let mut to_seal: BTreeMap<NodeId, Vec<(PartitionId, u64)>> = BTreeMap::new();
        for (&partition, replicas) in &self.replicas {
            // The dots of all registers have the special actor `REGISTER`, and no storage instance.
            let counter = self.context_of(partition, replicas).seen.highest(ActorId::REGISTER);
            if counter == 0 {
                continue;
            }

            for &replica in replicas {
                to_seal.entry(replica).or_default().push((partition, counter));
            }
        }
        if to_seal.is_empty() {
            return self.wait_for_interval();
        }

        let questions =
            to_seal.into_iter().map(|(replica, counters)| (replica, AntiEntropyRequest::Seal(counters))).collect();
        self.ask(AttemptStage::Sealing, questions)
    }

    fn on_sealed(&mut self, responses: Vec<MemberResponse>) -> StabilityAction {
        for response in responses {
            if !response.is_acknowledged() {
                self.delay_partitions_of(response.member, ReapingDelay::NoAnswer);
            }
        }

        self.wait_for_interval()
    }

    fn wait_for_interval(&mut self) -> StabilityAction {
        if self.replicas.is_empty() { self.finish() } else { StabilityAction::WaitForInterval }
    }

    /// Step 2: repeats the checks of step 1 on the new reports, and makes sure that each member still writes under the
    /// same storage instances. The new counters are not used.
    fn on_standings_again(&mut self, responses: Vec<MemberResponse>) -> StabilityAction {
        for MemberResponse { member, answer, .. } in responses {
            let instances_before = self.standings.get(&member).map(|standing| standing.instances);

            if let Some(standing) = self.check_standing(member, answer)
                && Some(standing.instances) != instances_before
            {
                self.delay_all(member, ReapingDelay::Restarted);
            }
        }

        self.ask_for_rounds()
    }

    /// Step 3: asks each replica to run a complete round with each other replica, over the partitions that they share.
    fn ask_for_rounds(&mut self) -> StabilityAction {
        let mut shared: BTreeMap<(NodeId, NodeId), Vec<PartitionId>> = BTreeMap::new();
        for (&partition, replicas) in &self.replicas {
            for &replica in replicas {
                for &peer in replicas.iter().filter(|peer| **peer != replica) {
                    shared.entry((replica, peer)).or_default().push(partition);
                }
            }
        }
        if shared.is_empty() {
            return self.ask_to_join();
        }

        let questions = shared
            .into_iter()
            .map(|((replica, peer), partitions)| (replica, AntiEntropyRequest::CompleteRound { peer, partitions }))
            .collect();
        self.ask(AttemptStage::Comparing, questions)
    }

    fn on_compared(&mut self, responses: Vec<MemberResponse>) -> StabilityAction {
        for response in responses {
            if !response.is_acknowledged()
                && let AntiEntropyRequest::CompleteRound { partitions, .. } = response.request
            {
                self.delay(response.member, ReapingDelay::Round, |partition, _| partitions.contains(&partition));
            }
        }

        self.ask_to_join()
    }

    /// Step 4: sends each replica the new stable contexts of its partitions.
    fn ask_to_join(&mut self) -> StabilityAction {
        let mut all_contexts = BTreeMap::new();
        for (&partition, replicas) in &self.replicas {
            all_contexts.insert(partition, self.context_of(partition, replicas));
        }

        let mut questions = Vec::new();
        for (&member, standing) in &self.standings {
            let contexts: Vec<_> = self
                .replicas
                .iter()
                .filter(|(_, replicas)| replicas.contains(&member))
                .map(|(partition, _)| (*partition, all_contexts[partition].clone()))
                .collect();
            if contexts.is_empty() {
                continue;
            }

            // A member has two instances: the first for its writes as a replica, and the second for those as a
            // fallback. It refuses to join if the first has changed since its report.
            let instance = standing.instances[0];
            questions.push((
                member,
                AntiEntropyRequest::JoinStable { contexts, configuration: self.configuration, instance },
            ));
        }

        self.ask(AttemptStage::Joining, questions)
    }

    /// What the replicas of a partition had seen between them in step 1. After step 3, each of them has seen all of it.
    ///
    /// Say A has reported 70 as used, and the replicas have seen A:68 and A:72. One has also seen B:9, and no member
    /// writes as B any more. The result is `{A: 70, B: 9}`, with B listed as `gone`.
    fn context_of(&self, partition: PartitionId, replicas: &[NodeId]) -> StableContext {
        // The storage instances that still write, each with the highest counter that its member had used.
        let mut writing: BTreeMap<ActorId, u64> = BTreeMap::new();
        for standing in self.standings.values() {
            for instance in standing.instances {
                writing.insert(instance, standing.used);
            }
        }

        // The slowest clock decides what has expired. It may be the only correct one, and reaping cannot be undone.
        let expired_us = self.standings.values().map(|standing| standing.clock_us).min().unwrap_or_default();
        let mut stable = StableContext { expired_us, ..StableContext::default() };

        for standing in replicas.iter().filter_map(|replica| self.standings.get(replica)) {
            for &(actor, seen) in standing.counters_seen_in(partition) {
                // An instance that still writes counts only up to what it had reported as used. Those writes were done
                // by then, whereas later ones may still be on their way.
                let counter = match writing.get(&actor) {
                    Some(&used) => seen.min(used),
                    None => seen,
                };
                // Cover all of the actor's counters up to this one.
                stable.seen.insert_range(0, Dot { actor, counter });

                // An instance that no member writes under any more is listed as `gone`. Objects can then drop its entry
                // from their vector clocks.
                let is_retired = actor != ActorId::REGISTER && !writing.contains_key(&actor);
                if is_retired && !stable.gone.contains(&actor) {
                    stable.gone.push(actor);
                }
            }
        }

        stable.gone.sort_unstable();
        stable
    }

    fn on_joined(&mut self, responses: Vec<MemberResponse>) -> StabilityAction {
        for response in responses {
            // A replica that has not joined the contexts keeps its dead rows until the next attempt.
            if !response.is_acknowledged() {
                self.delay_partitions_of(response.member, ReapingDelay::NotJoined);
            }
        }

        // Every delay has removed its partitions, so those that are left have completed all steps.
        self.outcome.settled = self.replicas.len();
        self.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rondo_ring::{Epoch, Layout, Liveness, Member, PartitionCount};

    use super::*;

    const OWN: ActorId = ActorId(1);

    fn view() -> View {
        let member = |id| Member { id: NodeId(id), zone: "z".into(), weight: 1 };
        let (count, n) = (PartitionCount::new(4).unwrap(), ReplicationFactor::new(3).unwrap());
        let layout = Layout::bootstrap((1..=3).map(member).collect(), count, n).unwrap();
        View::of_layout(NodeId(1), Arc::new(layout), |_| Liveness::Up)
    }

    fn attempt() -> (Stability, (Epoch, u64), Vec<PartitionId>) {
        let view = view();
        let attempt = Stability::new(&view, view.topology().n(), 7).unwrap();
        let led = attempt.replicas.keys().copied().collect();
        (attempt, (view.topology().epoch(), 7), led)
    }

    /// What a member says that has used the counters up to 50, and has seen higher ones of another instance.
    fn standing(id: u64, configuration: Configuration, partitions: &[PartitionId]) -> MemberReport {
        let seen = vec![(OWN, 60), (ActorId(99), 70)];
        MemberReport {
            configuration,
            instances: [ActorId(id), ActorId(id + 10)],
            used: 50,
            clock_us: 1_000 + id,
            hinted: Vec::new(),
            seen: partitions.iter().map(|partition| (*partition, seen.clone())).collect(),
        }
    }

    fn answers(
        change: impl Fn(u64, &mut MemberReport),
        of: Configuration,
        led: &[PartitionId],
    ) -> Vec<Option<AntiEntropyResponse>> {
        let answer = |id| {
            let mut standing = standing(id, of, led);
            change(id, &mut standing);
            Some(AntiEntropyResponse::Standing(Box::new(standing)))
        };
        (1..=3).map(answer).collect()
    }

    #[test]
    fn replicas_join_what_was_seen_in_the_first_step() {
        let (mut attempt, of, led) = attempt();
        assert!(matches!(attempt.begin(), StabilityAction::Ask(asked) if asked.len() == 3));
        assert_eq!(attempt.on_answers(answers(|_, _| (), of, &led)), StabilityAction::WaitForInterval);
        assert!(matches!(attempt.on_waited(), StabilityAction::Ask(asked) if asked.len() == 3));
        // What is seen later does not count.
        let later = |_, standing: &mut MemberReport| standing.seen.iter_mut().for_each(|(_, seen)| seen[1].1 = 80);
        let StabilityAction::Ask(rounds) = attempt.on_answers(answers(later, of, &led)) else { panic!("no rounds") };
        assert_eq!(rounds.len(), 6, "every two replicas, in both directions");
        let StabilityAction::Ask(joins) = attempt.on_answers(vec![Some(AntiEntropyResponse::Merged); 6]) else {
            panic!("nothing is joined")
        };
        for (_, request) in joins {
            let AntiEntropyRequest::JoinStable { contexts, .. } = request else { panic!("{request:?}") };
            for (_, context) in contexts {
                let highest = (context.seen.highest(OWN), context.seen.highest(ActorId(99)));
                assert_eq!(
                    (highest, context.expired_us),
                    ((50, 70), 1_001),
                    "a living instance counts as far as it was"
                );
                assert_eq!(context.gone, [ActorId(99)]);
            }
        }
        let outcome = StabilityOutcome { settled: led.len(), delays: BTreeMap::new() };
        assert_eq!(attempt.on_answers(vec![Some(AntiEntropyResponse::Merged); 3]), StabilityAction::Finish(outcome));
    }

    #[test]
    fn every_replica_must_seal_the_registers_that_one_has_seen_deleted() {
        let (mut attempt, of, led) = attempt();
        attempt.begin();
        let deleted = |id, standing: &mut MemberReport| standing.seen[0].1.push((ActorId::REGISTER, id));
        let seals = (1..=3).map(|id| (NodeId(id), AntiEntropyRequest::Seal(vec![(led[0], 3)])));
        assert_eq!(attempt.on_answers(answers(deleted, of, &led)), StabilityAction::Ask(seals.collect()));
        let outcome = StabilityOutcome { settled: 0, delays: BTreeMap::from([(NodeId(2), ReapingDelay::NoAnswer)]) };
        assert_eq!(
            attempt.on_answers(vec![Some(AntiEntropyResponse::Merged), None, Some(AntiEntropyResponse::Merged)]),
            StabilityAction::Finish(outcome)
        );
    }

    #[test]
    fn a_hint_a_restart_or_another_configuration_ends_the_attempt() {
        type Change = fn(u64, &mut MemberReport);
        let changes: [(Change, ReapingDelay); 3] = [
            (
                |id, standing| {
                    if id == 2 {
                        standing.hinted = standing.seen.iter().map(|(p, _)| *p).collect()
                    }
                },
                ReapingDelay::Hint,
            ),
            (
                |id, standing| {
                    if id == 2 {
                        standing.instances[0] = ActorId(77)
                    }
                },
                ReapingDelay::Restarted,
            ),
            (
                |id, standing| {
                    if id == 2 {
                        standing.configuration.1 = 8
                    }
                },
                ReapingDelay::Configuration,
            ),
        ];
        for (change, delay) in changes {
            let (mut attempt, of, led) = attempt();
            attempt.begin();
            attempt.on_answers(answers(|_, _| (), of, &led));
            attempt.on_waited();
            let outcome = StabilityOutcome { settled: 0, delays: BTreeMap::from([(NodeId(2), delay)]) };
            assert_eq!(attempt.on_answers(answers(change, of, &led)), StabilityAction::Finish(outcome));
        }
    }
}
