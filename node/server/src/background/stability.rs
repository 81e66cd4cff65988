//! Drives the attempts to find out what every replica of a partition has seen (`antientropy/src/stability.rs`). After that,
//! the rows of deleted and expired objects go.

mod rounds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::stability::{self, Delay, StabilityOutcome, Standing, Step};
use rondo_antientropy::{Answer, Question, Stability};
use rondo_metrics::Metrics;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::{PartitionSyncStatus, StableContext, WallClock};
use rondo_storage::versions::{ActorId, CausalContext};
use tokio::sync::oneshot;

use crate::background::anti_entropy::AntiEntropy;
use crate::base::workers::Worker;
use crate::time::{Clock, SystemClock};

/// Pause while a member waits for the writes that had begun.
const WRITES_PAUSE: Duration = Duration::from_millis(2);
/// A member that is up counts as a delay after this many attempts in a row. Every restart spoils one or two.
const SPOILED_MIN: u32 = 3;

/// How the reaping of dead rows stands, in the partitions of which this node is the first replica.
#[derive(Clone, Debug, Default)]
pub struct ReapingStatus {
    /// The time since the process started at which all of them were last settled. `None` if there was none.
    pub settled: Option<Duration>,
    /// The members that dead rows have to wait for.
    pub delays: BTreeMap<NodeId, Delay>,
    /// The attempts in a row that were delayed although all members were up.
    spoiled: u32,
}

impl ReapingStatus {
    fn note(&mut self, delays: BTreeMap<NodeId, Delay>, is_away: impl Fn(NodeId) -> bool) {
        let is_spoiled = !delays.is_empty() && !delays.keys().copied().any(is_away);
        self.spoiled = if is_spoiled { self.spoiled.saturating_add(1) } else { 0 };
        self.delays = delays;
    }

    /// Leaves out members that are back, because the last attempt may be minutes old.
    fn lasting(&self, is_away: impl Fn(NodeId) -> bool) -> Self {
        let mut status = self.clone();
        status.delays.retain(|node, _| self.spoiled >= SPOILED_MIN || is_away(*node));
        status
    }
}

/// The attempts of this node.
pub struct StabilityDriver {
    anti_entropy: Arc<AntiEntropy>,
    clock: Clock,
    interval: Duration,
    status: Mutex<ReapingStatus>,
    /// When the last attempt began.
    began: Mutex<Duration>,
}

impl StabilityDriver {
    pub(crate) fn new(anti_entropy: Arc<AntiEntropy>, clock: Clock, interval: Duration) -> Arc<Self> {
        Arc::new(Self { anti_entropy, clock, interval, status: Mutex::default(), began: Mutex::default() })
    }

    /// Registers the metrics of reaping.
    pub(crate) fn register_metrics(self: &Arc<Self>, metrics: &Metrics) {
        let driver = self.clone();
        let help = "Members for which the removal of deleted and expired objects has to wait";
        metrics.register_gauge("reaping_delayed_by_members", help, None, move || driver.status().delays.len() as f64);
        let driver = self.clone();
        let help = "Time since the replicas last agreed on what can be removed, in the partitions that this node leads";
        let unit = Some(prometheus_client::registry::Unit::Seconds);
        metrics.register_gauge("reaping_settled_age", help, unit, move || {
            let settled = driver.status.lock().settled.unwrap_or_default();
            driver.clock.now().saturating_sub(settled).as_secs_f64()
        });
    }

    /// The status that the API shows.
    pub fn status(&self) -> ReapingStatus {
        self.status.lock().lasting(|node| self.is_away(node))
    }

    fn is_away(&self, node: NodeId) -> bool {
        self.anti_entropy.view().is_some_and(|view| view.liveness(node) != Liveness::Up)
    }

    /// The time since the last attempt began, and the time between two attempts.
    pub(crate) fn round(&self) -> (Duration, Duration) {
        (self.clock.now().saturating_sub(*self.began.lock()), self.interval)
    }

    /// Makes attempts for as long as the process lives.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
        loop {
            let began = self.clock.now();
            *self.began.lock() = began;
            // A node that leads no partition has nothing to wait for.
            let outcome = worker.work(self.attempt(began)).await.unwrap_or_default();
            if !outcome.delays.is_empty() {
                tracing::debug!(delays = ?outcome.delays, settled = outcome.settled, "dead rows have to wait");
            }
            self.note(outcome);
            self.wait_for_interval(began).await;
        }
    }

    fn note(&self, outcome: StabilityOutcome) {
        let mut status = self.status.lock();
        if outcome.delays.is_empty() {
            status.settled = Some(self.clock.now());
        }
        status.note(outcome.delays, |node| self.is_away(node));
    }

    async fn wait_for_interval(&self, began: Duration) {
        tokio::time::sleep((began + self.interval).saturating_sub(self.clock.now())).await;
    }

    /// Returns `None` if this node leads no partition that rests.
    async fn attempt(self: &Arc<Self>, began: Duration) -> Option<StabilityOutcome> {
        let view = self.anti_entropy.view().filter(|_| !mutant("never settles"))?;
        let mut attempt = Stability::new(&view, self.anti_entropy.n_max(), self.anti_entropy.replication())?;
        let mut step = attempt.begin();
        loop {
            step = match step {
                Step::Ask(questions) => attempt.on_answers(self.ask_all(view.this(), questions).await),
                Step::WaitForInterval => {
                    self.wait_for_interval(began).await;
                    attempt.on_waited()
                }
                Step::Finish(outcome) => return Some(outcome),
            };
        }
    }

    /// Asks all questions at once, and returns the answers in the same order.
    async fn ask_all(&self, this: NodeId, questions: Vec<(NodeId, Question)>) -> Vec<Option<Answer>> {
        let are_rounds = questions.iter().any(|(_, question)| matches!(question, Question::CompleteRound { .. }));

        let mut asking = Vec::with_capacity(questions.len());
        for (member, question) in questions {
            asking.push((member, rondo_host::spawn(self.anti_entropy.clone().ask_member(member, question))));
        }
        if are_rounds {
            return rounds::answers(this, asking, self.anti_entropy.peers.repair_limit()).await;
        }

        let mut answers = Vec::with_capacity(asking.len());
        for (_, answer) in asking {
            answers.push(answer.await.ok().flatten());
        }
        answers
    }
}

impl AntiEntropy {
    /// Tells another member how this one stands, once all writes that have begun by now are done.
    pub(crate) async fn standing(&self, view: &Arc<View>, from: NodeId, partitions: Vec<PartitionId>) -> Standing {
        let counters = self.store().stability().counters_used();
        let earlier = self.store().earlier_writes();
        while !self.store().are_done(earlier) {
            tokio::time::sleep(WRITES_PAUSE).await;
        }
        let now_us = SystemClock.now_us();
        let slow = self.slow_repairs();
        self.on_disk(view, from, move |pair| stability::standing(pair, &partitions, counters, now_us, &slow)).await
    }

    /// Completes a round with another replica. Returns whether this node now has all that the other one had. If the asking
    /// node gives up, the round goes on, and the next one has less to do.
    pub(crate) async fn complete_round(
        self: &Arc<Self>,
        from: NodeId,
        peer: NodeId,
        partitions: Vec<PartitionId>,
    ) -> bool {
        let anti_entropy = self.clone();
        let turn = self.turns.rounds.take((from, peer)).await;
        let round = self.control.spawn(rondo_host::task(async move {
            let _turn = turn;
            anti_entropy.round_about(peer, partitions).await
        }));
        let outcome = round.await.ok().flatten();
        outcome.is_some_and(|outcome| outcome.succeeded && outcome.sync_status == PartitionSyncStatus::Complete)
    }

    /// Joins stable contexts that hold for this number ([`replication`](Self::replication)). Returns whether they are on
    /// disk.
    pub(crate) async fn join_stable(&self, contexts: Vec<(PartitionId, StableContext)>, replication: u64) -> bool {
        let since = self.store().stability().moment();
        if self.replication() != replication {
            return false;
        }
        reached("partitions settled");
        let (sender, joined) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.store().stability().join(contexts, since, done).is_ok() && matches!(joined.await, Ok(Ok(())))
    }

    /// Removes from a client's context what the replicas of the key have all seen. `None` if that is nothing, or if no replica
    /// answers. Only the replicas know it, and the rows that had it may be gone.
    pub(crate) async fn unsettled(self: &Arc<Self>, key: Key, context: CausalContext) -> Option<CausalContext> {
        let anti_entropy = self.clone();
        let asking =
            self.control.spawn(rondo_host::task(async move { anti_entropy.ask_what_is_settled(&key, &context).await }));
        asking.await.ok()?
    }

    /// The storage instances under which the members write. `None` if a write of this key may still be on its way to the replicas
    /// although its instance has ended: if a member keeps a hint in the partition, or does not answer.
    pub(crate) async fn instances_at_rest(self: &Arc<Self>, key: Key) -> Option<BTreeSet<ActorId>> {
        let view = self.view()?;
        let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
        let members = Vec::from_iter(members.map(|member| member.id));
        if members.iter().any(|member| view.liveness(*member) != Liveness::Up) {
            return None;
        }
        let ask = |member| {
            let (this, question) = (self.clone(), Question::Standing(vec![view.partition_of(key.token())]));
            self.control.spawn(rondo_host::task(async move { this.ask_member(member, question).await }))
        };
        let mut instances = BTreeSet::new();
        for asking in Vec::from_iter(members.into_iter().map(ask)) {
            let Answer::Standing(standing) = asking.await.ok()?? else { return None };
            // With another topology, there may be a member that was not asked.
            if !standing.hinted.is_empty() || standing.configuration.0 != view.topology().epoch() {
                return None;
            }
            instances.extend(standing.instances);
        }
        Some(instances)
    }

    /// Asks a member, which may be this node.
    async fn ask_member(self: Arc<Self>, member: NodeId, question: Question) -> Option<Answer> {
        if member == self.view()?.this() {
            return Some(self.answer_question(member, question).await);
        }
        self.ask(member, &question).await.map(|(answer, _)| answer)
    }

    async fn ask_what_is_settled(&self, key: &Key, context: &CausalContext) -> Option<CausalContext> {
        let view = self.view()?;
        let partition = view.partition_of(key.token());
        let mut replicas = view.placement_of(partition, self.n_max()).read_set().to_vec();
        replicas.sort_by_key(|replica| view.distance(*replica));
        for replica in replicas.into_iter().filter(|replica| view.liveness(*replica) == Liveness::Up) {
            let question = Question::StableContexts { partitions: vec![partition], replication: self.replication() };
            let stable = match self.ask(replica, &question).await {
                Some((Answer::StableContexts(contexts), _)) => contexts.into_iter().next()?,
                _ => continue,
            };
            let mut left = context.clone();
            stable.settle(&mut left);
            if left != *context {
                return Some(left);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_ends_when_its_member_is_back_unless_it_recurs() {
        let (mut status, delays) = (ReapingStatus::default(), BTreeMap::from([(NodeId(3), Delay::NoAnswer)]));
        (0..10).for_each(|_| status.note(delays.clone(), |_| true));
        assert_eq!(status.lasting(|_| true).delays, delays);
        for _ in 0..SPOILED_MIN {
            assert!(status.lasting(|_| false).delays.is_empty());
            status.note(delays.clone(), |_| false);
        }
        assert_eq!(status.lasting(|_| false).delays, delays);
    }
}
