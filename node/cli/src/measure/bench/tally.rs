//! Counts the results and latencies of a run of `rondo bench`.
//!
//! Each generator thread has its own [`Tally`], and these are added up at the end. Times count from a request's *due
//! time*: its scheduled time with `--rate`, and otherwise the time at which it started.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::connection::{NoResponse, ReadResponse};
use super::mix::Operation;

/// The precision of the histograms.
const SIGNIFICANT_DIGITS: u8 = 3;

/// The largest time in a histogram, which is one hour.
const LATENCY_US_MAX: u64 = 3_600_000_000;

/// A request and its result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinishedRequest {
    pub(crate) operation: Operation,
    pub(crate) sent_bytes: usize,
    pub(crate) result: Result<ReadResponse, NoResponse>,

    /// The time from the due time to the end of the request.
    pub(crate) latency: Duration,

    /// The time from the due time to the start of the request.
    pub(crate) lag: Duration,

    /// Whether the request ended within the measured time, and was not still in flight when `--duration` ran out.
    pub(crate) in_time: bool,
}

/// The counts of one operation.
#[derive(Clone, Debug)]
pub(crate) struct OperationTally {
    /// The latency of every response and of every request that timed out, in µs.
    pub(crate) latency_us: Histogram<u64>,

    /// The number of responses with each HTTP status.
    pub(crate) statuses: BTreeMap<u16, u64>,

    /// The number of requests without a response, by the name of the reason.
    pub(crate) no_response: BTreeMap<&'static str, u64>,
}

impl OperationTally {
    fn new() -> Self {
        Self { latency_us: new_histogram(), statuses: BTreeMap::new(), no_response: BTreeMap::new() }
    }

    fn add(&mut self, other: &Self) {
        merge(&mut self.latency_us, &other.latency_us);

        for (status, count) in &other.statuses {
            *self.statuses.entry(*status).or_default() += count;
        }
        for (reason, count) in &other.no_response {
            *self.no_response.entry(reason).or_default() += count;
        }
    }
}

/// The counts of one generator thread, or of all threads.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    operations: [OperationTally; Operation::ALL.len()],

    /// The time from the due time to the start of each request, in µs.
    pub(crate) lag_us: Histogram<u64>,

    /// For each request that a node refused as too busy (429), the time from its start to the response, in µs.
    pub(crate) refused_us: Histogram<u64>,

    pub(crate) responses: u64,

    /// The number of responses within the measured time, from which the throughput is computed.
    pub(crate) responses_in_time: u64,

    /// The size of all requests that got a response.
    pub(crate) sent_bytes: u64,

    pub(crate) received_bytes: u64,

    /// The number of requests that were due and never started.
    pub(crate) not_started: u64,

    /// A description of the first unexpected response.
    pub(crate) first_unexpected: Option<String>,
}

impl Tally {
    pub(crate) fn new() -> Self {
        Self {
            operations: Operation::ALL.map(|_| OperationTally::new()),
            lag_us: new_histogram(),
            refused_us: new_histogram(),
            responses: 0,
            responses_in_time: 0,
            sent_bytes: 0,
            received_bytes: 0,
            not_started: 0,
            first_unexpected: None,
        }
    }

    pub(crate) fn of(&self, operation: Operation) -> &OperationTally {
        &self.operations[operation as usize]
    }

    /// Returns the latencies of all operations, in µs.
    pub(crate) fn latency_us(&self) -> Histogram<u64> {
        let mut all = new_histogram();
        for tally in &self.operations {
            merge(&mut all, &tally.latency_us);
        }
        all
    }

    /// Counts a request.
    pub(crate) fn record(&mut self, request: FinishedRequest) {
        let tally = &mut self.operations[request.operation as usize];
        self.lag_us.saturating_record(microseconds(request.lag));

        match request.result {
            Ok(response) => {
                *tally.statuses.entry(response.status).or_default() += 1;
                tally.latency_us.saturating_record(microseconds(request.latency));
                if response.status == 429 {
                    let since_start = request.latency.saturating_sub(request.lag);
                    self.refused_us.saturating_record(microseconds(since_start));
                }

                self.responses += 1;
                self.responses_in_time += u64::from(request.in_time);
                self.sent_bytes += request.sent_bytes as u64;
                self.received_bytes += response.bytes as u64;
            }
            Err(reason) => {
                *tally.no_response.entry(reason.name()).or_default() += 1;

                // A timeout counts as a slow request. A refused or broken connection fails fast, so its time would make
                // the latency look better.
                if reason == NoResponse::Timeout {
                    tally.latency_us.saturating_record(microseconds(request.latency));
                }
            }
        }
    }

    /// Adds the counts of another thread.
    pub(crate) fn add(&mut self, other: Self) {
        for (tally, other_tally) in self.operations.iter_mut().zip(&other.operations) {
            tally.add(other_tally);
        }
        merge(&mut self.lag_us, &other.lag_us);
        merge(&mut self.refused_us, &other.refused_us);

        self.responses += other.responses;
        self.responses_in_time += other.responses_in_time;
        self.sent_bytes += other.sent_bytes;
        self.received_bytes += other.received_bytes;
        self.not_started += other.not_started;

        if self.first_unexpected.is_none() {
            self.first_unexpected = other.first_unexpected;
        }
    }

    /// Returns the number of requests without a response for every reason, also where it is 0.
    pub(crate) fn no_response(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = BTreeMap::new();
        for reason in NoResponse::ALL {
            let count = self.operations.iter().filter_map(|tally| tally.no_response.get(reason.name())).sum();
            counts.insert(reason.name(), count);
        }
        counts
    }
}

fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, SIGNIFICANT_DIGITS).expect("the bounds are valid constants")
}

fn merge(into: &mut Histogram<u64>, other: &Histogram<u64>) {
    into.add(other).expect("all histograms have the same bounds");
}

fn microseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(operation: Operation, result: Result<u16, NoResponse>, latency_us: u64) -> FinishedRequest {
        let result = result.map(|status| ReadResponse { status, bytes: 100 });
        let latency = Duration::from_micros(latency_us);
        FinishedRequest { operation, sent_bytes: 50, result, latency, lag: Duration::ZERO, in_time: latency_us < 1_000 }
    }

    #[test]
    fn threads_add_up() {
        let (mut one, mut other) = (Tally::new(), Tally::new());
        one.record(done(Operation::Put, Ok(204), 200));
        one.record(done(Operation::Get, Ok(200), 100));
        other.record(done(Operation::Put, Ok(503), 5_000_000));
        other.record(done(Operation::Put, Err(NoResponse::Timeout), u64::MAX));
        other.record(done(Operation::Get, Err(NoResponse::Connect), 1));
        one.add(other);
        assert_eq!(one.of(Operation::Put).statuses, BTreeMap::from([(204, 1), (503, 1)]));
        assert_eq!((one.responses, one.responses_in_time, one.sent_bytes, one.received_bytes), (3, 2, 150, 300));
        assert_eq!(
            one.no_response(),
            BTreeMap::from([("broken", 0), ("connect", 1), ("malformed", 0), ("timeout", 1)])
        );
        let all = one.latency_us();
        assert_eq!(all.len(), 4, "a refused connection has no latency");
        assert_eq!(all.value_at_quantile(0.5), 200);
        assert!(all.max() >= LATENCY_US_MAX - LATENCY_US_MAX / 1_000);
    }
}
