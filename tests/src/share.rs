//! Lets as many tests run at once as this machine can serve. Nodes that get no CPU time look dead to each other.

use std::cell::OnceCell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::wait::ticks;

/// The load is measured so many times, at this interval.
const SAMPLES: usize = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(25);
/// A test begins after so many measurements in any case, because those that run may be waiting for it. They take a minute. If
/// they took less than a test does on a slow machine, tests would begin faster than they end, and slow it down further.
const MEASUREMENTS_MAX: usize = 300;
/// A machine is not busy while more than one in so many parts of its time is spare.
const SPARE_PART: u64 = 5;
const FILES_MAX: u64 = 1 << 20;

static ADMITTED: AtomicUsize = AtomicUsize::new(0);
static HEAVY: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The number of other threads that want a core. Only Linux tells it.
fn runnable() -> Option<usize> {
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    load.split([' ', '/']).nth(3)?.parse::<usize>().ok()?.checked_sub(1)
}

/// The time of all cores so far, in clock ticks: in all, and what was idle or went to programs with a low priority.
fn all_and_spare_time() -> Option<(u64, u64)> {
    let statistics = std::fs::read_to_string("/proc/stat").ok()?;
    let times: Vec<u64> = statistics.lines().next()?.split(' ').filter_map(|time| time.parse().ok()).collect();
    let [_user, nice, _system, idle, ..] = times[..] else { return None };
    Some((times.iter().sum(), nice + idle))
}

/// Threads with a low priority, such as those of the lints in CI, are in the queue too. But they give way to a test.
fn is_busy() -> bool {
    let before = all_and_spare_time();
    let queued: usize = ticks(SAMPLES, SAMPLE_INTERVAL).filter_map(|_| runnable()).sum();
    let has_spare_time = before.zip(all_and_spare_time()).is_some_and(|((all_before, spare_before), (all, spare))| {
        SPARE_PART * spare.saturating_sub(spare_before) > all.saturating_sub(all_before)
    });
    queued > SAMPLES * 2 * cores() && !has_spare_time
}

struct Admission;

impl Admission {
    fn wait() -> Self {
        static QUEUE: Mutex<()> = Mutex::new(());
        let _first = QUEUE.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..MEASUREMENTS_MAX {
            if ADMITTED.load(Ordering::Relaxed) < cores() || !is_busy() {
                break;
            }
        }
        ADMITTED.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        ADMITTED.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until the machine has room for another test with nodes. Only a test's first call waits. A new cluster
/// makes that call, so a test that measures a start must make it before.
pub fn admit() {
    thread_local!(static ADMISSION: Admission = Admission::wait());
    ADMISSION.with(|_| ());
    open_files_max();
}

/// Raises this process's limit of open files as far as it may, and returns that limit. The usual 1,024 are too few for the proxies
/// between nodes, which hold every connection that is attempted during a cut.
pub fn open_files_max() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // Always the same limit, because the tests share it. A sandbox may refuse it.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(maximum.unwrap_or(FILES_MAX).min(FILES_MAX)), maximum });
    getrlimit(Resource::Nofile).current.unwrap_or(FILES_MAX)
}

/// The number of cores that a test keeps busy.
struct Share(usize);

impl Share {
    fn take(wanted: usize) -> Self {
        let taken = HEAVY.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |taken: &mut usize| *taken > 0 && *taken + wanted > 2 * cores();
        *ENDED.wait_while(taken, is_full).unwrap_or_else(PoisonError::into_inner) += wanted;
        Self(wanted)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        *HEAVY.lock().unwrap_or_else(PoisonError::into_inner) -= self.0;
        ENDED.notify_all();
    }
}

/// Marks the rest of this test as one that keeps a core busy, and waits while two such tests run for each core. Their clients
/// pause, so each takes less than half of a core.
pub fn heavy() {
    heavy_on(1);
}

/// Like [`heavy`], for a test that keeps so many cores busy. Only a test's first call counts.
pub fn heavy_on(cores: usize) {
    thread_local!(static SHARE: OnceCell<Share> = const { OnceCell::new() });
    SHARE.with(|share| _ = share.get_or_init(|| Share::take(cores)));
    admit();
}
