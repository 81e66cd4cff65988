//! Measures the [pace](rondo_coordinator::pace) of this node and of its peers.
//!
//! The batches of reads and of writes provide the samples of a peer. Probes add some only while a request is late, so a cluster that
//! is quick or idle pays nothing.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::Now;
use rondo_storage::store::Store;
use tokio::time::Instant;

use crate::TrafficClass;

/// The slowest sample of each period is kept.
const PERIOD: Duration = Duration::from_millis(200);
/// For how many periods a sample counts.
const PERIODS: usize = 16;
/// The time without a sample after which a probe is worth its cost.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time between two calls of [`OwnPace::note_running`] in a process that has its CPU.
const RUNNING_INTERVAL: Duration = Duration::from_millis(50);

/// What takes its time. A slow disk delays only the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Answer,
    Sync,
}

impl Work {
    pub(crate) const ALL: [Self; 2] = [Self::Answer, Self::Sync];

    /// The class whose batches measure it.
    pub(crate) fn class(self) -> TrafficClass {
        match self {
            Self::Answer => TrafficClass::Read,
            Self::Sync => TrafficClass::Write,
        }
    }
}

/// The last times that one node took for one kind of work.
#[derive(Debug, Default)]
pub(crate) struct Pace(Mutex<Samples>);

#[derive(Debug, Default)]
struct Samples {
    /// When the last one ended, and how long it took.
    latest: Option<(Now, Duration)>,
    /// The number of a period, and its slowest sample.
    slowest: [(u64, Duration); PERIODS],
    probed_at: Option<Now>,
}

impl Pace {
    /// Notes work that has ended now. Never waits: a sample may be lost.
    pub(crate) fn note(&self, took: Duration, now: Now) {
        let Some(mut samples) = self.0.try_lock() else { return };
        samples.latest = Some((now, took));
        let slowest = &mut samples.slowest[period(now) as usize % PERIODS];
        *slowest = (period(now), took).max(*slowest);
    }

    /// The latest sample, the slowest one of this period and the last, or a time that has occurred in two periods. So a single stall
    /// is soon forgotten, but a node that is short of CPU stays slow between its stalls. `None` without a recent sample.
    pub(crate) fn at(&self, now: Now) -> Option<Duration> {
        let (samples, is_recent) = (self.0.lock(), |number: u64| number + PERIODS as u64 > period(now));
        let (_, latest) = samples.latest.filter(|(at, _)| is_recent(period(*at)))?;
        let mut times = samples.slowest.map(|(number, took)| if is_recent(number) { took } else { Duration::ZERO });
        times.sort_unstable();
        let of_late = samples.slowest.iter().filter(|(number, _)| number + 1 >= period(now)).map(|(_, took)| *took);
        Some(of_late.fold(latest.max(times[PERIODS - 2]), Duration::max))
    }

    /// The time that some work has taken in each of the last three periods. `None` if one of them has no sample.
    pub(crate) fn sustained(&self, now: Now) -> Option<Duration> {
        let samples = self.0.lock();
        let slowest_before = |periods| {
            let number = period(now).checked_sub(periods)?;
            let (stored, took) = samples.slowest[number as usize % PERIODS];
            (stored == number).then_some(took)
        };
        (0..3).map(slowest_before).min().flatten()
    }

    pub(crate) fn latest(&self) -> Option<Duration> {
        self.0.lock().latest.map(|(_, took)| took)
    }

    /// Whether the caller is to send a probe.
    pub(crate) fn claim_probe(&self, now: Now) -> bool {
        let mut samples = self.0.lock();
        let last = samples.probed_at.max(samples.latest.map(|(at, _)| at));
        let is_due = last.is_none_or(|last| now >= last + PROBE_INTERVAL);
        if is_due {
            samples.probed_at = Some(now);
        }
        is_due
    }
}

fn period(now: Now) -> u64 {
    (now.as_millis() / PERIOD.as_millis()) as u64
}

/// The pace of this node. If it is slow itself, it cannot blame another one for being as slow.
#[derive(Debug)]
pub(crate) struct OwnPace {
    origin: Instant,
    paces: [Pace; 2],
    /// When the process was last known to run.
    ran_at: Mutex<Option<Now>>,
    /// When the sync began that is being measured.
    syncing_since: Mutex<Option<Now>>,
}

impl OwnPace {
    pub(crate) fn new(origin: Instant) -> Arc<Self> {
        Arc::new(Self { origin, paces: Default::default(), ran_at: Mutex::default(), syncing_since: Mutex::default() })
    }

    /// Work that is under way counts with the time that it has taken so far.
    pub(crate) fn of(&self, work: Work) -> Duration {
        let now = self.origin.elapsed();
        let since = match work {
            Work::Answer => self.ran_at.lock().map(|at| at + RUNNING_INTERVAL),
            Work::Sync => *self.syncing_since.lock(),
        };
        let so_far = since.map(|since| now.saturating_sub(since));
        so_far.max(self.paces[work as usize].at(now)).unwrap_or_default()
    }

    /// Notes how long the process has had to wait for the CPU since the last call.
    pub(crate) fn note_running(&self) {
        let now = self.origin.elapsed();
        let mut ran_at = self.ran_at.lock();
        if let Some(before) = ran_at.replace(now) {
            self.paces[Work::Answer as usize].note(now.saturating_sub(before + RUNNING_INTERVAL), now);
        }
    }

    /// Measures a sync, unless that was done lately.
    pub(crate) fn probe(self: &Arc<Self>, store: &Store) {
        let began = self.origin.elapsed();
        {
            let mut since = self.syncing_since.lock();
            if since.is_some() || !self.paces[Work::Sync as usize].claim_probe(began) {
                return;
            }
            *since = Some(began);
        }
        let this = self.clone();
        let synced = Box::new(move |_| {
            let now = this.origin.elapsed();
            this.paces[Work::Sync as usize].note(now.saturating_sub(began), now);
            *this.syncing_since.lock() = None;
        });
        if store.sync(synced).is_err() {
            *self.syncing_since.lock() = None;
        }
    }
}

/// The pace that most of these nodes have or exceed. With an even number, the quicker half decides.
pub(crate) fn of_most(paces: impl Iterator<Item = Duration>) -> Duration {
    let mut paces = Vec::from_iter(paces);
    paces.sort_unstable();
    paces.get(paces.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn one_stall_is_forgotten_soon_and_several_after_a_while() {
        let pace = Pace::default();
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
        let pace = Pace::default();
        let sustained =
            [(40, 1_000), (900, 1_200), (45, 1_400), (1, 1_401), (2, 1_600), (50, 2_000)].map(|(took, at)| {
                pace.note(ms(took), ms(at));
                pace.sustained(ms(at))
            });
        assert_eq!(sustained, [None, None, Some(ms(40)), Some(ms(40)), Some(ms(2)), None]);
    }

    #[test]
    fn late_requests_share_a_probe_and_need_none_beside_other_work() {
        let pace = Pace::default();
        assert_eq!([0, 1, 249, 250].map(|at| pace.claim_probe(ms(at))), [true, false, false, true]);
        pace.note(ms(1), ms(400));
        assert_eq!([600, 650].map(|at| pace.claim_probe(ms(at))), [false, true]);
    }

    #[test]
    fn a_few_slow_nodes_set_no_pace() {
        let most = |paces: &[u64]| of_most(paces.iter().copied().map(ms)).as_millis();
        assert_eq!([&[][..], &[400], &[400, 1], &[400, 1, 300], &[1, 400, 2]].map(most), [0, 400, 1, 300, 2]);
    }
}
