//! A write for tests that give it one event after the other.

use std::sync::Arc;

use rondo_coordinator::evaluators::EvaluationPermission;
use rondo_coordinator::pace::ReplicaTimings;
use rondo_coordinator::{
    Action, Actions, CoordinatorOptions, Event, Now, ReplicaReply, ReplicaRequest, StepNumber, Write, WriteRequest,
};
use rondo_ring::{Epoch, View};

/// A write, and its actions that have not been answered. Like a driver, it returns the number of an action with its event.
pub(crate) struct DrivenWrite {
    write: Write,
    open: Vec<Open>,
}

enum Open {
    Action(Box<Action>),
    /// The store has queued the update with this number.
    Commit(StepNumber),
}

impl DrivenWrite {
    /// Starts a write at time zero, with the default options.
    pub(crate) fn start(request: WriteRequest, view: &Arc<View>) -> (Self, Actions) {
        let (write, actions) = Write::start(request, view, &CoordinatorOptions::default(), Now::ZERO);
        let mut driven = Self { write, open: Vec::new() };
        driven.note(&actions);
        (driven, actions)
    }

    /// Answers the oldest action that can have this result.
    #[track_caller]
    pub(crate) fn on_event(&mut self, event: Event, now: Now) -> Actions {
        if matches!(event, Event::Wake) {
            return self.answer(StepNumber::default(), event, now);
        }
        let Some(open) = self.open.iter().find(|open| open.can_result_in(&event)) else {
            panic!("no action is open that {event:?} could answer")
        };
        self.answer(open.step(), event, now)
    }

    /// Answers the read before the write, of a key that has no other evaluator.
    pub(crate) fn on_read(&mut self, result: Event, now: Now) -> Actions {
        let actions = self.on_event(result, now);
        match actions[..] {
            [Action::RequestPermission(step, _)] => {
                self.answer(step, Event::Permission(EvaluationPermission::Granted), now)
            }
            _ => actions,
        }
    }

    /// Wakes the write while this is the newest view.
    pub(crate) fn wake_in(&mut self, view: &View, now: Now) -> Actions {
        self.write.extend_turn_if_all_slow(ReplicaTimings { view, probe: &|_, _, _| {}, pace_of: &|_| Now::ZERO }, now);
        self.write.notice_stalls(view, now);
        self.on_event(Event::Wake, now)
    }

    /// Answers this action, even if older ones are open.
    pub(crate) fn answer(&mut self, step: StepNumber, event: Event, now: Now) -> Actions {
        self.open.retain(|open| open.step() != step);
        if matches!(event, Event::Updated(Ok(_))) {
            self.open.push(Open::Commit(step));
        }
        let actions = self.write.on_event(step, event, now);
        self.note(&actions);
        actions
    }

    fn note(&mut self, actions: &Actions) {
        let numbered = actions.iter().filter(|action| action.step() != StepNumber::default());
        self.open.extend(numbered.map(|action| Open::Action(Box::new(action.clone()))));
    }

    pub(crate) fn planned(&self) -> Epoch {
        self.write.planned()
    }

    pub(crate) fn notice_drain(&mut self) {
        self.write.notice_drain();
    }

    pub(crate) fn abandon(&mut self) {
        self.write.abandon();
    }

    pub(crate) fn is_evaluating(&self) -> bool {
        self.write.is_evaluating()
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.write.is_finished()
    }
}

impl Open {
    fn step(&self) -> StepNumber {
        match self {
            Self::Action(action) => action.step(),
            Self::Commit(step) => *step,
        }
    }

    fn can_result_in(&self, event: &Event) -> bool {
        let Self::Action(action) = self else { return matches!(event, Event::Durable(_)) };
        match (&**action, event) {
            (Action::Send { to, request, .. }, Event::Reply { from, result }) => {
                to == from && result.as_ref().ok().is_none_or(|reply| can_answer(reply, request))
            }
            (Action::UpdateHere { .. }, Event::Updated(_) | Event::Moved(_) | Event::OtherN(_))
            | (Action::UpdateHints { .. }, Event::Updated(_) | Event::Moved(_))
            | (Action::MergeHere { .. }, Event::MergedHere(_) | Event::Moved(_))
            | (Action::HintHere { .. }, Event::Hinted(_))
            | (Action::RequestPermission(..), Event::Permission(_))
            | (Action::CatchUp(..), Event::CaughtUp(_)) => true,
            _ => false,
        }
    }
}

fn can_answer(reply: &ReplicaReply, request: &ReplicaRequest) -> bool {
    match reply {
        ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_) => {
            matches!(request, ReplicaRequest::Merge { .. } | ReplicaRequest::Hint { .. })
        }
        ReplicaReply::Forwarded(_) => matches!(request, ReplicaRequest::Forward(_)),
        ReplicaReply::Value(_) => matches!(request, ReplicaRequest::Read { .. }),
        _ => true,
    }
}
