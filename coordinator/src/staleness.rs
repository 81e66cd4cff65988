//! Estimates how stale reads are when R + W ≤ N, with a Monte Carlo simulation. It is the WARS model of
//! "Probabilistically Bounded Staleness" (Bailis, Venkataraman, Franklin, Hellerstein and Stoica, VLDB 2012).
//!
//! As in the paper, the capitals W, A, R and S are delays in this file, and the quorum sizes are `r` and `w`. A *trial*
//! is one write and one later read, with four random delays for each replica:
//!
//! - The write reaches the replica after W, and its acknowledgement returns after another A.
//! - The read reaches the replica after R, and its response returns after another S.
//!
//! The client's write is acknowledged at the `w`-th smallest W + A. A read that begins t later is *fresh* if one of the
//! `r` replicas that it uses has the write when the read arrives: acknowledgement + t + R ≥ W. So each trial has a time
//! from which reads are fresh. The result is the distribution of that time over all trials.
//!
//! The model does no I/O. The caller supplies the delays and their randomness.

mod sorted;

use smallvec::SmallVec;

pub use sorted::Sorted;

/// The four one-way delays of one replica in one trial, in milliseconds, none negative.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Delays {
    /// W: from the start of the write until it can be read at the replica.
    pub write_ms: f64,
    /// A: from then until the coordinator has the acknowledgement.
    pub ack_ms: f64,
    /// R: from the start of the read until it reaches the replica.
    pub read_ms: f64,
    /// S: from then until the coordinator has the response.
    pub answer_ms: f64,
}

/// The replicas whose responses a read uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadsFrom {
    /// All replicas are asked, and the first r responses count. This is the model of the paper.
    Fastest,
    /// The r replicas with the lowest index are asked. [`Read`](crate::Read) does this, with its own replica first.
    Nearest,
}

/// The delays of many trials, from which every combination of r and w is evaluated.
#[derive(Clone, Debug)]
pub struct Trials {
    n: usize,
    /// `n` consecutive entries for each trial, one for each replica.
    delays: Vec<Delays>,
}

impl Trials {
    /// Draws the trials. For each, `draw` fills in the delays of the `n` replicas (at least 1), in the order in which
    /// the reader would ask them.
    pub fn draw(n: usize, count: usize, mut draw: impl FnMut(&mut [Delays])) -> Self {
        let mut delays = vec![Delays::default(); n * count];
        for trial in delays.chunks_exact_mut(n) {
            draw(trial);
        }
        Self { n, delays }
    }

    /// Returns how soon a read from `r` replicas sees a write to `w` replicas. Both are from 1 to n.
    pub fn staleness(&self, r: usize, w: usize, reads_from: ReadsFrom) -> Staleness {
        Staleness(self.measure_trials(|trial| fresh_from_ms(trial, r, w, reads_from)))
    }

    /// Returns the latencies of a read with r, in ms.
    pub fn read_latency(&self, r: usize, reads_from: ReadsFrom) -> Sorted {
        self.measure_trials(|trial| {
            let replicas = replicas_read(trial, r, reads_from);
            replicas.iter().map(Delays::read_trip_ms).fold(0.0, f64::max)
        })
    }

    /// Returns the latencies of a write with w, in ms.
    pub fn write_latency(&self, w: usize) -> Sorted {
        self.measure_trials(|trial| acknowledged_ms(trial, w))
    }

    fn measure_trials(&self, measure: impl FnMut(&[Delays]) -> f64) -> Sorted {
        let trials = self.delays.chunks_exact(self.n);
        Sorted::new(trials.map(measure).collect())
    }
}

impl Delays {
    fn write_trip_ms(&self) -> f64 {
        self.write_ms + self.ack_ms
    }

    fn read_trip_ms(&self) -> f64 {
        self.read_ms + self.answer_ms
    }
}

/// The time from a write's acknowledgement until reads see it, over all trials.
#[derive(Clone, Debug)]
pub struct Staleness(Sorted);

impl Staleness {
    /// Returns the probability that a read sees the write if it begins `t_ms` after the acknowledgement.
    pub fn p_consistent(&self, t_ms: f64) -> f64 {
        self.0.share_up_to(t_ms)
    }

    /// Returns the least `t_ms` at which a read sees the write with probability `p`, or 0 if it does at once.
    pub fn consistent_after_ms(&self, p: f64) -> f64 {
        self.0.quantile(p).max(0.0)
    }
}

/// Returns how long after the acknowledgement a read must begin to be fresh in this trial, in ms. If the result is
/// negative, every read is fresh.
///
/// With r + w > n the result is never positive. The read then uses a replica that has acknowledged the write, and that
/// replica's W is at most the time of the acknowledgement. This holds in floating point too, because a sum is never
/// rounded below its larger part.
pub fn fresh_from_ms(trial: &[Delays], r: usize, w: usize, reads_from: ReadsFrom) -> f64 {
    let acknowledged = acknowledged_ms(trial, w);
    let replica_fresh_from = |delays: &Delays| (delays.write_ms - acknowledged) - delays.read_ms;

    // One fresh replica is enough, so the earliest one decides.
    let replicas = replicas_read(trial, r, reads_from);
    replicas.iter().map(replica_fresh_from).fold(f64::INFINITY, f64::min)
}

/// Returns the time at which the coordinator has `w` acknowledgements.
fn acknowledged_ms(trial: &[Delays], w: usize) -> f64 {
    let mut trips: SmallVec<f64, 7> = trial.iter().map(Delays::write_trip_ms).collect();
    trips.sort_unstable_by(f64::total_cmp);
    trips[w - 1]
}

/// Returns the delays of the `r` replicas whose responses the read uses.
fn replicas_read(trial: &[Delays], r: usize, reads_from: ReadsFrom) -> SmallVec<Delays, 7> {
    let mut used = SmallVec::from(trial);
    if reads_from == ReadsFrom::Fastest {
        used.sort_unstable_by(|one: &Delays, other| one.read_trip_ms().total_cmp(&other.read_trip_ms()));
    }
    used.truncate(r);
    used
}

/// Returns the probability that a read misses each of the last k writes (k-staleness in the paper).
///
/// The formula is (C(n−w, r) / C(n, r))^k. It assumes that each write picks its w replicas anew and never spreads
/// beyond them, so it is an upper bound for every real system.
pub fn p_misses_last(n: u32, r: u32, w: u32, k: u32) -> f64 {
    // The probability that the next replica lacks the write, after the read has picked `picked` that lack it.
    let p_next_lacks = |picked: u32| f64::from(n.saturating_sub(w + picked)) / f64::from(n - picked);
    let p_misses_one: f64 = (0..r).map(p_next_lacks).product();
    p_misses_one.powi(k as i32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn delays([write_ms, ack_ms, read_ms, answer_ms]: [f64; 4]) -> Delays {
        Delays { write_ms, ack_ms, read_ms, answer_ms }
    }

    /// The write is acknowledged at 3 with w = 1 and at 6 with w = 2. The second replica answers reads first.
    fn trial() -> [Delays; 3] {
        [delays([5.0, 1.0, 1.0, 1.0]), delays([9.0, 3.0, 0.5, 0.5]), delays([2.0, 1.0, 4.0, 1.0])]
    }

    #[test]
    fn a_trial_by_hand() {
        let fresh = |r, w, reads_from| fresh_from_ms(&trial(), r, w, reads_from);
        assert_eq!(fresh(1, 1, ReadsFrom::Nearest), 5.0 - 3.0 - 1.0);
        assert_eq!(fresh(1, 1, ReadsFrom::Fastest), 9.0 - 3.0 - 0.5);
        assert_eq!(fresh(2, 1, ReadsFrom::Fastest), 5.0 - 3.0 - 1.0, "the fresher replica counts");
        assert_eq!(fresh(1, 2, ReadsFrom::Nearest), 5.0 - 6.0 - 1.0, "fresh at once");
        assert_eq!(fresh(3, 1, ReadsFrom::Nearest), 2.0 - 3.0 - 4.0);
    }

    #[test]
    fn latencies_are_of_those_that_are_waited_for() {
        let trials = Trials::draw(3, 1, |replicas| replicas.copy_from_slice(&trial()));
        assert_eq!([1, 2, 3].map(|w| trials.write_latency(w).quantile(1.0)), [3.0, 6.0, 12.0]);
        assert_eq!([1, 2, 3].map(|r| trials.read_latency(r, ReadsFrom::Fastest).quantile(1.0)), [1.0, 2.0, 5.0]);
        assert_eq!([1, 2, 3].map(|r| trials.read_latency(r, ReadsFrom::Nearest).quantile(1.0)), [2.0, 2.0, 5.0]);
    }

    #[test]
    fn half_of_the_reads_are_fresh_after_the_median() {
        let mut age = 0.0;
        let trials = Trials::draw(1, 100, |replicas| {
            age += 1.0;
            replicas[0] = Delays { write_ms: age, ..Delays::default() };
        });
        // With one replica the write is acknowledged as soon as it can be read.
        let staleness = trials.staleness(1, 1, ReadsFrom::Nearest);
        assert_eq!((staleness.p_consistent(0.0), staleness.consistent_after_ms(0.999)), (1.0, 0.0));
        let mut age = 0.0;
        let trials = Trials::draw(2, 100, |replicas| {
            age += 1.0;
            replicas.copy_from_slice(&[Delays { write_ms: age, ..Delays::default() }, Delays::default()]);
        });
        let staleness = trials.staleness(1, 1, ReadsFrom::Nearest);
        assert_eq!(staleness.p_consistent(50.0), 0.5);
        assert_eq!((staleness.consistent_after_ms(0.5), staleness.consistent_after_ms(0.999)), (50.0, 100.0));
    }

    /// Returns how often a set of w replicas and a set of r replicas have none in common, over all pairs of sets.
    fn misses_by_count(n: u32, r: u32, w: u32) -> f64 {
        let sets = |size: u32| (0_u32..1 << n).filter(move |set| set.count_ones() == size);
        let pairs = || sets(w).flat_map(|written| sets(r).map(move |read| written & read == 0));
        pairs().filter(|&missed| missed).count() as f64 / pairs().count() as f64
    }

    #[test]
    fn the_closed_form_counts_sets() {
        for n in 1..=7 {
            for (r, w) in (1..=n).flat_map(|r| (1..=n).map(move |w| (r, w))) {
                let (counted, closed) = (misses_by_count(n, r, w), p_misses_last(n, r, w, 1));
                assert!((counted - closed).abs() < 1e-12, "n {n}, r {r}, w {w}: {counted}, {closed}");
                assert!((p_misses_last(n, r, w, 3) - counted.powi(3)).abs() < 1e-12);
            }
        }
    }

    proptest! {
        /// With R + W > N a read sees every acknowledged write, whatever the delays are.
        #[test]
        fn overlapping_quorums_are_fresh_at_once(
            drawn in prop::collection::vec(prop::array::uniform4(0.0_f64..1e3), 1..=7),
            r in 1_usize..=7, w in 1_usize..=7, fastest: bool,
        ) {
            let trial: Vec<_> = drawn.into_iter().map(delays).collect();
            let n = trial.len();
            let (r, w) = (r.min(n), w.min(n));
            let reads_from = if fastest { ReadsFrom::Fastest } else { ReadsFrom::Nearest };
            prop_assert!(r + w <= n || fresh_from_ms(&trial, r, w, reads_from) <= 0.0);
        }

        /// A read never becomes staler if it uses more replicas, or if the write waits for more.
        #[test]
        fn more_is_fresher(
            drawn in prop::collection::vec(prop::array::uniform4(0.0_f64..1e3), 2..=7), hears_fastest: bool,
        ) {
            let trial: Vec<_> = drawn.into_iter().map(delays).collect();
            let reads_from = if hears_fastest { ReadsFrom::Fastest } else { ReadsFrom::Nearest };
            for q in 2..=trial.len() {
                let fresh = |r, w| fresh_from_ms(&trial, r, w, reads_from);
                prop_assert!(fresh(q, 1) <= fresh(q - 1, 1) && fresh(1, q) <= fresh(1, q - 1));
            }
        }
    }
}
