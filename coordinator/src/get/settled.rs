//! A read that answers only once R replicas have what it returns (the write-back of Attiya, Bar-Noy and Dolev, 1995).
//!
//! An ordinary read can return a write that a single replica has, and repairs the others afterwards. If that replica loses its disk
//! first, the write is gone. A client that follows the changes of a bucket would keep it for good.

use rondo_ring::{Epoch, NodeId};

use super::Read;
use super::replica::{Pending, Replica};
use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::message::Want;
use crate::{Action, Actions, Event, Now};

/// The state machine of such a read. Its quorum must be strict, because fallbacks are not repaired.
#[derive(Clone, Debug)]
pub struct SettledRead {
    read: Read,
    /// The answer, while it waits for repairs.
    withheld: Option<ReadAnswer>,
}

impl SettledRead {
    /// Takes over a read that has just started.
    pub fn of((read, actions): (Read, Actions), now: Now) -> (Self, Actions) {
        let mut settled = Self { read, withheld: None };
        let actions = settled.settle(actions, now);
        (settled, actions)
    }

    /// See [`Read::on_event`].
    pub fn on_event(&mut self, event: Event, now: Now) -> Actions {
        let actions = self.read.on_event(event, now);
        self.settle(actions, now)
    }

    /// See [`Read::is_finished`].
    pub fn is_finished(&self) -> bool {
        self.read.is_finished()
    }

    /// See [`Read::planned`].
    pub fn planned(&self) -> Epoch {
        self.read.planned()
    }

    fn settle(&mut self, of_read: Actions, now: Now) -> Actions {
        let mut actions = Actions::new();
        for action in of_read {
            match action {
                Action::AnswerRead(Ok(answer)) if !answer.is_unanimous => self.withhold(answer, now, &mut actions),
                other => actions.push(other),
            }
        }
        if let Some(verdict) = self.withheld.as_ref().and_then(|_| self.verdict(now)) {
            actions.extend(self.withheld.take().map(|answer| Action::AnswerRead(verdict.map(|()| answer))));
        }
        actions
    }

    /// Also asks the other replicas that count. So one that answers but cannot write, such as a full disk, stops no client.
    fn withhold(&mut self, answer: ReadAnswer, now: Now, actions: &mut Actions) {
        let read = &mut self.read;
        for index in 0..read.replicas.len() {
            let Replica { node, pending, .. } = read.replicas[index];
            if pending == Pending::Unasked && read.plan.quorum.counts(node) {
                read.ask(index, Want::Digest, now, actions);
            }
        }
        actions.push(Action::WakeAt(read.request.deadline));
        self.withheld = Some(answer);
    }

    /// `None` while the repairs may still succeed.
    fn verdict(&self, now: Now) -> Option<Result<(), Failure>> {
        let Read { replicas, merged, plan, request, .. } = &self.read;
        let has_all = |node: NodeId| {
            replicas.iter().any(|it| it.node == node && it.pending == Pending::Nothing && merged.is_held_by(it.holds))
        };
        if plan.quorum.is_met_by(has_all) {
            Some(Ok(()))
        } else if self.read.is_finished() {
            Some(Err(plan.quorum.unavailable(Outcome::NotApplied)))
        } else {
            (now >= request.deadline).then(|| Err(plan.quorum.timed_out(Outcome::NotApplied)))
        }
    }
}
