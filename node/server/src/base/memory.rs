//! Keeps this process below its memory limit, because the system kills a process that exceeds it.
//!
//! The limits of queues, uploads and caches are chosen for the memory that a node has ([`rondo_config::memory`]). But
//! they count values, not the short-lived copies of those values. So a thread runs [`watch`], which measures the whole
//! process. As the process nears its limit, that thread first returns freed memory to the operating system more often,
//! and then has new requests refused ([`is_scarce`]).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rondo_config::memory_bytes;

/// See [`is_scarce`]. This is global, because the whole process shares the allocator.
static IS_SCARCE: AtomicBool = AtomicBool::new(false);

/// How often freed memory is returned to the operating system.
const GIVE_BACK_EVERY: Duration = Duration::from_secs(10);
/// The shorter interval for a process above half of its limit. Above five eighths it returns memory at each check.
const GIVE_BACK_SOON: Duration = Duration::from_secs(1);
/// How often the log says that requests are refused.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// How fast the process is assumed to grow at most, in bytes per second.
const GROWTH_MAX: u64 = 1 << 30;
/// The longest time between two checks.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Whether new requests should be refused, because the process has used three quarters of its memory. Requests are
/// taken again below five eighths.
pub fn is_scarce() -> bool {
    IS_SCARCE.load(Ordering::Relaxed)
}

/// Turns huge pages off for new memory. Each thread touches a few pages of its own. If each of those takes 2 MiB, that
/// nearly doubles the memory of a small node.
///
/// If the allocator's own environment variable is set, it decides instead. Rondo cannot simply give that variable a
/// default, because the allocator reads it before `main`.
pub fn avoid_huge_pages() {
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        // A system that refuses this only needs more memory.
        let _ = rondo_platform::use_small_pages(true);
    }
}

/// Watches the memory of this process on the calling thread. `give_back` returns freed memory to the operating system.
pub fn watch(give_back: impl Fn()) -> ! {
    let mut limit_bytes = memory_bytes();
    let mut given_back_at = Instant::now();
    let mut logged_at: Option<Instant> = None;

    loop {
        std::thread::sleep(check_interval(limit_bytes));
        let mut used = resident_bytes();

        // Memory is given back at each check well before requests are refused, so that memory which is already free
        // does not cause refusals.
        let give_back_every = if used > limit_bytes / 2 { GIVE_BACK_SOON } else { GIVE_BACK_EVERY };
        if used > low_water_mark(limit_bytes) || given_back_at.elapsed() > give_back_every {
            give_back();
            // The limit of a control group can change while its processes run.
            limit_bytes = memory_bytes();
            given_back_at = Instant::now();
            used = resident_bytes();
        }

        let was_scarce = is_scarce();
        let threshold = if was_scarce { low_water_mark(limit_bytes) } else { high_water_mark(limit_bytes) };
        let is_scarce = used > threshold;
        IS_SCARCE.store(is_scarce, Ordering::Relaxed);

        let has_become_scarce = is_scarce && !was_scarce;
        if has_become_scarce && logged_at.is_none_or(|at| at.elapsed() > LOG_EVERY) {
            logged_at = Some(Instant::now());
            tracing::warn!(used_bytes = used, limit_bytes, "memory is nearly used up; new requests are refused");
        }
    }
}

/// The time between two checks. It is so short that the process grows by at most a sixteenth of its limit.
fn check_interval(limit_bytes: u64) -> Duration {
    let seconds = limit_bytes as f64 / 16.0 / GROWTH_MAX as f64;
    Duration::from_secs_f64(seconds).min(CHECK_INTERVAL_MAX)
}

/// Above this many bytes, the node begins to refuse requests.
fn high_water_mark(limit_bytes: u64) -> u64 {
    limit_bytes / 8 * 6
}

/// A node that refuses requests accepts them again at this many bytes.
fn low_water_mark(limit_bytes: u64) -> u64 {
    limit_bytes / 8 * 5
}

/// The resident memory of this process, without mapped files. 0 if the system does not report it.
fn resident_bytes() -> u64 {
    rondo_platform::resident().map_or(0, |resident| resident.anonymous)
}
