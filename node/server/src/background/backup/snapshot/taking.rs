//! Takes a snapshot on all members, at a moment when no transaction is half done (B9).
//!
//! The members pause new transactions, but that proves nothing: a member that is cut off does not know of the pause. The proof
//! takes three rounds, each of which begins after the previous one has ended:
//!
//! 1. Each member tells its mark, and whether it is quiet.
//! 2. Each member takes its snapshot.
//! 3. Each member tells its mark again.
//!
//! A *witness* is a member that was quiet, and whose mark has not changed. If the witnesses meet every majority, one of them stores
//! the commit of each transaction:
//!
//! | that witness stores the commit | what the snapshots have |
//! |---|---|
//! | before round 1 | All of it. The witness was quiet, so the primary was released, and a majority had each new version. |
//! | between rounds 1 and 3 | This cannot happen, because its mark would have changed. |
//! | after round 3 | Nothing. A majority has the intents before the commit is sent, so a witness would have had one. |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_api::backup::{Snapshot, SnapshotAnswer, SnapshotRequest};
use rondo_ring::{ClusterVersion, NodeId, View};
use rondo_simulation::{mutant, reached};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{Standing, Step};
use crate::background::backup::hold::PAUSE_MAX;
use crate::background::backup::{BackupError, Backups, Question, others};

/// A member that takes longer to answer is left out of the attempt.
const ROUND_LIMIT: Duration = Duration::from_millis(500);
/// Time between two looks while transactions finish.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// The members that still take part, with their last answers.
type Answers = BTreeMap<NodeId, Standing>;

/// Why an attempt has failed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Obstacle {
    #[error("too few replicas can take part, because members are down, slow, short of disk space or being refilled")]
    TooFewMembers,
    #[error("running transactions did not finish in time")]
    Unfinished,
}

/// One attempt to take a snapshot.
struct Attempt {
    backups: Arc<Backups>,
    view: Arc<View>,
    id: u64,
}

impl Backups {
    /// Takes, renews or releases a snapshot of the linearizable buckets.
    pub async fn snapshot(self: &Arc<Self>, request: SnapshotRequest) -> Result<SnapshotAnswer, BackupError> {
        let answer = self.control.spawn(rondo_host::task(self.clone().direct_snapshot(request)));
        // Without a result, this node is stopping.
        answer.await.map_err(|_| BackupError::NotServing)?
    }

    async fn direct_snapshot(self: Arc<Self>, request: SnapshotRequest) -> Result<SnapshotAnswer, BackupError> {
        let view = self.view()?;
        // Snapshots store nothing, so they need no finished upgrade. A member of release 0.4.0 gives no answer, and takes no part.
        if view.cluster_version() < ClusterVersion::TRANSACTIONS {
            return Ok(SnapshotAnswer::Unsupported);
        }
        let (id, step) = match request {
            SnapshotRequest::Take => return Ok(Attempt { backups: self, view, id: rondo_host::random() }.run().await),
            SnapshotRequest::Renew(id) => (id, Step::Renew),
            SnapshotRequest::Release(id) => (id, Step::Release),
        };
        let attempt = Attempt { backups: self, view, id };
        attempt.round(attempt.everyone(), step).await;
        Ok(SnapshotAnswer::Done)
    }

    async fn step_of(self: Arc<Self>, node: NodeId, id: u64, step: Step) -> Option<(NodeId, Standing)> {
        let standing = match node == self.view().ok()?.this() {
            true => timeout(ROUND_LIMIT, self.own_step(id, step)).await.ok()?,
            false => self.ask(node, &Question::Snapshot(id, step), ROUND_LIMIT).await?,
        };
        Some((node, standing?))
    }
}

impl Attempt {
    async fn run(self) -> SnapshotAnswer {
        // A member that hangs costs its round the whole limit. This round finds it before any client waits.
        let prompt = self.round(self.everyone(), Step::Look).await;
        if let Err(obstacle) = self.check_members(&prompt) {
            return SnapshotAnswer::Failed(obstacle.to_string());
        }
        match self.take_and_confirm(&prompt).await {
            Ok(holders) => {
                reached("snapshots taken");
                SnapshotAnswer::Taken(Snapshot { id: self.id, holders: holders.keys().map(|node| node.0).collect() })
            }
            Err(obstacle) => {
                self.tell_all_but(&Answers::new(), Step::Release);
                SnapshotAnswer::Failed(obstacle.to_string())
            }
        }
    }

    /// Returns the members that hold the snapshot.
    async fn take_and_confirm(&self, prompt: &Answers) -> Result<Answers, Obstacle> {
        let began = Instant::now();
        // The others may still coordinate transactions.
        self.tell_all_but(prompt, Step::Pause);
        let paused = self.round(prompt.keys().copied(), Step::Pause).await;
        let taken = timeout(PAUSE_MAX, self.take(paused)).await.map_err(|_| Obstacle::Unfinished)??;
        self.tell_all_but(&taken, Step::Release);
        let holders = self.round(taken.keys().copied(), Step::Confirm).await;
        self.check_members(&holders)?;
        tracing::info!(paused_ms = began.elapsed().as_millis(), "took a snapshot for a backup");
        Ok(holders)
    }

    /// Repeats the three rounds until there are enough witnesses. Returns the members that have taken the snapshot.
    async fn take(&self, mut first: Answers) -> Result<Answers, Obstacle> {
        loop {
            self.check_members(&first)?;
            let is_quiet =
                |node| first.get(&node).is_some_and(|it| it.is_quiet) || mutant("takes snapshots amid transactions");
            if !self.backups.meet_majorities(&self.view, is_quiet) {
                sleep(LOOK_INTERVAL).await;
                first = self.round(first.keys().copied(), Step::Look).await;
                continue;
            }
            let taken = self.round(first.keys().copied(), Step::Take).await;
            let last = self.round(taken.keys().copied(), Step::Look).await;
            let is_witness = |node| is_quiet(node) && last.get(&node).is_some_and(|it| it.mark == first[&node].mark);
            if self.backups.meet_majorities(&self.view, is_witness) || mutant("takes snapshots amid transactions") {
                return Ok(last);
            }
            reached("snapshots that a transaction has spoilt");
            first = last;
        }
    }

    fn check_members(&self, answers: &Answers) -> Result<(), Obstacle> {
        let are_enough = self.backups.meet_majorities(&self.view, |node| answers.contains_key(&node));
        are_enough.then_some(()).ok_or(Obstacle::TooFewMembers)
    }

    fn everyone(&self) -> Vec<NodeId> {
        others(&self.view).into_iter().chain([self.view.this()]).collect()
    }

    /// Returns the answers of those members that agree with this one on the replicas.
    async fn round(&self, members: impl IntoIterator<Item = NodeId>, step: Step) -> Answers {
        let mut asked = JoinSet::new();
        for node in members {
            asked.spawn(rondo_host::task(self.backups.clone().step_of(node, self.id, step)));
        }
        let answers = asked.join_all().await.into_iter().flatten();
        answers.filter(|(_, standing)| standing.epoch == self.view.topology().epoch().0).collect()
    }

    /// Does not wait for the answers.
    fn tell_all_but(&self, left_out: &Answers, step: Step) {
        for node in self.everyone().into_iter().filter(|node| !left_out.contains_key(node)) {
            let telling = self.backups.clone().step_of(node, self.id, step);
            rondo_host::spawn(async move { _ = telling.await });
        }
    }
}
