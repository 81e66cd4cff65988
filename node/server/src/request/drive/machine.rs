//! One trait for the coordinator's read and write state machines, so that a single loop (`running.rs`) runs them all.
//!
//! A machine does no I/O. It takes events and returns actions. Most methods here only call the machine's own method of
//! the same name, and the methods with a default body are those that only some machines need.
//!
//! There are three machines: `Write`, `Read`, and `SettledRead`, a read that responds only once R replicas have what it
//! returns. Only `Write` and `Read` override any of the defaults.
//!
//! A machine sets timers, for example to stop waiting for a node. The event for an expired timer is a *wake-up*. Just
//! before a wake-up, the driver passes in what it has learnt meanwhile, so that the machine decides on current facts.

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

    /// Records that the client has disconnected before it had its response. Reads ignore this.
    fn abandon(&mut self);

    /// For a write that was forwarded to a replica which is late: compares that replica with the others, and gives it
    /// more time if they would be no quicker. `ReplicaTimings` tells how long each currently takes.
    ///
    /// It is called before each wake-up, and before each reply which may mean that the replica ran out of time.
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

    /// Whether this is a conditional write whose condition this node is still evaluating. Other nodes that evaluate a
    /// condition on the same key must wait until then.
    fn is_evaluating(&self) -> bool {
        false
    }

    /// Whether this read fetches the value against which a write's condition is evaluated. If so, the driver marks its
    /// requests, and each replica names the other nodes that have read the key for a condition. That is how two such
    /// nodes learn of each other.
    fn reads_for_condition(&self) -> bool {
        false
    }

    /// Picks out the action that responds to the client. The outer `Ok` has that response, which may be a `Failure`.
    /// The outer `Err` is no error: it hands back any other action, for the driver to carry out.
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
