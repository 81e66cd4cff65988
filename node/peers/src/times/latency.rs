//! Tracks the 95th percentile of one peer's recent response times for one traffic class.
//!
//! Every answered batch adds a sample. The percentile sets the delay before a *hedged read*, which is a read sent to a
//! further replica because the first one is late. It is cached, so reading it costs one atomic load.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::latency_window;

const BUCKETS: usize = latency_window::BINS / 2;
/// Number of samples after which all counts are halved. A peer that becomes slow shows after some twenty slow samples.
const HALVE_AT: u32 = 512;
/// Number of samples between updates of the percentile.
const UPDATE_EVERY: u32 = 16;
/// Minimum number of samples for a quantile.
const SAMPLES_MIN: u32 = 20;

/// Lock-free histogram in which old samples fade. A quantile is at most a quarter too high.
#[derive(Debug)]
pub(crate) struct Latency {
    buckets: [AtomicU32; BUCKETS],
    total: AtomicU32,
    /// The cached percentile in µs, or 0 while there are too few samples.
    p95_us: AtomicU32,
}

impl Default for Latency {
    fn default() -> Self {
        Self { buckets: [const { AtomicU32::new(0) }; BUCKETS], total: AtomicU32::new(0), p95_us: AtomicU32::new(0) }
    }
}

impl Latency {
    pub(crate) fn record(&self, round_trip: Duration) {
        self.buckets[bucket_of(round_trip)].fetch_add(1, Ordering::Relaxed);
        let total = self.total.fetch_add(1, Ordering::Relaxed);

        if total >= HALVE_AT {
            self.halve();
        }
        if total.is_multiple_of(UPDATE_EVERY) {
            let p95 = self.quantile(0.95).map_or(0, |p95| p95.as_micros() as u32);
            self.p95_us.store(p95, Ordering::Relaxed);
        }
    }

    /// The 95th percentile, at most `UPDATE_EVERY` samples old. `None` while there are too few samples.
    pub(crate) fn p95(&self) -> Option<Duration> {
        let micros = self.p95_us.load(Ordering::Relaxed);
        if micros == 0 {
            return None;
        }
        Some(Duration::from_micros(micros.into()))
    }

    /// Halves all counts, so that old samples fade. Concurrent recordings may be lost, which is acceptable here.
    fn halve(&self) {
        let mut total = 0;
        for bucket in &self.buckets {
            let half = bucket.load(Ordering::Relaxed) / 2;
            bucket.store(half, Ordering::Relaxed);
            total += half;
        }
        self.total.store(total, Ordering::Relaxed);
    }

    /// The upper bound of the bucket that contains a quantile (0 to 1). `None` with too few samples.
    fn quantile(&self, quantile: f64) -> Option<Duration> {
        // Make the counts cumulative, so that the last one is the number of samples.
        let mut up_to = self.buckets.each_ref().map(|count| f64::from(count.load(Ordering::Relaxed)));
        for bucket in 1..BUCKETS {
            up_to[bucket] += up_to[bucket - 1];
        }

        let (bucket, _) = latency_window::quantile_place(&up_to, quantile)?;
        if up_to[BUCKETS - 1] < f64::from(SAMPLES_MIN) {
            return None;
        }
        Some(upper_bound(bucket))
    }
}

/// The buckets are logarithmic, with four between a time and its double, such as 64, 80, 96 and 112 µs. Each is two
/// bins of the finer histogram in [`latency_window`].
fn bucket_of(round_trip: Duration) -> usize {
    latency_window::bin_of(round_trip) / 2
}

fn upper_bound(bucket: usize) -> Duration {
    Duration::from_micros(latency_window::begin_us(2 * (bucket + 1)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_right_within_a_quarter() {
        let latency = Latency::default();
        assert_eq!(latency.quantile(0.5), None);
        for ms in 1..=100 {
            latency.record(Duration::from_millis(ms));
        }
        for (quantile, ms) in [(0.5, 50.0), (0.95, 95.0), (0.01, 1.0)] {
            let found = latency.quantile(quantile).unwrap().as_secs_f64() * 1e3;
            assert!((ms..ms * 1.26).contains(&found), "{quantile}: {found} ms");
        }
    }

    #[test]
    fn every_time_has_a_bucket_that_ends_after_it() {
        for micros in (0..200_000).step_by(7) {
            let time = Duration::from_micros(micros);
            assert!(upper_bound(bucket_of(time)) > time);
        }
        assert_eq!(bucket_of(Duration::from_secs(1 << 40)), BUCKETS - 1);
    }

    #[test]
    fn old_samples_fade() {
        let latency = Latency::default();
        (0..4_000).for_each(|_| latency.record(Duration::from_secs(1)));
        (0..40_000).for_each(|_| latency.record(Duration::from_millis(1)));
        assert!(latency.quantile(0.95).unwrap() < Duration::from_millis(2));
    }

    #[test]
    fn a_peer_that_gets_slow_shows_soon() {
        let latency = Latency::default();
        assert_eq!(latency.p95(), None);
        (0..10_000).for_each(|_| latency.record(Duration::from_millis(1)));
        assert!(latency.p95().unwrap() < Duration::from_millis(2));
        (0..64).for_each(|_| latency.record(Duration::from_millis(80)));
        assert!(latency.p95().unwrap() > Duration::from_millis(79));
    }
}
