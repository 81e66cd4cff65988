//! Many runs, one on each core at a time.

use std::collections::BTreeMap;

use parking_lot::{Condvar, Mutex};

use crate::{Report, Setup, run};

/// What happened in many runs.
#[derive(Debug, Default)]
pub struct Summary {
    /// Number of events of each kind.
    pub happened: BTreeMap<&'static str, u64>,
    /// Number of runs.
    pub runs: usize,
    /// The complaints about the runs that violated an invariant.
    pub failed: Vec<String>,
}

/// Runs these setups, [half of them](Setup::grouped_by_seed) with grouped buckets. `on_failure` gets each complaint at once.
pub fn run_all(setups: impl Iterator<Item = Setup> + Send, on_failure: impl Fn(&str) + Sync) -> Summary {
    let (setups, sum) = (Mutex::new(setups), Mutex::new(Summary::default()));
    let next = || setups.lock().next();
    let work = || {
        while let Some(setup) = next() {
            let _core = Core::wait();
            let report = run(setup.grouped_by_seed());
            sum.lock().add(&report, &on_failure);
        }
    };
    std::thread::scope(|scope| (0..cores()).for_each(|_| drop(scope.spawn(work))));
    sum.into_inner()
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

static BUSY_CORES: Mutex<usize> = Mutex::new(0);
static CORE_FREED: Condvar = Condvar::new();

/// The right to keep a core busy. Many tests call [`run_all`] at once, and their threads would starve other programs.
struct Core;

impl Core {
    fn wait() -> Self {
        let (mut busy, cores) = (BUSY_CORES.lock(), cores());
        CORE_FREED.wait_while(&mut busy, |busy| *busy >= cores);
        *busy += 1;
        Self
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        *BUSY_CORES.lock() -= 1;
        CORE_FREED.notify_one();
    }
}

impl Summary {
    fn add(&mut self, report: &Report, on_failure: &impl Fn(&str)) {
        self.runs += 1;
        report.happened.iter().for_each(|(what, times)| *self.happened.entry(what).or_default() += times);
        if !report.violations.is_empty() {
            self.failed.push(report.complaint());
            on_failure(&report.complaint());
        }
    }

    /// Panics if a run violated an invariant, or if one of these events happened fewer than 20 times. Then the runs prove
    /// nothing.
    pub fn check(&self, happens: &[&str]) {
        let Self { failed, happened, runs } = self;
        assert!(failed.is_empty(), "{} of {runs} runs failed:\n{}", failed.len(), failed.join("\n"));
        let rare: Vec<_> = happens.iter().filter(|what| happened.get(*what).is_none_or(|&times| times < 20)).collect();
        assert!(rare.is_empty(), "a vacuous set of runs: hardly any {rare:?} in {happened:?}");
    }
}
