//! The machines that the driver runs, behind one trait.

use rondo_coordinator::get::{Read, SettledRead};
use rondo_coordinator::pace::Measure;
use rondo_coordinator::put::Write;
use rondo_coordinator::{Action, Actions, Event, Failure, Now, ReadAnswer, StepNumber, WriteAnswer};
use rondo_ring::{Epoch, View};
use rondo_simulation::{mutant, reached, tell};
use rondo_storage::store::SiblingSizes;

/// What the driver needs of a read or write machine.
pub(super) trait Machine: Send + 'static {
    type Answer: Send + 'static;

    /// Handles an event that answers the action with this number.
    fn on_event(&mut self, step: StepNumber, event: Event, now: Now) -> Actions;
    fn is_finished(&self) -> bool;
    /// The epoch that every operation carries.
    fn planned(&self) -> Epoch;
    /// The client has disconnected before it had its answer.
    fn abandon(&mut self);
    /// Precedes each wake-up and each setback.
    fn compare(&mut self, _: Measure<'_>, _: Now) {}
    /// Precedes each wake-up, with the newest view.
    fn notice_stalls(&mut self, _: &View, _: Now) {}
    /// Precedes each wake-up.
    fn notice_siblings(&mut self, _: &SiblingSizes) -> Actions {
        Actions::new()
    }
    /// Precedes each event while this node is drained.
    fn notice_drain(&mut self) {}
    /// See [`Write::is_evaluating`].
    fn is_evaluating(&self) -> bool {
        false
    }
    /// See [`Read::is_for_condition`].
    fn reads_for_condition(&self) -> bool {
        false
    }
    #[allow(clippy::result_large_err, reason = "an action that is not an answer is only passed on")]
    /// Takes the action that answers this kind of request. Returns any other action as the error.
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
        if !mutant("acknowledges alone while drained") {
            Self::notice_drain(self);
        }
    }

    fn is_evaluating(&self) -> bool {
        Self::is_evaluating(self)
    }

    fn compare(&mut self, measure: Measure<'_>, now: Now) {
        Self::compare(self, measure, now);
    }

    #[allow(clippy::result_large_err, reason = "as in the trait")]
    fn answer(action: Action) -> Result<Result<WriteAnswer, Failure>, Action> {
        match action {
            Action::AnswerWrite(answer) => Ok(answer),
            Action::MergeHere { ref key, ref object, .. } => {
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
