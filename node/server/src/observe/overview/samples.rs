//! The counters of this node in the last seconds. A report has their differences, so one request is enough for a rate.

use std::collections::VecDeque;

use rondo_api::reports::{Backlog, Histogram, Hot, NodeReport, RequestCounts, Vitals};

use super::tally::{self, Period};

/// The number of samples that are kept. Five seconds lie between the first one and the last one.
const SAMPLES_MAX: usize = 6;

/// The counters at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// Requests since the start.
    pub(super) requests: RequestCounts,
    /// Operations since the last sample, by worker.
    pub(super) operations: Vec<Period>,
    /// Since the start.
    pub(super) vitals: Vitals,
    pub(super) memory_bytes: Option<u64>,
    pub(super) hints: u64,
    /// Partitions that have to be refilled.
    pub(super) untrusted: u64,
    /// Nodes that share keys with this one.
    pub(super) pairs: u64,
    /// Those of them that are not known to be in sync.
    pub(super) pairs_apart: u64,
    pub(super) keys_repaired: u64,
    pub(super) rows_reaped: u64,
}

/// The last samples, the oldest one first.
#[derive(Debug, Default)]
pub(super) struct Samples {
    kept: VecDeque<Sample>,
    /// The most hints since there were none. Progress is measured from there.
    hints_peak: u64,
    /// The same for partitions that have to be refilled.
    untrusted_peak: u64,
}

impl Samples {
    pub(super) fn push(&mut self, sample: Sample) {
        let peak = |before: u64, now: u64| if now == 0 { 0 } else { before.max(now) };
        self.hints_peak = peak(self.hints_peak, sample.hints);
        self.untrusted_peak = peak(self.untrusted_peak, sample.untrusted);
        if self.kept.len() == SAMPLES_MAX {
            self.kept.pop_front();
        }
        self.kept.push_back(sample);
    }

    /// The part of a report that comes from the samples.
    pub(super) fn report(&self) -> NodeReport {
        let (Some(first), Some(last)) = (self.kept.front(), self.kept.back()) else { return NodeReport::default() };
        let backlog = |total: u64, left: fn(&Sample) -> u64| {
            let most = self.kept.iter().map(left).max().unwrap_or_default();
            Backlog { left: left(last), total, fallen: most - left(last) }
        };
        let Vitals { window, cpu, .. } = super::vitals::between(&first.vitals, &last.vitals);
        NodeReport {
            window,
            requests: RequestCounts {
                reads: since(&first.requests.reads, &last.requests.reads),
                writes: since(&first.requests.writes, &last.requests.writes),
                errors: last.requests.errors.saturating_sub(first.requests.errors),
            },
            buckets: tally::busiest_buckets(self.periods()),
            cpu,
            memory_bytes: last.memory_bytes,
            hints: backlog(self.hints_peak, |sample| sample.hints),
            refill: backlog(self.untrusted_peak, |sample| sample.untrusted),
            repair: backlog(last.pairs, |sample| sample.pairs_apart),
            keys_repaired: last.keys_repaired,
            rows_reaped: last.rows_reaped,
            ..NodeReport::default()
        }
    }

    /// The busiest keys and tokens, in the window of the report.
    pub(super) fn hottest(&self) -> Hot {
        tally::hottest(self.periods())
    }

    fn periods(&self) -> impl Iterator<Item = &Period> + Clone {
        // The operations of the first sample were before the window.
        self.kept.iter().skip(1).flat_map(|sample| &sample.operations)
    }
}

pub(super) fn since(earlier: &Histogram, later: &Histogram) -> Histogram {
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
                let tally = tally::Tally::default();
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
