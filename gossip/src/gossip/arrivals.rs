//! The φ failure detector of Hayashibara et al. (2004), which tells how unlikely a peer's silence is, given the times
//! at which its earlier messages arrived. Gossip keeps one [`Arrivals`] for each member, and suspects a member whose φ
//! is high.
//!
//! φ is −log10 of the probability that an interval between two arrivals is longer than the present silence. For
//! example, φ = 3 means that one interval in a thousand is this long.
//!
//! The intervals are assumed to be normally distributed. Their mean and variance are exponentially weighted averages,
//! so each peer needs only two numbers instead of the paper's window of samples.

use std::time::Duration;

/// The weight of a new interval in the averages. After 30 further arrivals, an eighth of that weight is left.
const WEIGHT: f64 = 1.0 / 15.0;
/// An interval counts as at most this multiple of the mean. One long silence must not make the next one look normal.
const STRETCH_MAX: f64 = 3.0;
/// Above this exponent, 1 + eˣ is taken as eˣ.
const LARGE_EXPONENT: f64 = 30.0;

/// Statistics of the arrivals from one peer.
#[derive(Clone, Copy, Debug)]
pub struct Arrivals {
    /// The time of the last arrival, or the start if there was none.
    last: Duration,
    /// Whether anything has arrived yet.
    has_arrived: bool,
    /// The mean interval between two arrivals.
    mean_ms: f64,
    /// The variance of the intervals, in ms².
    variance: f64,
}

impl Arrivals {
    /// Starts at `now`, without an arrival. Arrivals are expected every `interval_ms`.
    pub fn new(interval_ms: f64, now: Duration) -> Self {
        let deviation_ms = interval_ms / 2.0;
        Self { last: now, has_arrived: false, mean_ms: interval_ms, variance: deviation_ms.powi(2) }
    }

    /// Records an arrival.
    pub fn arrived(&mut self, now: Duration) {
        let waited_ms = self.waited(now).as_secs_f64() * 1e3;
        let interval_ms = waited_ms.min(STRETCH_MAX * self.mean_ms.max(1.0));

        let difference = interval_ms - self.mean_ms;
        self.mean_ms += WEIGHT * difference;
        self.variance = (1.0 - WEIGHT) * (self.variance + WEIGHT * difference * difference);

        self.last = self.last.max(now);
        self.has_arrived = true;
    }

    /// The time since the last arrival. `None` if there was none.
    pub fn silence(&self, now: Duration) -> Option<Duration> {
        if self.has_arrived { Some(self.waited(now)) } else { None }
    }

    /// The time since the last arrival, or since the start if there was none.
    pub fn waited(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last)
    }

    /// φ at `now`. The standard deviation is taken as at least `deviation_min_ms`. Otherwise the first short delay of a
    /// very regular peer would look like a failure.
    pub fn phi(&self, now: Duration, deviation_min_ms: f64) -> f64 {
        let silence_ms = self.waited(now).as_secs_f64() * 1e3;
        let deviation_ms = self.variance.sqrt().max(deviation_min_ms).max(1.0);
        tail((silence_ms - self.mean_ms) / deviation_ms)
    }
}

/// −log10 of the probability that a normally distributed value is more than `y` standard deviations above the mean.
///
/// The formula and its coefficients are the logistic approximation of Bowling et al. (2009), by which that probability
/// is 1 / (1 + e^exponent).
fn tail(y: f64) -> f64 {
    let exponent = y * (1.5976 + 0.070_566 * y * y);

    // After a long silence the power would overflow, so its logarithm is computed directly.
    if exponent > LARGE_EXPONENT {
        return exponent / std::f64::consts::LN_10;
    }

    (1.0 + exponent.exp()).log10()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn steady(interval: u64, arrivals: u64) -> Arrivals {
        let mut all = Arrivals::new(150.0, ms(0));
        (1..=arrivals).for_each(|i| all.arrived(ms(i * interval)));
        all
    }

    #[test]
    fn phi_is_the_tail_of_the_normal_distribution() {
        // Tails of one in two, one in ten (1.2816 deviations) and one in a thousand (3.0902 deviations).
        for (y, phi) in [(0.0, 0.301), (1.2816, 1.0), (3.0902, 3.0)] {
            assert!((tail(y) - phi).abs() < 0.06, "{y}: {}", tail(y));
        }
        assert!(tail(50.0) > tail(40.0), "φ keeps rising where the tail is too small for a number");
    }

    #[test]
    fn silence_of_a_peer_that_is_heard_seven_times_a_second_is_suspicious_within_a_second() {
        let arrivals = steady(150, 100);
        assert!(arrivals.phi(ms(15_000 + 600), 120.0) < 8.0);
        assert!(arrivals.phi(ms(15_000 + 900), 120.0) > 8.0);
    }

    #[test]
    fn a_peer_that_is_heard_rarely_is_given_longer() {
        let arrivals = steady(5_000, 200);
        assert!(arrivals.phi(ms(1_000_000 + 5_500), 120.0) < 8.0);
        assert!(arrivals.phi(ms(1_000_000 + 6_000), 120.0) > 8.0);
    }

    #[test]
    fn one_long_silence_does_not_make_silence_usual() {
        let mut arrivals = steady(150, 100);
        arrivals.arrived(ms(15_000 + 3_600_000));
        assert!(arrivals.phi(ms(3_615_000 + 2_000), 120.0) > 8.0);
    }
}
