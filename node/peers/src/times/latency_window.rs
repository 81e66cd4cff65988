//! A histogram of how long operations took in the last two to four minutes. The server's estimate of how stale a read
//! can be draws its samples from these times.
//!
//! Threads record into a [`LatencyWindow`], and a reader takes a snapshot of it as [`Latencies`]. Time is divided into
//! periods of two minutes, and only the current period and the previous one count. The bins are logarithmic: each
//! *doubling*, such as 64 to 128 µs, is divided into eight bins of equal width.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use rondo_coordinator::Now;

/// Bins per doubling. A time is known to within an eighth of its value.
const PER_DOUBLING: usize = 8;
/// Covers times up to 16.8 s. Longer times count in the last bin.
pub(super) const BINS: usize = 22 * PER_DOUBLING;
/// Times are kept for one to two periods.
const PERIOD: Duration = Duration::from_secs(120);

/// Lock-free histogram. Recording costs one addition to a counter that threads seldom share. The crate `hdrhistogram`
/// would need a lock, or a reader that waits for each recording thread.
#[derive(Debug)]
pub struct LatencyWindow {
    /// The current period and the one before it. They alternate.
    periods: [Period; 2],
}

#[derive(Debug)]
struct Period {
    /// Number of the period, plus one. 0: never used.
    number: AtomicU32,
    bins: [AtomicU32; BINS],
}

impl Default for LatencyWindow {
    fn default() -> Self {
        let period = || Period { number: AtomicU32::new(0), bins: [const { AtomicU32::new(0) }; BINS] };
        Self { periods: [period(), period()] }
    }
}

impl LatencyWindow {
    /// Records that a number of operations took this long each and ended at `now`.
    pub fn record(&self, now: Now, took: Duration, operations: u32) {
        let number = number_of(now);
        let period = &self.periods[number as usize % 2];

        if period.number.load(Relaxed) != number + 1 {
            period.begin(number);
        }
        period.bins[bin_of(took)].fetch_add(operations, Relaxed);
    }

    /// How far back the recorded times go.
    pub fn window(now: Now) -> Duration {
        now - PERIOD * number_of(now).saturating_sub(1)
    }
}

impl Period {
    /// Reuses these bins for a new period. Of several threads that call this at once, only the one that changes the
    /// number clears them. Times that are recorded meanwhile may be lost, which is acceptable for samples.
    fn begin(&self, number: u32) {
        let held = self.number.load(Relaxed);
        let has_swapped = self.number.compare_exchange(held, number + 1, Relaxed, Relaxed).is_ok();
        let had_begun = held == number + 1;

        if has_swapped && !had_begun {
            for bin in &self.bins {
                bin.store(0, Relaxed);
            }
        }
    }
}

/// The number of the period that contains `now`, counted from 0.
fn number_of(now: Now) -> u32 {
    (now.as_secs() / PERIOD.as_secs()) as u32
}

/// One bin per µs below 8 µs, then eight bins of equal width per doubling.
pub(super) fn bin_of(took: Duration) -> usize {
    let micros = took.as_micros().min(u128::from(u32::MAX)) as usize;

    // Shifting by `doubling` keeps the four highest bits, which gives 8 to 15 for any time of at least 8 µs. For
    // example, 100 µs is shifted by 3 to 12, and falls into bin 12 + 3 * 8 = 36, which covers 96 to 103 µs.
    let doubling = micros.checked_ilog2().unwrap_or(0).saturating_sub(PER_DOUBLING.ilog2()) as usize;
    let bin = (micros >> doubling) + doubling * PER_DOUBLING;
    bin.min(BINS - 1)
}

/// The lower end of a bin, in µs. This is the inverse of [`bin_of`].
pub(super) fn begin_us(bin: usize) -> f64 {
    let doubling = (bin / PER_DOUBLING).saturating_sub(1);
    ((bin - doubling * PER_DOUBLING) << doubling) as f64
}

/// The times that one or several [`LatencyWindow`] hold at one moment.
#[derive(Clone, Debug)]
pub struct Latencies {
    /// Cumulative count: operations in this bin and those before it.
    up_to: [f64; BINS],
}

impl Latencies {
    /// Times without any operation.
    pub fn none() -> Self {
        Self { up_to: [0.0; BINS] }
    }

    /// The times of all these histograms together.
    pub fn of<'a>(windows: impl IntoIterator<Item = &'a LatencyWindow>, now: Now) -> Self {
        // A period stores its number plus one.
        let current = number_of(now) + 1;
        let current_and_previous = current - 1..=current;

        let mut up_to = Self::none().up_to;
        for period in windows.into_iter().flat_map(|window| &window.periods) {
            if !current_and_previous.contains(&period.number.load(Relaxed)) {
                continue;
            }
            for (count, bin) in up_to.iter_mut().zip(&period.bins) {
                *count += f64::from(bin.load(Relaxed));
            }
        }

        for bin in 1..BINS {
            up_to[bin] += up_to[bin - 1];
        }
        Self { up_to }
    }

    /// The number of operations.
    pub fn count(&self) -> u64 {
        self.up_to[BINS - 1] as u64
    }

    /// The time in ms that this share (0 to 1) of the operations did not exceed. 0 if there are no operations.
    pub fn quantile_ms(&self, share: f64) -> f64 {
        let Some((bin, part)) = quantile_place(&self.up_to, share) else { return 0.0 };

        let width_us = begin_us(bin + 1) - begin_us(bin);
        let quantile_us = begin_us(bin) + width_us * part;
        quantile_us / 1e3
    }
}

/// Finds a quantile in a cumulative histogram. Returns the index of the bin that contains the quantile, and the
/// fraction (0 to 1) of that bin's samples that lie below it. `None` if that bin is empty.
pub fn quantile_place(up_to: &[f64], share: f64) -> Option<(usize, f64)> {
    let rank = share * up_to.last()?;
    let bin = up_to.partition_point(|&count| count < rank).min(up_to.len() - 1);
    let before = if bin == 0 { 0.0 } else { up_to[bin - 1] };

    if up_to[bin] > before {
        let fraction = (rank - before) / (up_to[bin] - before);
        Some((bin, fraction))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: f64) -> Duration {
        Duration::from_secs_f64(ms / 1e3)
    }

    #[test]
    fn every_time_has_its_bin() {
        for micros in (0..100_000).chain((100_000..16_700_000).step_by(997)) {
            let bin = bin_of(Duration::from_micros(micros));
            assert!((begin_us(bin)..begin_us(bin + 1)).contains(&(micros as f64)), "{micros} µs in {bin}");
            assert!(begin_us(bin + 1) - begin_us(bin) <= (micros as f64 / 8.0).max(1.0));
        }
        assert_eq!(bin_of(Duration::from_secs(1 << 40)), BINS - 1);
    }

    /// The distribution ends inside the last bin, so its last quantile is only accurate to an eighth.
    #[test]
    fn quantiles_are_right_within_a_hundredth_and_the_last_within_an_eighth() {
        let recent = LatencyWindow::default();
        (1..=10_000).for_each(|i| recent.record(Now::ZERO, ms(f64::from(i) / 100.0), 3));
        let times = Latencies::of([&recent], Now::ZERO);
        assert_eq!(times.count(), 30_000);
        for (share, within) in [(0.01, 0.01), (0.1, 0.01), (0.5, 0.01), (0.9, 0.01), (0.999, 0.125)] {
            let (found, right) = (times.quantile_ms(share), 100.0 * share);
            assert!((found - right).abs() < within * right + 0.01, "{share}: {found} ms, not {right}");
        }
    }

    #[test]
    fn of_nothing_there_is_nothing() {
        let times = Latencies::none();
        assert_eq!((times.count(), times.quantile_ms(0.5)), (0, 0.0));
    }

    #[test]
    fn several_are_added_up() {
        let (one, other) = (LatencyWindow::default(), LatencyWindow::default());
        one.record(Now::ZERO, ms(1.0), 10);
        other.record(Now::ZERO, ms(8.0), 30);
        let times = Latencies::of([&one, &other], Now::ZERO);
        assert_eq!(times.count(), 40);
        assert!(times.quantile_ms(0.24) < 1.2 && times.quantile_ms(0.26) > 7.6);
    }

    #[test]
    fn old_times_are_forgotten_with_and_without_new_ones() {
        let recent = LatencyWindow::default();
        let count = |now| Latencies::of([&recent], now).count();
        recent.record(Now::ZERO, ms(900.0), 5);
        recent.record(PERIOD, ms(1.0), 7);
        assert_eq!((count(PERIOD), LatencyWindow::window(PERIOD)), (12, PERIOD));
        assert_eq!(count(PERIOD * 2), 7);
        assert_eq!(count(PERIOD * 3), 0, "old times expire without new ones");
        recent.record(PERIOD * 4, ms(1.0), 2);
        assert_eq!(count(PERIOD * 4), 2, "the first period's place was cleared");
        assert_eq!(LatencyWindow::window(PERIOD * 4 + ms(5.0)), PERIOD + ms(5.0));
    }
}
