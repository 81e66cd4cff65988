//! Sends a write's new version to the replicas and counts their acknowledgements, which is called a *round*.
//!
//! With N=3 and W=2, a round on the coordinator n1 goes like this. *Here* means in n1's own store.
//!
//! 1. The store queues the version, and n1 sends it to n2 and n3 (`on_updated`).
//! 2. The store's fsync ends, which is one vote (`on_durable_here`).
//! 3. n2 acknowledges, which is another (`on_reply`). `Write::decide` runs after each result, and now answers the
//!    client.
//! 4. n3 times out, so it gets a hint (`on_replica_failed`).
//!
//! Most writes have one round. The exception is a *blind overwrite*, a write without a context that has to replace all
//! versions:
//!
//! 1. n1 writes x, which replaces what n1 has. That is the first round.
//! 2. n2 replies that it has kept a concurrent version y, which n1 had missed (`MergedConcurrent`).
//! 3. n1 sends x again, this time as replacing y, and needs W new votes. That is the *second round*.
//!
//! The votes are counted in `plan.quorum`, where `ask`, `ack` and `fail` only record a node's state. `plan.this` is
//! this node. `phase.round()` is the current round, and its field `here` says how far this node's own store has come
//! with it.
//!
//! A *step* records what one node was asked to do: to merge the version as a replica, or to keep it as a hint.
//! `steps.open` returns a number that comes back with the reply. A step is *outdated* if its acknowledgement no longer
//! counts, for example because the second round has begun.

use bytes::Bytes;
use rondo_ring::{ClusterVersion, NodeId};
use rondo_storage::store::Updated;
use rondo_storage::versions::CausalContext;

use super::phase::{FirstRound, LocalCommit, ReplicationRound};
use super::{OpenStep, Phase, ReplicaTask, Write};
use crate::bucket::QuorumKind;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::{Action, Actions, Now, StepNumber};

impl Write {
    /// Sends the version that this node's store has queued to the other replicas.
    pub(super) fn on_updated(&mut self, version: Updated, now: Now, actions: &mut Actions) {
        let object = version.object.clone();

        match &mut self.phase {
            // The usual case: the store has made the first version.
            Phase::Updating => {
                let round = ReplicationRound::new(version);
                self.phase = Phase::FirstRound(FirstRound { round, concurrent_versions: CausalContext::default() });
            }
            // Rare: a second round has asked the store to write the value again (`Rewriting`), and this is the result.
            // That happens if a missed version has a later dot than the first round, because a version may replace only
            // earlier ones.
            Phase::SecondRound(second) if second.round.here == LocalCommit::Rewriting => {
                // `is_replayed` tells the client that its request was a retry of an earlier one. The store may now have
                // set it only because it has recognised the first round, so the first round's flag is kept.
                let is_replayed = second.round.version.is_replayed;
                second.round.version = Updated { is_replayed, ..version };
                second.round.here = LocalCommit::Committing;
            }
            _ => unreachable!("C1: a write gets one dot, and another one only in a second round"),
        }

        self.send_to_others(&object, now, actions);
        if self.request.quorum == QuorumKind::Sloppy {
            self.send_to_fallbacks(now, actions);
        }
    }

    /// Sends the object to all reachable replicas at once, not only to W of them. A suspect replica gets it too: if it
    /// is only slow, it needs no repair later.
    pub(super) fn send_to_others(&mut self, object: &Bytes, now: Now, actions: &mut Actions) {
        // If this node is a fallback, there is no replica to send to: it coordinates only if none can be reached.
        if self.is_fallback() {
            return;
        }
        self.send_to(&self.plan.reachable_in_write_set(), object, now, actions);
    }

    pub(super) fn send_to(&mut self, replicas: &[NodeId], object: &Bytes, now: Now, actions: &mut Actions) {
        let deadline = self.replica_deadline(now);
        for &to in replicas {
            self.plan.quorum.ask(to);
            let step = self.steps.open(to, ReplicaTask::Merge);
            actions.push(self.merge_action(step, to, object, deadline));
        }
    }

    /// Returns the action that asks another replica to merge `object`, which is the version of the current round.
    pub(super) fn merge_action(&self, step: StepNumber, to: NodeId, object: &Bytes, deadline: Now) -> Action {
        // The *base* saves the replica some work. It is the digest of this node's row before the write. If the
        // replica's row has the same digest, the object already includes that row's receipts (its records of recent
        // writes), so they need not be compared. Nodes understand the field from the cluster version `MERGE_BASES` on.
        let base = match self.phase.round() {
            Some(round) if self.plan.scope.view.cluster_version() >= ClusterVersion::MERGE_BASES => round.version.base,
            _ => None,
        };

        let request = ReplicaRequest::Merge {
            key: self.request.key.clone(),
            object: object.clone(),
            base,
            durability: self.request.change.durability,
        };
        Action::Send { step, to, request, deadline }
    }

    /// Until when a replica may reply. An acknowledgement after the client's deadline is still worth waiting for,
    /// because it saves a hint.
    pub(super) fn replica_deadline(&self, now: Now) -> Now {
        // `background` is the time limit for requests that no client waits for.
        self.request.deadline.max(now + self.timers.background())
    }

    /// Merges the version into this node's store again, in a second round or after the partition has moved.
    pub(super) fn merge_here(&mut self, object: Bytes, actions: &mut Actions) {
        self.plan.quorum.ask(self.plan.this);

        let key = self.request.key.clone();
        let durability = self.request.change.durability;
        let step = self.steps.open(self.plan.this, ReplicaTask::Merge);
        actions.push(Action::MergeHere { step, key, object, durability });
    }

    /// Counts this node's own vote, now that the version is durable in its store.
    pub(super) fn on_durable_here(&mut self, now: Now, actions: &mut Actions) {
        // Hints are stored only for a version that is durable here. So `store_hints` now catches up on the replicas
        // that have already failed. `decide` answers the client if the votes are enough, or can no longer be.
        self.phase.round_mut().here = LocalCommit::Durable;
        self.plan.quorum.ack(self.plan.this);
        self.store_hints(actions);
        self.decide(now, actions);
    }

    /// Records that this node's store could not make the version durable. The other replicas may still reach W.
    pub(super) fn on_commit_failed(&mut self, now: Now, actions: &mut Actions) {
        self.plan.quorum.fail(self.plan.this);
        self.fail_here(actions);
        self.decide(now, actions);
    }

    /// Records that this node's store has failed in the current round.
    ///
    /// Hints are stored only for a version that is durable here. If the second round has failed and the first is
    /// durable, the replicas that have missed the write get hints with the first version.
    pub(super) fn fail_here(&mut self, actions: &mut Actions) {
        self.phase.fail_here();
        self.store_hints(actions);
    }

    /// Handles the reply of a replica or a fallback, or the error that arrives instead.
    pub(super) fn on_reply(
        &mut self,
        step: OpenStep,
        result: &Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut Actions,
    ) {
        if let Ok(reply @ (ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_))) = result {
            return self.on_acknowledged(step, reply, now, actions);
        }

        if let Ok(ReplicaReply::Moved(replicas)) = result {
            // Rare: the partition has moved. If the reply names newer replicas than the write was sent to,
            // `follow_refusal` switches `plan` to them, and they get the write. Otherwise the replying node lags
            // behind, which is handled below.
            let can_repeat = self.follow_refusal(replicas, now, actions);
            if can_repeat {
                return self.ask_current_replicas(step, now, actions);
            }
        }

        // The replica is busy, or has yet to learn of a move. It is asked again later, provided that the client still
        // waits and no fallback can take its place.
        if let Ok(refusal) = result
            && self.is_worth_asking_again(step, refusal)
        {
            return self.schedule_retry(step, now, actions);
        }

        self.on_replica_failed(step, now, actions);
        self.decide(now, actions);
    }

    fn on_acknowledged(&mut self, step: OpenStep, reply: &ReplicaReply, now: Now, actions: &mut Actions) {
        // A fallback has stored the version as a hint.
        if step.task == ReplicaTask::Hint {
            self.phase.round_mut().hinted += 1;
        }

        // An acknowledgement of the first round is no vote in the second (C12):
        //
        // 1. The second round begins, and this node replaces the concurrent versions.
        // 2. Replica B acknowledges the first round.
        // 3. If that counted, the client would be told of success, although only this node has replaced the versions.
        // 4. A read of B and C would bring them back.
        if step.is_outdated {
            return;
        }

        if let ReplicaReply::MergedConcurrent(concurrent_versions) = reply {
            // The replica has kept other versions beside this one. They lead to a second round, or count as siblings.
            self.note_concurrent_versions(concurrent_versions);
        }
        self.plan.quorum.ack(step.node);
        self.decide(now, actions);
    }

    /// Handles a replica or a fallback that will not take the write. The failure of an outdated step counts too: the
    /// node is unlikely to take the next request, and its hint should not be delayed until that has failed as well.
    pub(super) fn on_replica_failed(&mut self, step: OpenStep, now: Now, actions: &mut Actions) {
        // `on_missed` below arranges a hint. If a fallback has failed, the hint is for the replica that it stood in
        // for.
        let missed_replica = match self.fallbacks.replaced_replica(step.node) {
            Some(replaced) if step.task == ReplicaTask::Hint => replaced,
            _ => step.node,
        };

        self.plan.quorum.fail(step.node);
        self.on_missed(missed_replica, now, actions);
    }
}
