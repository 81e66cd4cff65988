//! A round: the version goes to the replicas, and their acknowledgements are counted.

use bytes::Bytes;
use rondo_ring::{ClusterVersion, NodeId};
use rondo_storage::store::Updated;
use rondo_storage::versions::CausalContext;

use super::phase::{FirstRound, Here, Round};
use super::{Phase, Step, Task, Write};
use crate::bucket::QuorumKind;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::{Action, Actions, Now, StepNumber};

impl Write {
    /// Sends the version that this node's store has queued to the other replicas.
    pub(super) fn on_updated(&mut self, version: Updated, now: Now, actions: &mut Actions) {
        let object = version.object.clone();
        match &mut self.phase {
            Phase::Updating => {
                let (round, concurrent_versions) = (Round::new(version), CausalContext::default());
                self.phase = Phase::FirstRound(FirstRound { round, concurrent_versions });
            }
            Phase::SecondRound(second) if second.round.here == Here::Rewriting => {
                // The receipt that a second round finds may be that of its own first round.
                let version = Updated { is_replayed: second.round.version.is_replayed, ..version };
                (second.round.version, second.round.here) = (version, Here::Committing);
            }
            _ => unreachable!("C1: a write gets one dot, and another one only in a second round"),
        }
        self.send_to_others(&object, now, actions);
        if self.request.quorum == QuorumKind::Sloppy {
            self.send_to_fallbacks(now, actions);
        }
    }

    /// Sends the object to all reachable replicas at once, not only to W of them. A suspect replica gets it too: if it is only slow, it
    /// needs no repair later.
    pub(super) fn send_to_others(&mut self, object: &Bytes, now: Now, actions: &mut Actions) {
        if !self.is_fallback() {
            self.send_to(&self.plan.reachable_in_write_set(), object, now, actions);
        }
    }

    pub(super) fn send_to(&mut self, replicas: &[NodeId], object: &Bytes, now: Now, actions: &mut Actions) {
        let deadline = self.replica_deadline(now);
        for &to in replicas {
            self.plan.quorum.ask(to);
            let step = self.steps.open(to, Task::Merge);
            actions.push(self.merge_action(step, to, object, deadline));
        }
    }

    /// `object` is the version of the present round.
    pub(super) fn merge_action(&self, step: StepNumber, to: NodeId, object: &Bytes, deadline: Now) -> Action {
        let (key, object, durability) = (self.request.key.clone(), object.clone(), self.request.change.durability);
        let is_understood = self.plan.scope.view.cluster_version() >= ClusterVersion::MERGE_BASES;
        let base = self.phase.round().and_then(|round| round.version.base).filter(|_| is_understood);
        Action::Send { step, to, request: ReplicaRequest::Merge { key, object, base, durability }, deadline }
    }

    /// Until when a replica may reply. That is worth waiting for after the client's deadline too, because it saves a hint.
    pub(super) fn replica_deadline(&self, now: Now) -> Now {
        self.request.deadline.max(now + self.timers.background())
    }

    /// Merges the version into this node's store again.
    pub(super) fn merge_here(&mut self, object: Bytes, actions: &mut Actions) {
        self.plan.quorum.ask(self.plan.this);
        let (key, durability) = (self.request.key.clone(), self.request.change.durability);
        let step = self.steps.open(self.plan.this, Task::Merge);
        actions.push(Action::MergeHere { step, key, object, durability });
    }

    /// Counts this node's own vote.
    pub(super) fn on_committed(&mut self, is_durable: bool, now: Now, actions: &mut Actions) {
        if is_durable {
            self.phase.round_mut().here = Here::Durable;
            self.plan.quorum.ack(self.plan.this);
            self.store_hints(actions);
        } else {
            self.plan.quorum.fail(self.plan.this);
            self.fail_here(actions);
        }
        self.decide(now, actions);
    }

    /// Records that this node's store will not do what it was asked last. A first round that is durable still leaves its hints.
    pub(super) fn fail_here(&mut self, actions: &mut Actions) {
        self.phase.fail_here();
        self.store_hints(actions);
    }

    /// Handles the reply of a replica or of a fallback, or the error that replaces it.
    pub(super) fn on_reply(
        &mut self,
        step: Step,
        result: &Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut Actions,
    ) {
        match result {
            Ok(reply @ (ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_))) => {
                self.on_acknowledged(step, reply, now, actions);
            }
            Ok(ReplicaReply::Moved(replicas)) if self.follow_refusal(replicas, now, actions) => {
                self.ask_present_replicas(step, now, actions);
            }
            Ok(refusal) if self.is_worth_asking_again(step, refusal) => self.schedule_retry(step, now, actions),
            Ok(_) | Err(_) => {
                self.on_replica_failed(step, now, actions);
                self.decide(now, actions);
            }
        }
    }

    fn on_acknowledged(&mut self, step: Step, reply: &ReplicaReply, now: Now, actions: &mut Actions) {
        if step.task == Task::Hint {
            self.phase.round_mut().hinted += 1;
        }
        // Replica B acknowledges the first round after the second one has begun. If that counted, the client would be told that the
        // rivals are gone, while only this node has replaced them. A read of B and C would then bring them back (C12).
        if step.is_outdated {
            return;
        }
        if let ReplicaReply::MergedConcurrent(concurrent_versions) = reply {
            self.note_concurrent_versions(concurrent_versions);
        }
        self.plan.quorum.ack(step.node);
        self.decide(now, actions);
    }

    /// Handles a replica or a fallback that will not take the write. The failure of an outdated step counts too: that node would
    /// hardly take the next request, and its hint should not wait for it.
    pub(super) fn on_replica_failed(&mut self, step: Step, now: Now, actions: &mut Actions) {
        let replaced = self.fallbacks.replaced_replica(step.node).filter(|_| step.task == Task::Hint);
        self.plan.quorum.fail(step.node);
        self.on_missed(replaced.unwrap_or(step.node), now, actions);
    }
}
