//! Estimates the *pace* of a node: how long it takes at present for some kind of work, such as answering a read or
//! syncing its disk.
//!
//! A node counts as late only if it takes far longer than the pace of the others. So when all nodes are slow, time
//! limits grow, and no node is blamed (docs/internals/health.md#slow-nodes).
//!
//! [`RecentTimes`] divides time into *periods* of 200 ms, and keeps the slowest sample of each period for about three
//! seconds. A *sample* is how long one piece of work took.
//!
//! `Duration` has two uses here. `now` and `ended_at` are instants on this process's monotonic clock. `took` and the
//! paces are lengths of time.

use std::time::Duration;

/// The length of a period.
const PERIOD: Duration = Duration::from_millis(200);
/// For how many periods a sample counts.
const PERIODS: usize = 16;
/// How many periods in a row `RecentTimes::sustained` looks at.
const SUSTAINED_PERIODS: u64 = 3;

/// The recent times that one node took for one kind of work.
#[derive(Clone, Debug, Default)]
pub struct RecentTimes {
    latest: Option<LatestWork>,
    /// A ring buffer with the slowest sample of each period. A slot keeps an old period's sample until it is
    /// overwritten.
    slowest: [PeriodSample; PERIODS],
}

/// The work that has ended last.
#[derive(Clone, Copy, Debug)]
struct LatestWork {
    ended_at: Duration,
    took: Duration,
}

/// A sample and the number of its period. The greater of two is the one from the later period, or else the slower one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct PeriodSample {
    period: u64,
    took: Duration,
}

impl RecentTimes {
    /// Notes work that has ended now.
    pub fn note(&mut self, took: Duration, now: Duration) {
        self.latest = Some(LatestWork { ended_at: now, took });

        let period = period_of(now);
        let slowest = &mut self.slowest[slot_of(period)];
        *slowest = PeriodSample { period, took }.max(*slowest);
    }

    /// The pace at `now`, or `None` if the last 16 periods have no sample. It is the longest of:
    ///
    /// - the latest sample,
    /// - the slowest sample of the current period and of the previous one,
    /// - the slowest sample of the *second* slowest of the 16 periods.
    ///
    /// So a single stall is soon forgotten, but a node that is short of CPU stays slow between its stalls. For example:
    ///
    /// ```text
    /// slowest sample of each period, in ms     pace
    /// (the current period is last)
    ///   5    5    5    5  300    5             300   the stall was in the previous period
    ///   5  300    5    5    5    5               5   one older stall is ignored
    ///   5  300    5  200    5    5             200   of two older stalls, the shorter one counts
    /// ```
    pub fn at(&self, now: Duration) -> Option<Duration> {
        let current = period_of(now);
        let is_recent = |period: u64| period + PERIODS as u64 > current;

        let latest = self.latest?;
        if !is_recent(period_of(latest.ended_at)) {
            return None;
        }

        // Find the second slowest period. Slots that still hold an older period count as zero.
        let mut times = self.slowest.map(|sample| if is_recent(sample.period) { sample.took } else { Duration::ZERO });
        times.sort_unstable();
        let recurring = times[PERIODS - 2];

        let mut pace = latest.took.max(recurring);
        for sample in &self.slowest {
            let is_current_or_previous = sample.period + 1 >= current;
            if is_current_or_previous {
                pace = pace.max(sample.took);
            }
        }
        Some(pace)
    }

    /// The delay that was reached in every one of the last three periods, including the current one: 40 ms if their
    /// slowest samples took 90, 40 and 70 ms. `None` if one of them has no sample.
    pub fn sustained(&self, now: Duration) -> Option<Duration> {
        let current = period_of(now);

        let mut sustained = Duration::MAX;
        for periods_ago in 0..SUSTAINED_PERIODS {
            let period = current.checked_sub(periods_ago)?;
            let sample = self.slowest[slot_of(period)];
            if sample.period != period {
                return None;
            }
            sustained = sustained.min(sample.took);
        }
        Some(sustained)
    }

    /// When the last work ended.
    pub fn latest_at(&self) -> Option<Duration> {
        self.latest.map(|latest| latest.ended_at)
    }

    /// How long the last work took.
    pub fn latest(&self) -> Option<Duration> {
        self.latest.map(|latest| latest.took)
    }
}

/// The number of the period that contains `time`.
fn period_of(time: Duration) -> u64 {
    (time.as_millis() / PERIOD.as_millis()) as u64
}

/// The index of a period in the ring buffer.
fn slot_of(period: u64) -> usize {
    period as usize % PERIODS
}

/// The median of several nodes' paces, which a few slow nodes cannot raise. With an even number of paces, it is the
/// quicker of the two in the middle. Zero if there are none.
pub fn median(paces: impl Iterator<Item = Duration>) -> Duration {
    let mut paces = Vec::from_iter(paces);
    paces.sort_unstable();

    let middle = paces.len().saturating_sub(1) / 2;
    paces.get(middle).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn one_stall_is_forgotten_soon_and_several_after_a_while() {
        let mut pace = RecentTimes::default();
        assert_eq!(pace.at(ms(0)), None);
        pace.note(ms(900), ms(1_000));
        assert_eq!(pace.at(ms(1_000)), Some(ms(900)));
        pace.note(ms(1), ms(1_001));
        assert_eq!([1_399, 1_400].map(|at| pace.at(ms(at))), [Some(ms(900)), Some(ms(1))]);
        pace.note(ms(300), ms(2_000));
        pace.note(ms(1), ms(2_001));
        assert_eq!([3_000, 5_000, 6_000].map(|at| pace.at(ms(at))), [Some(ms(300)), Some(ms(1)), None]);
    }

    #[test]
    fn a_time_is_sustained_only_if_it_recurs_in_each_period() {
        let mut pace = RecentTimes::default();
        let sustained =
            [(40, 1_000), (900, 1_200), (45, 1_400), (1, 1_401), (2, 1_600), (50, 2_000)].map(|(took, at)| {
                pace.note(ms(took), ms(at));
                pace.sustained(ms(at))
            });
        assert_eq!(sustained, [None, None, Some(ms(40)), Some(ms(40)), Some(ms(2)), None]);
    }

    #[test]
    fn a_few_slow_nodes_set_no_pace() {
        let most = |paces: &[u64]| median(paces.iter().copied().map(ms)).as_millis();
        assert_eq!([&[][..], &[400], &[400, 1], &[400, 1, 300], &[1, 400, 2]].map(most), [0, 400, 1, 300, 2]);
    }
}
