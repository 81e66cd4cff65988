//! Keeps the client requests and the vitals (CPU, stalls and syncs) of this node for the last hour, for the charts of
//! the console. They are only in memory.
//!
//! Time is divided into *steps* of ten seconds. The reporter passes in the counters every second, and the history keeps
//! how much they have grown in each step.

use std::collections::VecDeque;

use rondo_api::reports::{RequestCounts, Vitals};

use super::samples::requests_between;
use super::vitals;

/// The length of a step, in seconds. Steps begin at its multiples on the wall clock, so the steps of all members match.
pub(super) const STEP_SECONDS: u64 = 10;
/// The number of steps that are kept.
pub(super) const STEPS_MAX: usize = 360;

/// The end of a step in seconds since 1970, and the requests in that step. Members send their history in this form.
pub(super) type StepRequests = (u64, RequestCounts);

#[derive(Debug, Default)]
pub(super) struct History {
    current: Option<CurrentStep>,
    /// The oldest step comes first.
    complete: VecDeque<CompleteStep>,
}

/// The step that is under way, with the values that the counters had when it began.
#[derive(Debug)]
struct CurrentStep {
    /// In seconds since 1970.
    start: u64,
    requests: RequestCounts,
    vitals: Vitals,
}

/// A step that has ended, with the amounts by which the counters grew in it.
#[derive(Debug)]
struct CompleteStep {
    /// In seconds since 1970.
    end: u64,
    requests: RequestCounts,
    vitals: Vitals,
}

impl History {
    /// Takes a reading of the counters. `second` is the time, in seconds since 1970.
    pub(super) fn push(&mut self, second: u64, requests: &RequestCounts, vitals: Vitals) {
        let start = second - second % STEP_SECONDS;
        if self.current.as_ref().is_some_and(|current| current.start == start) {
            return;
        }

        let new_step = CurrentStep { start, requests: requests.clone(), vitals };
        let Some(previous) = self.current.replace(new_step) else { return };

        // After a pause or a jump of the clock, the requests since the previous step belong to no single step.
        if previous.start + STEP_SECONDS != start {
            return;
        }

        // Steps older than an hour are dropped. So are steps in the future, which exist if the clock was set back.
        let end = start;
        self.complete.retain(|step| step.end < end && end - step.end < STEPS_MAX as u64 * STEP_SECONDS);
        self.complete.push_back(CompleteStep {
            end,
            requests: requests_between(&previous.requests, requests),
            vitals: vitals::between(&previous.vitals, &vitals),
        });
    }

    /// The requests of the complete steps, the oldest step first.
    pub(super) fn steps(&self) -> Vec<StepRequests> {
        self.complete.iter().map(|step| (step.end, step.requests.clone())).collect()
    }

    /// The vitals of the same steps, each with the end of its step.
    pub(super) fn vitals(&self) -> Vec<(u64, Vitals)> {
        self.complete.iter().map(|step| (step.end, step.vitals)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_and_no_step_twice() {
        let mut history = History::default();
        let mut run = |seconds: std::ops::Range<u64>| {
            seconds.for_each(|second| {
                history.push(second, &RequestCounts { errors: 2 * second, ..Default::default() }, Vitals::default())
            });
            history.steps().iter().map(|(end, counts)| (*end, counts.errors)).collect::<Vec<_>>()
        };
        assert!(run(0..7_201).into_iter().eq((361..=720).map(|step| (10 * step, 20))));
        assert!(run(3_620..3_631).into_iter().eq([(3_610, 20), (3_620, 20), (3_630, 20)]), "the clock was set back");
    }
}
