//! Keeps samples of this node's counters for the last few seconds. The reporter adds one every second.
//!
//! The node's report has the differences between the first sample and the last, so the node that collects the reports
//! can compute rates from a single request.

use std::collections::VecDeque;

use rondo_api::reports::{Backlog, Histogram, Hot, NodeReport, RequestCounts, Vitals};

use super::tally::{self, Period};
use super::vitals;

/// The number of samples that are kept. Five seconds lie between the first one and the last one.
const SAMPLES_MAX: usize = 6;

/// The counters at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// Client requests since the process started.
    pub(super) requests: RequestCounts,
    /// Operations since the previous sample. Each `Period` has one worker's counts by bucket, key and access token.
    pub(super) operations: Vec<Period>,
    /// The use of the CPU and the disk since the process started.
    pub(super) vitals: Vitals,
    pub(super) memory_bytes: Option<u64>,
    /// Hints that have to be delivered.
    pub(super) hints: u64,
    /// Partitions that have to be refilled from other replicas.
    pub(super) untrusted: u64,
    /// Nodes that share keys with this one.
    pub(super) repair_peers: u64,
    /// Nodes that share keys with this one, and are not known to be in sync with it.
    pub(super) repair_peers_out_of_sync: u64,
    pub(super) keys_repaired: u64,
    pub(super) rows_reaped: u64,
}

/// The most recent samples.
#[derive(Debug, Default)]
pub(super) struct Samples {
    /// The oldest sample comes first.
    kept: VecDeque<Sample>,
    /// The highest number of hints since that number was last 0. It is the total against which progress is shown.
    hints_peak: u64,
    /// The same for the partitions to refill.
    untrusted_peak: u64,
}

impl Samples {
    pub(super) fn push(&mut self, sample: Sample) {
        self.hints_peak = next_peak(self.hints_peak, sample.hints);
        self.untrusted_peak = next_peak(self.untrusted_peak, sample.untrusted);

        if self.kept.len() == SAMPLES_MAX {
            self.kept.pop_front();
        }
        self.kept.push_back(sample);
    }

    /// The part of the node's report that comes from the samples.
    pub(super) fn report(&self) -> NodeReport {
        let (Some(first), Some(last)) = (self.kept.front(), self.kept.back()) else { return NodeReport::default() };
        let vitals = vitals::between(&first.vitals, &last.vitals);

        NodeReport {
            window: vitals.window,
            requests: requests_between(&first.requests, &last.requests),
            buckets: tally::busiest_buckets(self.periods()),
            cpu: vitals.cpu,
            memory_bytes: last.memory_bytes,
            hints: self.backlog(self.hints_peak, |sample| sample.hints),
            refill: self.backlog(self.untrusted_peak, |sample| sample.untrusted),
            repair: self.backlog(last.repair_peers, |sample| sample.repair_peers_out_of_sync),
            keys_repaired: last.keys_repaired,
            rows_reaped: last.rows_reaped,
            ..NodeReport::default()
        }
    }

    /// The progress of some background work. `left_in` reads from a sample how much of the work was left then.
    ///
    /// `total` is the work that is left plus the work that is done. In the result, `fallen` is how much the work left
    /// has shrunk within the samples, from which the collecting node estimates the time to finish.
    fn backlog(&self, total: u64, left_in: fn(&Sample) -> u64) -> Backlog {
        let left = self.kept.back().map(left_in).unwrap_or_default();
        let most_left = self.kept.iter().map(left_in).max().unwrap_or_default();
        Backlog { left, total, fallen: most_left - left }
    }

    /// The busiest keys and access tokens, in the same window of time as the report.
    pub(super) fn hottest(&self) -> Hot {
        tally::hottest(self.periods())
    }

    fn periods(&self) -> impl Iterator<Item = &Period> + Clone {
        // The operations of the first sample happened before the window began.
        self.kept.iter().skip(1).flat_map(|sample| &sample.operations)
    }
}

/// Updates the highest amount of work left. It starts again from zero when the work is done.
fn next_peak(peak: u64, left: u64) -> u64 {
    if left == 0 { 0 } else { peak.max(left) }
}

/// The requests between two readings of the counters.
pub(super) fn requests_between(earlier: &RequestCounts, later: &RequestCounts) -> RequestCounts {
    RequestCounts {
        reads: histogram_between(&earlier.reads, &later.reads),
        writes: histogram_between(&earlier.writes, &later.writes),
        errors: later.errors.saturating_sub(earlier.errors),
    }
}

fn histogram_between(earlier: &Histogram, later: &Histogram) -> Histogram {
    std::array::from_fn(|class| later[class].saturating_sub(earlier[class]))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn after(hints: &[u64]) -> NodeReport {
        let mut samples = Samples::default();
        for (second, hints) in (0..).zip(hints) {
            let requests = RequestCounts { errors: 10 * second, ..RequestCounts::default() };
            let vitals = Vitals { window: Duration::from_secs(second), ..Vitals::default() };
            let of_worker = |count| {
                let tally = tally::WorkerTally::default();
                (0..count).for_each(|_| tally.count("b", None, None));
                tally.take()
            };
            let operations = vec![of_worker(3), of_worker(4)];
            samples.push(Sample { vitals, requests, operations, hints: *hints, ..Sample::default() });
        }
        samples.report()
    }

    #[test]
    fn a_report_covers_the_last_five_seconds() {
        let report = after(&[0; 20]);
        assert_eq!((report.window, report.requests.errors, report.buckets["b"]), (Duration::from_secs(5), 50, 35));
    }

    #[test]
    fn progress_is_measured_from_the_peak() {
        assert_eq!(after(&[100, 90, 80, 70, 60, 50, 40]).hints, Backlog { left: 40, total: 100, fallen: 50 });
        assert_eq!(after(&[100, 0, 0, 0, 0, 5, 7]).hints, Backlog { left: 7, total: 7, fallen: 0 });
    }
}
