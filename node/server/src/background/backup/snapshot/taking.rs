//! Takes a snapshot on all members, at a moment when no transaction is half done (B9). The member that a backup asks
//! for the snapshot runs this code.
//!
//! A transaction goes through these stages, each of which a majority of the key's replicas must store:
//!
//! - It puts an *intent*, a provisional change, into each of its keys.
//! - It commits, by marking the intent in one of the keys, the *primary*.
//! - It replaces the other intents with the new values, and the primary's intent last.
//!
//! A member is *quiet* if it has no intent of a writing transaction. Its *mark* is a number that changes whenever it
//! stores such an intent, even one that is gone again a moment later.
//!
//! The members pause new transactions, but that proves nothing: a member that is cut off does not know of the pause.
//! So this node checks in three *rounds* that no transaction was half done. In each, it sends one step to all members
//! and waits for their responses:
//!
//! 1. `Pause` (or `Look`, on a retry): each member reports its mark, and whether it is quiet.
//! 2. `Take`: each member takes its snapshot.
//! 3. `Look`: each member reports its mark again.
//!
//! A *witness* is a member that was quiet in round 1, and whose mark is the same in round 3. So it had no intent at any
//! time in between. The snapshot is valid if every majority of replicas includes a witness: with N = 3, two of the
//! three must be witnesses.
//!
//! To see why, take any transaction that commits. Each of its stages reaches a majority, and so some witness. No
//! witness stores an intent or a commit between rounds 1 and 3, because its mark would have changed. That leaves two
//! cases:
//!
//! - A witness stored the commit before round 1. It was quiet in round 1, so the primary's intent had already been
//!   replaced, which comes last. The snapshots have all of the transaction.
//! - Witnesses store the commit only after round 3. Then it was not sent before round 2 ended: it is sent only once a
//!   majority has the primary's intent, so a witness would have had that intent during the rounds. The snapshots have
//!   nothing of the transaction.
//!
//! `Confirm` then makes the snapshot readable. The backup's later requests to renew and release it also pass through
//! this file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_api::backup::{Snapshot, SnapshotAnswer, SnapshotRequest};
use rondo_ring::{ClusterVersion, NodeId, View};
use rondo_simulation::{mutant, reached};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{SnapshotStep, TransactionActivity};
use crate::background::backup::hold::PAUSE_MAX;
use crate::background::backup::{BackupError, BackupRequest, Backups, others};

/// A member that takes longer to respond is left out of the attempt.
const ROUND_LIMIT: Duration = Duration::from_millis(500);
/// How often the members are polled while transactions finish.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// The members that still take part, each with its latest response: its mark, whether it is quiet, and its epoch.
type Participants = BTreeMap<NodeId, TransactionActivity>;

/// Why an attempt has failed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum SnapshotFailure {
    #[error("too few replicas can take part, because members are down, slow, short of disk space or being refilled")]
    TooFewMembers,
    #[error("running transactions did not finish in time")]
    Unfinished,
}

/// One attempt to take a snapshot.
struct SnapshotAttempt {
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

    /// Carries out the request on the control thread, which owns the connections to other nodes.
    async fn direct_snapshot(self: Arc<Self>, request: SnapshotRequest) -> Result<SnapshotAnswer, BackupError> {
        let view = self.view()?;

        // Snapshots have no cluster version of their own, because they write nothing to disk. A member of release 0.4.0
        // does not respond to the steps, and takes no part.
        if view.cluster_version() < ClusterVersion::TRANSACTIONS {
            return Ok(SnapshotAnswer::Unsupported);
        }

        let (id, step) = match request {
            SnapshotRequest::Take => {
                let attempt = SnapshotAttempt { backups: self, view, id: rondo_host::random() };
                return Ok(attempt.run().await);
            }
            SnapshotRequest::Renew(id) => (id, SnapshotStep::Renew),
            SnapshotRequest::Release(id) => (id, SnapshotStep::Release),
        };

        // A renewal or a release is a single round for an existing snapshot, and its responses do not matter.
        let attempt = SnapshotAttempt { backups: self, view, id };
        attempt.round(attempt.everyone(), step).await;
        Ok(SnapshotAnswer::Done)
    }

    /// Has a member, which may be this node, carry out a step. Returns its response, which the code calls its
    /// `standing`: its mark, whether it is quiet, and its epoch. `None` if it is too slow or takes no further part.
    async fn send_snapshot_step(
        self: Arc<Self>,
        node: NodeId,
        id: u64,
        step: SnapshotStep,
    ) -> Option<(NodeId, TransactionActivity)> {
        let standing = if node == self.view().ok()?.this() {
            timeout(ROUND_LIMIT, self.run_snapshot_step(id, step)).await.ok()?
        } else {
            self.ask(node, &BackupRequest::Snapshot(id, step), ROUND_LIMIT).await?
        };
        Some((node, standing?))
    }
}

impl SnapshotAttempt {
    async fn run(self) -> SnapshotAnswer {
        // A member that hangs makes a round last until its time limit. This extra round, before round 1, finds such
        // members before the pause begins, so that no client waits for them.
        let responsive = self.round(self.everyone(), SnapshotStep::Look).await;
        if let Err(failure) = self.check_members(&responsive) {
            return SnapshotAnswer::Failed(failure.to_string());
        }

        match self.take_and_confirm(&responsive).await {
            Ok(holders) => {
                reached("snapshots taken");
                SnapshotAnswer::Taken(Snapshot { id: self.id, holders: holders.keys().map(|node| node.0).collect() })
            }
            Err(failure) => {
                // The exception list is empty, so every member ends its pause and drops its snapshot.
                self.tell_all_but(&Participants::new(), SnapshotStep::Release);
                SnapshotAnswer::Failed(failure.to_string())
            }
        }
    }

    /// Pauses transactions, takes the snapshot and ends the pause. Returns the members that hold the snapshot.
    async fn take_and_confirm(&self, responsive: &Participants) -> Result<Participants, SnapshotFailure> {
        let began = Instant::now();

        // The members that take no part may still coordinate transactions, so they are told to pause too.
        self.tell_all_but(responsive, SnapshotStep::Pause);
        // Round 1.
        let paused = self.round(responsive.keys().copied(), SnapshotStep::Pause).await;

        let taking = timeout(PAUSE_MAX, self.take(paused));
        let taken = taking.await.map_err(|_| SnapshotFailure::Unfinished)??;

        // End the pause everywhere: with `Confirm` on the members that have the snapshot, with `Release` on the others.
        self.tell_all_but(&taken, SnapshotStep::Release);
        let holders = self.round(taken.keys().copied(), SnapshotStep::Confirm).await;
        self.check_members(&holders)?;

        tracing::info!(paused_ms = began.elapsed().as_millis(), "took a snapshot for a backup");
        Ok(holders)
    }

    /// Repeats the three rounds until there are enough witnesses. `before` has the responses of round 1. Returns the
    /// members that have taken the snapshot.
    async fn take(&self, mut before: Participants) -> Result<Participants, SnapshotFailure> {
        loop {
            self.check_members(&before)?;

            // Repeat round 1 until enough members are quiet.
            if !self.are_enough_quiet(&before) {
                sleep(LOOK_INTERVAL).await;
                before = self.round(before.keys().copied(), SnapshotStep::Look).await;
                continue;
            }

            // Rounds 2 and 3.
            let taken = self.round(before.keys().copied(), SnapshotStep::Take).await;
            let after = self.round(taken.keys().copied(), SnapshotStep::Look).await;

            // `meet_majorities` tests whether every majority includes such a node, in every partition of every
            // linearizable bucket.
            if self.backups.meet_majorities(&self.view, |node| is_witness(node, &before, &after)) {
                return Ok(after);
            }
            if mutant("takes snapshots amid transactions") {
                return Ok(after);
            }

            // Round 3 of this try serves as round 1 of the next.
            reached("snapshots that a transaction has spoilt");
            before = after;
        }
    }

    /// Whether every majority of replicas includes a member that is quiet.
    fn are_enough_quiet(&self, members: &Participants) -> bool {
        self.backups.meet_majorities(&self.view, |node| {
            if mutant("takes snapshots amid transactions") {
                return true;
            }
            members.get(&node).is_some_and(|standing| standing.is_quiet)
        })
    }

    /// Fails unless every majority of replicas includes one of these members.
    fn check_members(&self, members: &Participants) -> Result<(), SnapshotFailure> {
        let are_enough = self.backups.meet_majorities(&self.view, |node| members.contains_key(&node));
        if are_enough { Ok(()) } else { Err(SnapshotFailure::TooFewMembers) }
    }

    /// The members that are not down, including this node.
    fn everyone(&self) -> Vec<NodeId> {
        let mut members = others(&self.view);
        members.push(self.view.this());
        members
    }

    /// Sends a step to these members, and returns those that respond in time. So the set of participants can only
    /// shrink from round to round. A member with another topology epoch is left out too, because it may not agree on
    /// who the replicas are.
    async fn round(&self, members: impl IntoIterator<Item = NodeId>, step: SnapshotStep) -> Participants {
        let mut requests = JoinSet::new();
        for node in members {
            requests.spawn(rondo_host::task(self.backups.clone().send_snapshot_step(node, self.id, step)));
        }

        let responses = requests.join_all().await.into_iter().flatten();
        responses.filter(|(_, standing)| standing.epoch == self.view.topology().epoch().0).collect()
    }

    /// Sends a step to everyone except the members in `left_out`, without waiting for the responses.
    fn tell_all_but(&self, left_out: &Participants, step: SnapshotStep) {
        for node in self.everyone().into_iter().filter(|node| !left_out.contains_key(node)) {
            let telling = self.backups.clone().send_snapshot_step(node, self.id, step);
            rondo_host::spawn(async move { _ = telling.await });
        }
    }
}

/// Whether a member was quiet in round 1, and still had the same mark in round 3.
fn is_witness(node: NodeId, before: &Participants, after: &Participants) -> bool {
    match (before.get(&node), after.get(&node)) {
        (Some(before), Some(after)) => before.is_quiet && after.mark == before.mark,
        _ => false,
    }
}
