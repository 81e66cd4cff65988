//! Decides how many of the worker threads serve connections.
//!
//! Each worker has its own queues to the peers. The same load on more workers therefore makes smaller batches and more
//! wake-ups, which can double the CPU time of a request. So a node uses the fewest workers that keep up easily. If in
//! doubt, it uses more.
//!
//! Each worker has a [`LoadMeter`], which turns samples of its clocks into reports. The reports of all workers go to one
//! [`Spread`], which doubles or halves the number in use. Neither reads a clock: `placement.rs` passes the times in.
//!
//! A *step* is the work that a worker does between two samples. Samples are taken when connections are polled, so a
//! slow step means that the worker's other connections have had to wait. One slow step puts all workers to use.

use std::time::Duration;

/// A worker reports its load this often.
const WINDOW: Duration = Duration::from_millis(100);
/// If any one worker's load is above this, the number of workers doubles. The mean load is not used, because it would
/// hide that a few connections cause all the load.
const BUSY: f64 = 0.7;
/// If every worker's load is below this, the number of workers is halved. Twice this load is still below [`BUSY`], so
/// the number does not double again at once.
const QUIET: f64 = 0.3;
/// How long all workers must be quiet before their number is halved.
const QUIET_FOR: Duration = Duration::from_millis(500);
/// A step that takes this much CPU time holds up the other connections of its worker noticeably.
const SLOW_STEP: Duration = Duration::from_millis(10);
/// After a slow step, all workers stay in use for this many times as long as the step took, up to [`SPREAD_MAX`].
///
/// For example, a step of 20 ms keeps them in use for 2 s. A further slow step in that time delays only one worker's
/// share of the connections, so all connections are held up together for at most 20 ms in 2 s.
const SPREAD_FACTOR: u32 = 100;
const SPREAD_MAX: Duration = Duration::from_secs(60);

/// What a worker has measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum LoadReport {
    /// The share of its capacity that the worker has used in the last [`WINDOW`], where 1 is all of it.
    Load(f64),
    /// The worker has used this much CPU time without turning to another connection.
    SlowStep(Duration),
}

/// The number of workers in use, and when it may change next. Times count from the start of the workers.
#[derive(Debug)]
pub(super) struct Spread {
    /// The number of workers that exist.
    workers: usize,
    in_use: usize,
    /// The number does not double before this time, because a report may cover the time before the last doubling.
    may_grow_at: Duration,
    /// The number is not halved before this time. Every report that is not quiet postpones it.
    may_shrink_at: Duration,
}

impl Spread {
    pub(super) fn new(workers: usize) -> Self {
        Self { workers, in_use: 1, may_grow_at: Duration::ZERO, may_shrink_at: Duration::ZERO }
    }

    /// Takes a report from any worker, and returns how many workers are in use from now on.
    pub(super) fn on_report(&mut self, report: LoadReport, now: Duration) -> usize {
        match report {
            LoadReport::SlowStep(took) => {
                let spread_for = (took * SPREAD_FACTOR).min(SPREAD_MAX);
                self.in_use = self.workers;
                self.postpone_shrinking(now + spread_for);
            }
            LoadReport::Load(load) => self.on_load(load, now),
        }
        self.in_use
    }

    fn on_load(&mut self, load: f64, now: Duration) {
        if load > BUSY && now >= self.may_grow_at {
            self.in_use = self.workers.min(self.in_use * 2);
            self.may_grow_at = now + WINDOW;
            self.postpone_shrinking(now + QUIET_FOR);
        } else if load >= QUIET {
            self.postpone_shrinking(now + QUIET_FOR);
        } else if now >= self.may_shrink_at {
            self.in_use = self.in_use.div_ceil(2);
            self.postpone_shrinking(now + QUIET_FOR);
        }
    }

    fn postpone_shrinking(&mut self, until: Duration) {
        self.may_shrink_at = self.may_shrink_at.max(until);
    }
}

/// The clocks of a worker at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClockSample {
    /// The time since the workers started.
    pub(super) now: Duration,
    /// The CPU time of the worker's thread so far. Time spent waiting for a core does not count as load, because
    /// further workers would wait for a core too.
    pub(super) worked: Duration,
}

/// Turns the clock samples of one worker into reports.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoadMeter {
    latest: ClockSample,
    window_began: ClockSample,
}

impl LoadMeter {
    /// The shortest time between two samples, each of which costs a system call.
    const INTERVAL: Duration = Duration::from_millis(1);

    pub(super) fn new(first: ClockSample) -> Self {
        Self { latest: first, window_began: first }
    }

    /// Whether it is time for another sample.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.latest.now + Self::INTERVAL
    }

    /// Records a sample. Returns a report if the last step was slow, or if a window has ended.
    ///
    /// A worker can run out of more than CPU time, such as room in its batches to peers. `take_strain` returns the
    /// greatest share of any such resource that the worker has used since the last call.
    pub(super) fn on_sample(&mut self, sample: ClockSample, take_strain: impl FnOnce() -> f64) -> Option<LoadReport> {
        let step = sample.worked.saturating_sub(self.latest.worked);
        self.latest = sample;
        if step >= SLOW_STEP {
            return Some(LoadReport::SlowStep(step));
        }

        let window = sample.now.saturating_sub(self.window_began.now);
        if window < WINDOW {
            return None;
        }

        let worked = sample.worked.saturating_sub(self.window_began.worked);
        self.window_began = sample;

        let cpu_load = worked.div_duration_f64(window);
        Some(LoadReport::Load(cpu_load.max(take_strain())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Workers with a core each, in virtual time.
    struct Node {
        spread: Spread,
        meters: Vec<LoadMeter>,
        now: Duration,
        strain: f64,
    }

    impl Node {
        fn new(workers: usize) -> Self {
            let meters = vec![LoadMeter::default(); workers];
            Self { spread: Spread::new(workers), meters, now: Duration::ZERO, strain: 0.0 }
        }

        fn work(&mut self, worker: usize, time: Duration) {
            let meter = &mut self.meters[worker];
            let sample = ClockSample { now: self.now, worked: meter.latest.worked + time };
            if let Some(report) = meter.on_sample(sample, || self.strain) {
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
