//! Finds out which writes every replica of a partition has seen, so that the rows of deleted and expired objects can go
//! ([`StableContext`], S7 of the store). After "causal stability" (Wuu and Bernstein, PODC 1984; DottedDB, SRDS 2017).
//!
//! The first replica of a partition leads the attempts for it, together with all others that it leads:
//! 1. It asks **every member** which storage instances it writes under, for the highest counter it has used, for its
//!    clock, and in which of the partitions it keeps a hint. Replicas add the counters that they have seen. A member
//!    answers once all writes that it had begun are done. If they have seen deleted registers, the replicas then
//!    [seal](rondo_storage::store::Registers::seal) the highest counter of those.
//! 2. After [`AntiEntropyOptions::reap_interval_ms`](crate::AntiEntropyOptions), no request from before step 1 is under
//!    way any more. The leader asks again, and goes on if no member has begun a new instance or keeps a hint.
//! 3. Every two replicas complete a [`Round`](crate::Round) that covers the partition, one in each direction.
//! 4. The replicas add to their stable contexts what was seen **in step 1**: of each instance that still writes, at most the
//!    counter that it had used by then.
//!
//! A member that does not answer, a hint, a slow repair, or a partition that moves ends the attempt. Nothing is lost by
//! that: the rows stay until the next one.

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, NodeId, PartitionId, Phase, ReplicationFactor, View};
use rondo_storage::store::{PartitionSyncStatus, StableContext};
use rondo_storage::versions::{ActorId, Dot};
use serde::{Deserialize, Serialize};

use crate::compare::{Configuration, Pair};
use crate::question::{Answer, Question};

/// What a member tells about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The configuration that the member follows.
    pub configuration: Configuration,
    /// The storage instances under which the member writes.
    pub instances: [ActorId; 2],
    /// A counter that none of their dots had exceeded when the question arrived.
    pub used: u64,
    /// The member's wall clock in µs since 1970.
    pub clock_us: u64,
    /// The partitions in question for which the member keeps a hint, or which a slow repair may be carrying.
    pub hinted: Vec<PartitionId>,
    /// For each partition in question whose data is complete here: the highest counter of each storage instance in it.
    pub seen: Vec<(PartitionId, Vec<(ActorId, u64)>)>,
}

/// Tells how this member stands. `counters`: what [`Stability::counters_used`](rondo_storage::store::Stability::counters_used)
/// returned before the caller waited for all earlier writes. `slow_repairs`: the nodes with which it has long been exchanging a page.
pub fn standing(
    pair: &Pair<'_>,
    partitions: &[PartitionId],
    (instances, used): ([ActorId; 2], u64),
    clock_us: u64,
    slow_repairs: &[NodeId],
) -> Standing {
    let has_hint = |partition| pair.store.hints().oldest(Some(partition)).is_some();

    // Each of the many rounds of step 3 would send the same rows as that repair.
    let is_repaired = |partition| slow_repairs.iter().any(|node| pair.is_in_table(*node, partition));

    let hinted = partitions.iter().copied().filter(|&partition| has_hint(partition) || is_repaired(partition));
    let seen = partitions.iter().filter(|partition| pair.owns(**partition)).filter_map(|&partition| {
        let mut seen = pair.store.stability().counters_seen(partition)?;
        seen.retain(|(actor, _)| {
            *actor != ActorId::REGISTER || pair.view.cluster_version() >= ClusterVersion::UPGRADES
        });
        // Check this last, so that data lost meanwhile is taken into account.
        (pair.store.recovery().sync_status(partition) == PartitionSyncStatus::Complete).then_some((partition, seen))
    });
    let (hinted, seen) = (hinted.collect(), seen.collect());
    Standing { configuration: pair.configuration(), instances, used, clock_us, hinted, seen }
}

/// Why dead rows have to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Delay {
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
    /// The member has started anew, or a write of it has failed.
    Restarted,
    /// The member did not join what the replicas had agreed on.
    NotJoined,
}

/// What the driver must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask these members, all at once. This node may be among them. [`Stability::on_answers`] follows.
    Ask(Vec<(NodeId, Question)>),
    /// Wait until this interval has passed since the attempt began, then call [`Stability::on_waited`].
    WaitForInterval,
    /// The attempt is over.
    Finish(StabilityOutcome),
}

/// The result of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StabilityOutcome {
    /// The partitions whose replicas know now what all of them have seen.
    pub settled: usize,
    /// The first members that some partitions have to wait for.
    pub delays: BTreeMap<NodeId, Delay>,
}

/// The questions, each with its member and the answer.
type Answers = Vec<((NodeId, Question), Option<Answer>)>;

#[derive(Debug)]
enum Stage {
    Asking,
    Sealing,
    AskingAgain,
    Comparing,
    Joining,
}

/// The state machine of one attempt.
#[derive(Debug)]
pub struct Stability {
    configuration: Configuration,
    members: Vec<NodeId>,
    /// The replicas of each partition that is still in this attempt.
    replicas: BTreeMap<PartitionId, Vec<NodeId>>,
    standings: BTreeMap<NodeId, Standing>,
    stage: Stage,
    /// The members that were asked, in the order of the questions.
    asked: Vec<(NodeId, Question)>,
    outcome: StabilityOutcome,
}

impl Stability {
    /// Creates an attempt for the partitions of which this node is the first replica. `None` if it leads none that rests.
    /// No partition rests during a resize.
    pub fn new(view: &View, n_max: ReplicationFactor, replication: u64) -> Option<Self> {
        let is_resizing = view.topology().is_resizing();
        let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
        let members: Vec<NodeId> = members.map(|member| member.id).collect();
        let replicas = (0..view.partitions().get()).map(PartitionId).filter_map(|partition| {
            let placement = view.placement_of(partition, n_max);
            let replicas = placement.read_set();
            let rests = !is_resizing
                && placement.phase == Phase::Old
                && replicas.iter().all(|replica| members.contains(replica));
            (rests && replicas.first() == Some(&view.this())).then(|| (partition, replicas.to_vec()))
        });
        let replicas: BTreeMap<_, _> = replicas.collect();
        (!replicas.is_empty()).then(|| Self {
            configuration: (view.topology().epoch(), replication),
            members,
            replicas,
            standings: BTreeMap::new(),
            stage: Stage::Asking,
            asked: Vec::new(),
            outcome: StabilityOutcome::default(),
        })
    }

    /// Begins the attempt.
    pub fn begin(&mut self) -> Step {
        self.ask_members(Stage::Asking)
    }

    /// Goes on after [`Step::WaitForInterval`].
    pub fn on_waited(&mut self) -> Step {
        self.ask_members(Stage::AskingAgain)
    }

    fn ask_members(&mut self, stage: Stage) -> Step {
        let partitions: Vec<PartitionId> = self.replicas.keys().copied().collect();
        let question = |&member: &NodeId| (member, Question::Standing(partitions.clone()));
        let questions = self.members.iter().map(question).collect();
        self.ask(stage, questions)
    }

    /// Asks these questions, unless no partition is left.
    fn ask(&mut self, stage: Stage, questions: Vec<(NodeId, Question)>) -> Step {
        if self.replicas.is_empty() {
            return self.finish();
        }
        self.stage = stage;
        self.asked.clone_from(&questions);
        Step::Ask(questions)
    }

    fn finish(&mut self) -> Step {
        Step::Finish(std::mem::take(&mut self.outcome))
    }

    /// Takes the answers in the order of the questions. `None`: there was none.
    pub fn on_answers(&mut self, answers: Vec<Option<Answer>>) -> Step {
        let answers: Answers = std::mem::take(&mut self.asked).into_iter().zip(answers).collect();
        match self.stage {
            Stage::Asking => self.on_standings(answers),
            Stage::Sealing => self.on_sealed(answers),
            Stage::AskingAgain => self.on_standings_again(answers),
            Stage::Comparing => self.on_compared(answers),
            Stage::Joining => self.on_joined(answers),
        }
    }

    /// Leaves partitions out of this attempt because of a member.
    fn delay(&mut self, member: NodeId, delay: Delay, is_concerned: impl Fn(PartitionId, &[NodeId]) -> bool) {
        self.outcome.delays.entry(member).or_insert(delay);
        self.replicas.retain(|partition, replicas| !is_concerned(*partition, replicas));
    }

    /// Checks what a member says of itself. Returns it if the member can take part.
    fn check(&mut self, member: NodeId, answer: Option<Answer>) -> Option<Standing> {
        let Some(Answer::Standing(standing)) = answer else {
            self.delay(member, Delay::NoAnswer, |_, _| true);
            return None;
        };
        if standing.configuration != self.configuration {
            self.delay(member, Delay::Configuration, |_, _| true);
        }
        if !standing.hinted.is_empty() {
            self.delay(member, Delay::Hint, |partition, _| standing.hinted.contains(&partition));
        }
        let seen: BTreeSet<PartitionId> = standing.seen.iter().map(|(partition, _)| *partition).collect();
        let lacks =
            |partition: PartitionId, replicas: &[NodeId]| replicas.contains(&member) && !seen.contains(&partition);
        if self.replicas.iter().any(|(partition, replicas)| lacks(*partition, replicas)) {
            self.delay(member, Delay::Incomplete, lacks);
        }
        Some(*standing)
    }

    fn on_standings(&mut self, answers: Answers) -> Step {
        for ((member, _), answer) in answers {
            if let Some(standing) = self.check(member, answer) {
                self.standings.insert(member, standing);
            }
        }
        let mut counters: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for (&partition, replicas) in &self.replicas {
            let counter = self.context_of(partition, replicas).seen.highest(ActorId::REGISTER);
            for replica in replicas.iter().filter(|_| counter > 0) {
                counters.entry(*replica).or_default().push((partition, counter));
            }
        }
        let questions: Vec<_> = counters.into_iter().map(|(replica, upto)| (replica, Question::Seal(upto))).collect();
        if questions.is_empty() { self.on_sealed(Vec::new()) } else { self.ask(Stage::Sealing, questions) }
    }

    fn on_sealed(&mut self, answers: Answers) -> Step {
        for ((member, _), _) in answers.into_iter().filter(|(_, answer)| *answer != Some(Answer::Merged)) {
            self.delay(member, Delay::NoAnswer, |_, replicas| replicas.contains(&member));
        }
        if self.replicas.is_empty() { self.finish() } else { Step::WaitForInterval }
    }

    fn on_standings_again(&mut self, answers: Answers) -> Step {
        for ((member, _), answer) in answers {
            let before = self.standings.get(&member).map(|standing| standing.instances);
            if let Some(standing) = self.check(member, answer)
                && Some(standing.instances) != before
            {
                self.delay(member, Delay::Restarted, |_, _| true);
            }
        }
        let mut pairs: BTreeMap<(NodeId, NodeId), Vec<PartitionId>> = BTreeMap::new();
        for (partition, replicas) in &self.replicas {
            for (&one, &other) in replicas.iter().flat_map(|one| replicas.iter().map(move |other| (one, other))) {
                if one != other {
                    pairs.entry((one, other)).or_default().push(*partition);
                }
            }
        }
        let question = |((one, peer), partitions)| (one, Question::CompleteRound { peer, partitions });
        let questions: Vec<_> = pairs.into_iter().map(question).collect();
        if questions.is_empty() { self.join() } else { self.ask(Stage::Comparing, questions) }
    }

    fn on_compared(&mut self, answers: Answers) -> Step {
        for ((member, question), answer) in answers {
            if let (Question::CompleteRound { partitions, .. }, false) = (question, answer == Some(Answer::Merged)) {
                self.delay(member, Delay::Round, |partition, _| partitions.contains(&partition));
            }
        }
        self.join()
    }

    fn join(&mut self) -> Step {
        let contexts: BTreeMap<PartitionId, StableContext> = self
            .replicas
            .iter()
            .map(|(&partition, replicas)| (partition, self.context_of(partition, replicas)))
            .collect();
        let of = |member: NodeId| {
            let owned = self.replicas.iter().filter(|(_, replicas)| replicas.contains(&member));
            owned.map(|(partition, _)| (*partition, contexts[partition].clone())).collect::<Vec<_>>()
        };
        let questions = self.standings.iter().filter_map(|(&member, standing)| {
            let (contexts, configuration) = (of(member), self.configuration);
            let question = Question::JoinStable { contexts, configuration, instance: standing.instances[0] };
            self.replicas.values().any(|replicas| replicas.contains(&member)).then_some((member, question))
        });
        let questions = questions.collect();
        self.ask(Stage::Joining, questions)
    }

    /// What every replica of a partition has seen.
    fn context_of(&self, partition: PartitionId, replicas: &[NodeId]) -> StableContext {
        let writing: BTreeMap<ActorId, u64> = self
            .standings
            .values()
            .flat_map(|member| member.instances.map(|instance| (instance, member.used)))
            .collect();
        let mut stable = StableContext {
            expired_us: self.standings.values().map(|member| member.clock_us).min().unwrap_or_default(),
            ..StableContext::default()
        };
        let seen = replicas.iter().filter_map(|replica| self.standings.get(replica)).flat_map(|replica| &replica.seen);
        for &(actor, counter) in seen.filter(|(seen_in, _)| *seen_in == partition).flat_map(|(_, seen)| seen) {
            let counter = writing.get(&actor).map_or(counter, |used| counter.min(*used));
            stable.seen.insert_range(0, Dot { actor, counter });
            if actor != ActorId::REGISTER && !writing.contains_key(&actor) && !stable.gone.contains(&actor) {
                stable.gone.push(actor);
            }
        }
        stable.gone.sort_unstable();
        stable
    }

    fn on_joined(&mut self, answers: Answers) -> Step {
        for ((member, _), answer) in answers {
            if answer != Some(Answer::Merged) {
                // It keeps its dead rows until the next attempt.
                self.delay(member, Delay::NotJoined, |_, replicas| replicas.contains(&member));
            }
        }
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
    fn standing(id: u64, configuration: Configuration, partitions: &[PartitionId]) -> Standing {
        let seen = vec![(OWN, 60), (ActorId(99), 70)];
        Standing {
            configuration,
            instances: [ActorId(id), ActorId(id + 10)],
            used: 50,
            clock_us: 1_000 + id,
            hinted: Vec::new(),
            seen: partitions.iter().map(|partition| (*partition, seen.clone())).collect(),
        }
    }

    fn answers(change: impl Fn(u64, &mut Standing), of: Configuration, led: &[PartitionId]) -> Vec<Option<Answer>> {
        let answer = |id| {
            let mut standing = standing(id, of, led);
            change(id, &mut standing);
            Some(Answer::Standing(Box::new(standing)))
        };
        (1..=3).map(answer).collect()
    }

    #[test]
    fn replicas_join_what_was_seen_in_the_first_step() {
        let (mut attempt, of, led) = attempt();
        assert!(matches!(attempt.begin(), Step::Ask(asked) if asked.len() == 3));
        assert_eq!(attempt.on_answers(answers(|_, _| (), of, &led)), Step::WaitForInterval);
        assert!(matches!(attempt.on_waited(), Step::Ask(asked) if asked.len() == 3));
        // What is seen later does not count.
        let later = |_, standing: &mut Standing| standing.seen.iter_mut().for_each(|(_, seen)| seen[1].1 = 80);
        let Step::Ask(rounds) = attempt.on_answers(answers(later, of, &led)) else { panic!("no rounds") };
        assert_eq!(rounds.len(), 6, "every two owners, in both directions");
        let Step::Ask(joins) = attempt.on_answers(vec![Some(Answer::Merged); 6]) else { panic!("nothing is joined") };
        for (_, question) in joins {
            let Question::JoinStable { contexts, .. } = question else { panic!("{question:?}") };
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
        assert_eq!(attempt.on_answers(vec![Some(Answer::Merged); 3]), Step::Finish(outcome));
    }

    #[test]
    fn every_replica_must_seal_the_registers_that_one_has_seen_deleted() {
        let (mut attempt, of, led) = attempt();
        attempt.begin();
        let deleted = |id, standing: &mut Standing| standing.seen[0].1.push((ActorId::REGISTER, id));
        let seals = (1..=3).map(|id| (NodeId(id), Question::Seal(vec![(led[0], 3)])));
        assert_eq!(attempt.on_answers(answers(deleted, of, &led)), Step::Ask(seals.collect()));
        let outcome = StabilityOutcome { settled: 0, delays: BTreeMap::from([(NodeId(2), Delay::NoAnswer)]) };
        assert_eq!(attempt.on_answers(vec![Some(Answer::Merged), None, Some(Answer::Merged)]), Step::Finish(outcome));
    }

    #[test]
    fn a_hint_a_restart_or_another_configuration_ends_the_attempt() {
        type Change = fn(u64, &mut Standing);
        let changes: [(Change, Delay); 3] = [
            (
                |id, standing| {
                    if id == 2 {
                        standing.hinted = standing.seen.iter().map(|(p, _)| *p).collect()
                    }
                },
                Delay::Hint,
            ),
            (
                |id, standing| {
                    if id == 2 {
                        standing.instances[0] = ActorId(77)
                    }
                },
                Delay::Restarted,
            ),
            (
                |id, standing| {
                    if id == 2 {
                        standing.configuration.1 = 8
                    }
                },
                Delay::Configuration,
            ),
        ];
        for (change, delay) in changes {
            let (mut attempt, of, led) = attempt();
            attempt.begin();
            attempt.on_answers(answers(|_, _| (), of, &led));
            attempt.on_waited();
            let outcome = StabilityOutcome { settled: 0, delays: BTreeMap::from([(NodeId(2), delay)]) };
            assert_eq!(attempt.on_answers(answers(change, of, &led)), Step::Finish(outcome));
        }
    }
}
