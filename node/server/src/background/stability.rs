//! Drives the agreement that precedes reaping (docs/internals/deletes.md).
//!
//! A *dead row* is the row of a deleted or expired object. If it were removed while an older version still existed on a
//! replica, in a hint or in a request under way, that version would come back. So the first replica of each partition
//! *leads* an agreement on which writes every replica has seen. It makes one *attempt* in every interval:
//!
//! 1. It asks every member for the highest dot counter that it has used. Say n2 reports 70.
//! 2. It waits for the rest of the interval, so that the requests from before step 1 finish. It then asks again, and
//!    continues only if no member keeps a hint or has picked a new storage instance.
//! 3. It has each pair of replicas run a *complete round* of anti-entropy, in which one fetches everything that the
//!    other has. Every replica has now seen n2's writes up to 70.
//! 4. It tells the replicas to add the counters from step 1 to their stable context. The partition is now *settled*,
//!    and the stores reap the dead rows that the stable context covers, such as a tombstone with n2's dot 65.
//!
//! A member that holds up any step *delays* reaping: the dead rows stay until a later attempt succeeds.
//!
//! The state machine [`Stability`] decides these steps, and this file sends its requests. `stability/member.rs` serves
//! them, and `stability/queries.rs` answers related questions for client requests.

mod member;
mod queries;
mod rounds;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::stability::{ReapingDelay, StabilityAction, StabilityOutcome};
use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse, Stability};
use rondo_metrics::Metrics;
use rondo_ring::{Liveness, NodeId};
use rondo_simulation::mutant;

use crate::background::anti_entropy::AntiEntropy;
use crate::base::workers::Worker;
use crate::time::Clock;

/// The status names members that delay reaping although they are up only after this many *spoiled* attempts in a row.
/// An attempt is spoiled if it was delayed, but by no member that is away. Every restart spoils one or two.
const SPOILED_MIN: u32 = 3;

/// The progress of reaping, in the partitions of which this node is the first replica.
#[derive(Clone, Debug, Default)]
pub struct ReapingStatus {
    /// When all of these partitions were last settled, counted from the start of the process. `None` if never.
    pub settled: Option<Duration>,
    /// The members that delay reaping, each with the reason: for example, it does not respond, or keeps a hint.
    pub delays: BTreeMap<NodeId, ReapingDelay>,
    /// The number of attempts in a row that were *spoiled*: delayed only by members that were up.
    spoiled: u32,
}

impl ReapingStatus {
    /// Records the delays of the latest attempt. `is_away` is true for a member that is not up.
    fn note(&mut self, delays: BTreeMap<NodeId, ReapingDelay>, is_away: impl Fn(NodeId) -> bool) {
        let is_spoiled = !delays.is_empty() && !delays.keys().copied().any(is_away);
        self.spoiled = if is_spoiled { self.spoiled.saturating_add(1) } else { 0 };
        self.delays = delays;
    }

    /// The status with only the delays that are likely to last.
    ///
    /// The latest attempt may be minutes old, so a member that is up by now is left out. After `SPOILED_MIN` spoiled
    /// attempts in a row, all members are listed.
    fn lasting(&self, is_away: impl Fn(NodeId) -> bool) -> Self {
        let mut status = self.clone();
        if self.spoiled < SPOILED_MIN {
            status.delays.retain(|node, _| is_away(*node));
        }
        status
    }
}

/// Makes the attempts for the partitions that this node leads.
pub struct StabilityDriver {
    anti_entropy: Arc<AntiEntropy>,
    clock: Clock,
    /// The shortest time between the beginnings of two attempts.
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

            // A node that leads no partition has nothing to wait for, so its outcome has no delays.
            let outcome = worker.work(self.attempt(began)).await.unwrap_or_default();
            if !outcome.delays.is_empty() {
                tracing::debug!(delays = ?outcome.delays, settled = outcome.settled, "dead rows have to wait");
            }
            self.record_outcome(outcome);

            self.wait_for_interval(began).await;
        }
    }

    fn record_outcome(&self, outcome: StabilityOutcome) {
        let mut status = self.status.lock();
        if outcome.delays.is_empty() {
            status.settled = Some(self.clock.now());
        }
        status.note(outcome.delays, |node| self.is_away(node));
    }

    /// Sleeps until one interval after `began`.
    async fn wait_for_interval(&self, began: Duration) {
        let remaining = (began + self.interval).saturating_sub(self.clock.now());
        tokio::time::sleep(remaining).await;
    }

    /// Makes one attempt. Returns `None` if this node leads no partition, or only partitions that are moving.
    async fn attempt(self: &Arc<Self>, began: Duration) -> Option<StabilityOutcome> {
        let view = self.anti_entropy.view()?;
        if mutant("never settles") {
            return None;
        }

        // `n_max` is the largest N of any bucket, and `replication_hash` is a hash that changes with the N of any bucket.
        let mut attempt = Stability::new(&view, self.anti_entropy.n_max(), self.anti_entropy.replication_hash())?;
        let mut step = attempt.begin();

        loop {
            step = match step {
                StabilityAction::Ask(questions) => {
                    let answers = self.ask_all(view.this(), questions).await;
                    attempt.on_answers(answers)
                }
                StabilityAction::WaitForInterval => {
                    self.wait_for_interval(began).await;
                    attempt.on_waited()
                }
                StabilityAction::Finish(outcome) => return Some(outcome),
            };
        }
    }

    /// Sends all requests at once, and returns the responses in the same order.
    async fn ask_all(
        &self,
        this: NodeId,
        questions: Vec<(NodeId, AntiEntropyRequest)>,
    ) -> Vec<Option<AntiEntropyResponse>> {
        let are_rounds =
            questions.iter().any(|(_, request)| matches!(request, AntiEntropyRequest::CompleteRound { .. }));

        let mut requests = Vec::with_capacity(questions.len());
        for (member, request) in questions {
            let task = rondo_host::spawn(self.anti_entropy.clone().ask_member(member, request));
            requests.push((member, task));
        }

        // Complete rounds can take minutes, so they have a time limit of their own.
        if are_rounds {
            return rounds::answers(this, requests, self.anti_entropy.peers.repair_limit()).await;
        }

        let mut answers = Vec::with_capacity(requests.len());
        for (_, task) in requests {
            answers.push(task.await.ok().flatten());
        }
        answers
    }
}

impl AntiEntropy {
    /// Sends a request to a member, which may be this node.
    async fn ask_member(self: Arc<Self>, member: NodeId, request: AntiEntropyRequest) -> Option<AntiEntropyResponse> {
        if member == self.view()?.this() {
            return Some(self.respond_to(member, request).await);
        }

        // A response also says which pause the peer wants between pages of rows. That does not apply here.
        let (answer, _pause) = self.ask(member, &request).await?;
        Some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_ends_when_its_member_is_back_unless_it_recurs() {
        let (mut status, delays) = (ReapingStatus::default(), BTreeMap::from([(NodeId(3), ReapingDelay::NoAnswer)]));
        (0..10).for_each(|_| status.note(delays.clone(), |_| true));
        assert_eq!(status.lasting(|_| true).delays, delays);
        for _ in 0..SPOILED_MIN {
            assert!(status.lasting(|_| false).delays.is_empty());
            status.note(delays.clone(), |_| false);
        }
        assert_eq!(status.lasting(|_| false).delays, delays);
    }
}
