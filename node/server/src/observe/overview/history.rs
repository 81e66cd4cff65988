//! The requests and vitals of this node in the last hour, for the charts of the console. They are only in memory.

use std::collections::VecDeque;

use rondo_api::reports::{RequestCounts, Vitals};

use super::samples::since;
use super::vitals::between;

/// The length of a step, in seconds. Steps begin at its multiples on the wall clock, so those of all members match.
pub(super) const STEP_SECONDS: u64 = 10;
/// The number of steps that are kept.
pub(super) const STEPS_MAX: usize = 360;

/// The end of a step in seconds since 1970, and its requests.
pub(super) type Step = (u64, RequestCounts);

#[derive(Debug, Default)]
pub(super) struct History {
    /// The beginning of the present step, and the counters at that time.
    begun: Option<(u64, RequestCounts, Vitals)>,
    steps: VecDeque<(u64, RequestCounts, Vitals)>,
}

impl History {
    /// Takes the counters at a time in seconds since 1970.
    pub(super) fn push(&mut self, second: u64, counts: &RequestCounts, vitals: Vitals) {
        let step = second - second % STEP_SECONDS;
        if self.begun.as_ref().is_some_and(|(begun, ..)| *begun == step) {
            return;
        }
        // After a pause or a jump of the clock, the requests belong to no step.
        if let Some((_, before, vitals_before)) =
            self.begun.replace((step, counts.clone(), vitals)).filter(|(at, ..)| at + STEP_SECONDS == step)
        {
            let (reads, writes) = (since(&before.reads, &counts.reads), since(&before.writes, &counts.writes));
            self.steps.retain(|(end, ..)| *end < step && step - end < STEPS_MAX as u64 * STEP_SECONDS);
            self.steps.push_back((
                step,
                RequestCounts { reads, writes, errors: counts.errors.saturating_sub(before.errors) },
                between(&vitals_before, &vitals),
            ));
        }
    }

    /// The complete steps, the oldest one first.
    pub(super) fn steps(&self) -> Vec<Step> {
        self.steps.iter().map(|(end, requests, _)| (*end, requests.clone())).collect()
    }

    /// The vitals of the same steps.
    pub(super) fn vitals(&self) -> Vec<(u64, Vitals)> {
        self.steps.iter().map(|(end, _, vitals)| (*end, *vitals)).collect()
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
