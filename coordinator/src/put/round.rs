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
//! Most writes have one round. But a blind overwrite has to replace all versions, and a replica may report concurrent
//! ones that n1 did not have. The write then has a *second round*, with a version that replaces those too.
//!
//! The votes are counted in `plan.quorum`, where `ask`, `ack` and `fail` only record a node's state. `plan.this` is
//! this node. A *step* records what one node was asked to do: to merge the version as a replica, or to keep it as a
//! hint. A step is *outdated* if its acknowledgement no longer counts, for example because the second round has begun.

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
            Phase::Updating => {
                let round = ReplicationRound::new(version);
                self.phase = Phase::FirstRound(FirstRound { round, concurrent_versions: CausalContext::default() });
            }
            // The second round needs a later dot if a concurrent version has a later one than the first round. The
            // store has now written the version again with such a dot.
            Phase::SecondRound(second) if second.round.here == LocalCommit::Rewriting => {
                // `is_replayed` tells the client that its request was a retry. Keep the first round's value, because
                // the store may now have found the receipt that the first round left.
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
        // The base is an optimisation. It is the digest of the row that the write has replaced here. A replica that has
        // that same row knows that the object includes its receipts, and need not compare them. Nodes understand it
        // from the cluster version `MERGE_BASES` on.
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
            // The partition has moved. If the reply names newer replicas, the write continues with those.
            let can_repeat = self.follow_refusal(replicas, now, actions);
            if can_repeat {
                return self.ask_current_replicas(step, now, actions);
            }
        }

        // The refusal may be temporary, for example because the replica is busy.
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
