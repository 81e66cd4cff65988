//! One trait for the coordinator's read and write state machines, so that a single loop (`running.rs`) runs them all.
//!
//! A machine does no I/O. It takes events and returns actions. Most methods here only call the machine's own method of
//! the same name, and the methods with a default body are those that only some machines need.
//!
//! There are three machines: `Write`, `Read`, and `SettledRead`, a read that responds only once R replicas have what it
//! returns. A *wake-up* is the event that a machine gets when a timer that it has set expires.

use rondo_coordinator::get::{Read, SettledRead};
use rondo_coordinator::pace::ReplicaTimings;
use rondo_coordinator::put::Write;
use rondo_coordinator::{Action, Actions, Event, Failure, Now, ReadAnswer, StepNumber, WriteAnswer};
use rondo_ring::{Epoch, View};
use rondo_simulation::{mutant, reached, tell};
use rondo_storage::store::SiblingSizes;

/// What the driver needs of a read or write machine.
pub(super) trait Machine: Send + 'static {
    type Answer: Send + 'static;

    /// Handles an event that is the result of the action with this number.
    fn on_event(&mut self, step: StepNumber, event: Event, now: Now) -> Actions;

    /// Whether all work is done, including what follows the response.
    fn is_finished(&self) -> bool;

    /// The epoch of the topology for which the request was planned. Every operation on a replica carries it.
    fn planned(&self) -> Epoch;

    /// Records that the client has disconnected before it had its response.
    fn abandon(&mut self);

    /// Gives a late node more time if the other replicas would be no quicker. `ReplicaTimings` tells how long each of
    /// them currently takes. It is called before each wake-up, and before each reply which says that the sender may
    /// have hit the deadline.
    fn compare(&mut self, _: ReplicaTimings<'_>, _: Now) {}

    /// Checks in the newest view whether the awaited nodes have *stalled*, that is, stopped responding altogether. It
    /// is called before each wake-up.
    fn notice_stalls(&mut self, _: &View, _: Now) {}

    /// Tells a read how large other requests have found the key's siblings to be, so that it can fail early instead of
    /// fetching more than it can hold. It is called before each wake-up.
    fn notice_siblings(&mut self, _: &SiblingSizes) -> Actions {
        Actions::new()
    }

    /// Tells a write that it may succeed only once another node has it too (C30). It is called before each event while
    /// this node is drained.
    fn notice_drain(&mut self) {}

    /// Whether this is a conditional write in progress. Conditional writes of the same key on other nodes must wait for
    /// it.
    fn is_evaluating(&self) -> bool {
        false
    }

    /// Whether this read serves to evaluate the condition of a write. The replicas are then told so, in order that they
    /// can name this node to other nodes that evaluate a condition on the key.
    fn reads_for_condition(&self) -> bool {
        false
    }

    /// Returns the response for the client, if that is what the action is. Returns any other action as the error.
    #[allow(clippy::result_large_err, reason = "an action that is not an answer is only passed on")]
    fn answer(action: Action) -> Result<Result<Self::Answer, Failure>, Action>;
}

impl Machine for Write {
    type Answer = WriteAnswer;

    fn on_event(&mut self, step: StepNumber, event: Event, now: Now) -> Actions {
        Self::on_event(self, step, event, now)
    }

    fn is_finished(&self) -> bool {
        Self::is_finished(self)
    }

    fn planned(&self) -> Epoch {
        Self::planned(self)
    }

    fn abandon(&mut self) {
        Self::abandon(self);
    }

    fn notice_stalls(&mut self, view: &View, now: Now) {
        Self::notice_stalls(self, view, now);
    }

    fn notice_drain(&mut self) {
        if mutant("acknowledges alone while drained") {
            return;
        }
        Self::notice_drain(self);
    }

    fn is_evaluating(&self) -> bool {
        Self::is_evaluating(self)
    }

    fn compare(&mut self, measure: ReplicaTimings<'_>, now: Now) {
        Self::extend_turn_if_all_slow(self, measure, now);
    }

    #[allow(clippy::result_large_err, reason = "as in the trait")]
    fn answer(action: Action) -> Result<Result<WriteAnswer, Failure>, Action> {
        match action {
            Action::AnswerWrite(answer) => Ok(answer),
            Action::MergeHere { ref key, ref object, .. } => {
                // A merge into this node's store. `tell` shows it to the simulator's checkers, and does nothing in
                // production.
                tell(|| (key.clone(), object.clone()));
                Err(action)
            }
            other => Err(other),
        }
    }
}

impl Machine for Read {
    type Answer = ReadAnswer;

    fn on_event(&mut self, _: StepNumber, event: Event, now: Now) -> Actions {
        Self::on_event(self, event, now)
    }

    fn is_finished(&self) -> bool {
        Self::is_finished(self)
    }

    fn planned(&self) -> Epoch {
        Self::planned(self)
    }

    fn abandon(&mut self) {}

    fn notice_siblings(&mut self, sizes: &SiblingSizes) -> Actions {
        Self::notice_siblings(self, sizes.get(self.key()))
    }

    fn reads_for_condition(&self) -> bool {
        self.is_for_condition()
    }

    #[allow(clippy::result_large_err, reason = "as in the trait")]
    fn answer(action: Action) -> Result<Result<ReadAnswer, Failure>, Action> {
        match action {
            Action::AnswerRead(answer) => Ok(answer),
            Action::MergeHere { .. } => {
                // A read merges into the local store only as a read repair. `reached` tells the simulator of it.
                reached("repairs");
                Err(action)
            }
            other => Err(other),
        }
    }
}

impl Machine for SettledRead {
    type Answer = ReadAnswer;

    fn on_event(&mut self, _: StepNumber, event: Event, now: Now) -> Actions {
        Self::on_event(self, event, now)
    }

    fn is_finished(&self) -> bool {
        Self::is_finished(self)
    }

    fn planned(&self) -> Epoch {
        Self::planned(self)
    }

    fn abandon(&mut self) {}

    #[allow(clippy::result_large_err, reason = "as in the trait")]
    fn answer(action: Action) -> Result<Result<ReadAnswer, Failure>, Action> {
        <Read as Machine>::answer(action)
    }
}
