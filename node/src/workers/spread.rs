//! How many of the workers serve connections.
//!
//! Each worker has its own queues to the peers. The same load on more workers thus makes smaller batches and more wake-ups, which
//! can double the CPU time of a request. So a node uses as few workers as keep up with ease. If in doubt, it uses more.

use std::time::Duration;

/// A worker reports its load this often.
const WINDOW: Duration = Duration::from_millis(100);
/// Above this load of one worker, the number of workers doubles. The mean would hide that a few connections make all the load.
const BUSY: f64 = 0.7;
/// Below this load of each worker, their number is halved. Two such loads together are not [`BUSY`].
const QUIET: f64 = 0.3;
/// For how long all workers must be quiet.
const QUIET_FOR: Duration = Duration::from_millis(500);
/// A step that takes this much CPU time holds up the other connections of its worker noticeably.
const SLOW_STEP: Duration = Duration::from_millis(10);
/// After a slow step, all workers serve for this many times as long. So slow steps hold up everyone for a hundredth of the time at most.
const SPREAD_FACTOR: u32 = 100;
const SPREAD_MAX: Duration = Duration::from_secs(60);

/// What a worker has measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Report {
    /// The share of its capacity that it has used in a window.
    Load(f64),
    /// It has worked for this long without turning to a connection.
    SlowStep(Duration),
}

/// The number of workers in use. Times count from the start of the workers.
#[derive(Debug)]
pub(super) struct Spread {
    workers: usize,
    in_use: usize,
    /// The number does not double before this time, because a report may be about the time before the last doubling.
    grows_from: Duration,
    shrinks_from: Duration,
}

impl Spread {
    pub(super) fn new(workers: usize) -> Self {
        Self { workers, in_use: 1, grows_from: Duration::ZERO, shrinks_from: Duration::ZERO }
    }

    /// Takes the report of any worker, and returns how many are in use from now on.
    pub(super) fn on_report(&mut self, report: Report, now: Duration) -> usize {
        match report {
            Report::SlowStep(took) => self.keep(self.workers, now + (took * SPREAD_FACTOR).min(SPREAD_MAX)),
            Report::Load(load) if load > BUSY && now >= self.grows_from => {
                self.grows_from = now + WINDOW;
                self.keep(self.workers.min(self.in_use * 2), now + QUIET_FOR);
            }
            Report::Load(load) if load >= QUIET => self.keep(self.in_use, now + QUIET_FOR),
            Report::Load(_) if now >= self.shrinks_from => self.keep(self.in_use.div_ceil(2), now + QUIET_FOR),
            Report::Load(_) => {}
        }
        self.in_use
    }

    fn keep(&mut self, in_use: usize, until: Duration) {
        (self.in_use, self.shrinks_from) = (in_use, self.shrinks_from.max(until));
    }
}

/// The clocks of a worker at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub(super) now: Duration,
    /// The CPU time of its thread. A worker that waits for a core is not busy, because further workers would wait too.
    pub(super) worked: Duration,
}

/// Turns the readings of one worker into reports.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Meter {
    latest: Reading,
    window_began: Reading,
}

impl Meter {
    /// A reading takes a system call, so there is at most one in this time.
    const INTERVAL: Duration = Duration::from_millis(1);

    pub(super) fn new(first: Reading) -> Self {
        Self { latest: first, window_began: first }
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.latest.now + Self::INTERVAL
    }

    /// `take_strain` returns the load of all else that a worker can run out of, since its last call.
    pub(super) fn on_reading(&mut self, reading: Reading, take_strain: impl FnOnce() -> f64) -> Option<Report> {
        let step = reading.worked.saturating_sub(self.latest.worked);
        self.latest = reading;
        if step >= SLOW_STEP {
            return Some(Report::SlowStep(step));
        }
        let window = reading.now.saturating_sub(self.window_began.now);
        if window < WINDOW {
            return None;
        }
        let worked = reading.worked.saturating_sub(self.window_began.worked);
        self.window_began = reading;
        Some(Report::Load(worked.div_duration_f64(window).max(take_strain())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Workers with a core each, in virtual time.
    struct Node {
        spread: Spread,
        meters: Vec<Meter>,
        now: Duration,
        strain: f64,
    }

    impl Node {
        fn new(workers: usize) -> Self {
            let meters = vec![Meter::default(); workers];
            Self { spread: Spread::new(workers), meters, now: Duration::ZERO, strain: 0.0 }
        }

        fn work(&mut self, worker: usize, time: Duration) {
            let meter = &mut self.meters[worker];
            let reading = Reading { now: self.now, worked: meter.latest.worked + time };
            if let Some(report) = meter.on_reading(reading, || self.strain) {
                self.spread.on_report(report, self.now);
            }
        }

        /// Lets each connection ask for its share of a core. Returns each number of workers that was in use.
        fn run(&mut self, milliseconds: u32, connections: &[f64]) -> Vec<usize> {
            let mut numbers = vec![self.spread.in_use];
            for _ in 0..milliseconds {
                self.now += MS;
                let mut loads = vec![0.0; self.meters.len()];
                connections.iter().enumerate().for_each(|(number, load)| loads[number % self.spread.in_use] += load);
                loads.into_iter().enumerate().for_each(|(worker, load)| self.work(worker, MS.mul_f64(load).min(MS)));
                numbers.push(self.spread.in_use);
            }
            numbers.dedup();
            numbers
        }
    }

    #[test]
    fn connections_that_were_idle_spread_under_a_full_load_and_gather_after_it() {
        for (workers, up, down) in [(8, [1, 2, 4, 8], [8, 4, 2, 1]), (6, [1, 2, 4, 6], [6, 3, 2, 1])] {
            let mut node = Node::new(workers);
            assert_eq!(node.run(1_000, &[0.0; 64]), [1]);
            assert_eq!(node.run(300, &[1.0; 64]), up);
            assert_eq!(node.run(2_000, &[1.0; 64]), [workers]);
            assert_eq!(node.run(2_000, &[0.001; 64]), down);
        }
    }

    #[test]
    fn a_steady_load_keeps_the_workers_that_it_needs() {
        for (cores, needed) in [(0.2, 1), (0.65, 1), (0.75, 2), (1.3, 2), (1.5, 4), (3.0, 8)] {
            let (mut node, connections) = (Node::new(8), [cores / 64.0; 64]);
            node.run(500, &connections);
            assert_eq!(node.run(5_000, &connections), [needed], "{cores} cores");
        }
    }

    #[test]
    fn two_heavy_connections_get_a_core_each() {
        let mut node = Node::new(8);
        assert_eq!(node.run(5_000, &[0.5, 0.0, 0.0, 0.0, 0.5]), [1, 2, 4, 8]);
    }

    #[test]
    fn full_batches_spread_connections_although_no_core_is_busy() {
        let mut node = Node { strain: 1.0, ..Node::new(8) };
        assert_eq!(node.run(5_000, &[0.001; 64]), [1, 2, 4, 8]);
    }

    #[test]
    fn a_slow_step_spreads_connections_at_once_and_for_a_hundred_times_as_long() {
        let mut node = Node::new(8);
        node.now += 30 * MS;
        node.work(0, 30 * MS);
        assert_eq!(node.run(2_990, &[0.001; 64]), [8]);
        assert_eq!(node.run(1_500, &[0.001; 64]), [8, 4, 2, 1]);
    }
}
