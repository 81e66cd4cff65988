//! A read that answers only once R replicas have what it returns (the write-back of Attiya, Bar-Noy and Dolev, 1995).
//!
//! An ordinary read is not enough for a client that follows the changes of a bucket:
//!
//! 1. The read returns a write that only one replica has, and repairs the other replicas afterwards.
//! 2. That replica loses its disk before the repairs arrive, so the write is gone.
//! 3. The client keeps the write for ever.
//!
//! So a [`SettledRead`] wraps an ordinary [`Read`]. If the replicas differ, it withholds the answer until read repair
//! has brought the merged object to R of them. The answer is then *settled*.
//!
//! With R=2, say n1 has a new version and n2 an old one. The inner read merges the two, answers, and sends n2 a repair,
//! as every read does. The wrapper sends no repairs itself. It only keeps the answer until n2 acknowledges the repair.

use rondo_ring::{Epoch, NodeId};

use super::Read;
use super::replica::{PendingRequest, ReplicaState};
use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::message::ReplyContent;
use crate::{Action, Actions, Event, Now};

/// The state machine of such a read. Its quorum must be strict, because fallbacks are not repaired.
#[derive(Clone, Debug)]
pub struct SettledRead {
    read: Read,
    /// The answer, while it waits for repairs. `None` before the inner read answers, and after the client is answered.
    withheld: Option<ReadAnswer>,
}

impl SettledRead {
    /// Wraps a read that has just started, together with its first actions.
    pub fn of((read, actions): (Read, Actions), now: Now) -> (Self, Actions) {
        let mut settled = Self { read, withheld: None };
        let actions = settled.settle(actions, now);
        (settled, actions)
    }

    /// Passes an event to the inner read, and returns the actions that follow.
    pub fn on_event(&mut self, event: Event, now: Now) -> Actions {
        let actions = self.read.on_event(event, now);
        self.settle(actions, now)
    }

    /// Returns true once the inner read has answered, and no reply or repair is outstanding.
    pub fn is_finished(&self) -> bool {
        self.read.is_finished()
    }

    /// Returns the epoch of the topology from which the read has chosen its replicas. The driver sends it with every
    /// operation.
    pub fn planned(&self) -> Epoch {
        self.read.planned()
    }

    /// Passes on the actions of the inner read, but holds back its answer until the result is settled.
    fn settle(&mut self, inner_actions: Actions, now: Now) -> Actions {
        let mut actions = Actions::new();
        for action in inner_actions {
            match action {
                // An answer is unanimous if all replicas that voted hold the same copy. It is then already settled.
                Action::AnswerRead(Ok(answer)) if !answer.is_unanimous => self.withhold(answer, now, &mut actions),
                other => actions.push(other),
            }
        }

        let Some(answer) = self.withheld.take() else { return actions };
        match self.repair_progress(now) {
            RepairProgress::InProgress => self.withheld = Some(answer),
            RepairProgress::Settled => actions.push(Action::AnswerRead(Ok(answer))),
            RepairProgress::Failed(failure) => actions.push(Action::AnswerRead(Err(failure))),
        }
        actions
    }

    /// Keeps the answer back, and asks the replicas that the inner read has not needed for their digests.
    fn withhold(&mut self, answer: ReadAnswer, now: Now, actions: &mut Actions) {
        // Each of them either has the merged object or is repaired by the inner read, and so can count towards R.
        // Without them, one replica that cannot be repaired, such as one with a full disk, would make the read fail.
        let read = &mut self.read;
        for index in 0..read.replicas.len() {
            let ReplicaState { node, pending, .. } = read.replicas[index];
            // `counts` leaves out the replicas in other sites if the quorum is local.
            if pending == PendingRequest::Unasked && read.plan.quorum.counts(node) {
                read.ask(index, ReplyContent::Digest, now, actions);
            }
        }

        // The timeout needs a wake-up at the deadline. The inner read has answered, so it requests none itself.
        actions.push(Action::WakeAt(read.request.deadline));
        self.withheld = Some(answer);
    }

    fn repair_progress(&self, now: Now) -> RepairProgress {
        let quorum = &self.read.plan.quorum;
        if quorum.is_met_by(|node| self.has_merged_object(node)) {
            return RepairProgress::Settled;
        }

        // No reply or repair is outstanding, so no further replica will get the object. `Outcome` says whether a failed
        // write may have been applied, and is `NotApplied` for this read.
        if self.read.is_finished() {
            return RepairProgress::Failed(quorum.unavailable(Outcome::NotApplied));
        }
        if now >= self.read.request.deadline {
            return RepairProgress::Failed(quorum.timed_out(Outcome::NotApplied));
        }
        RepairProgress::InProgress
    }

    /// Whether the replica is known to hold the merged object.
    ///
    /// `holds` is the digest of its copy, as far as the read knows. `pending` is `Nothing` once the replica has replied
    /// to its last request, so a repair counts only when it is acknowledged.
    fn has_merged_object(&self, node: NodeId) -> bool {
        self.read.replicas.iter().any(|replica| {
            replica.node == node
                && replica.pending == PendingRequest::Nothing
                && self.read.merged.is_held_by(replica.holds)
        })
    }
}

/// Whether R replicas hold the object of a withheld answer.
enum RepairProgress {
    /// Not yet, but the repairs may still succeed.
    InProgress,
    Settled,
    Failed(Failure),
}
