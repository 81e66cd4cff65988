//! Keeps this process below its memory limit. The system ends a process that exceeds it.
//!
//! The limits of queues, uploads and caches are chosen for the memory that a node has ([`rondo_config::memory`]). They
//! count values, not the copies of a value that exist for a moment. This watch counts everything.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rondo_config::memory_bytes;

/// The allocator belongs to the whole process, so this does too.
static IS_SCARCE: AtomicBool = AtomicBool::new(false);
static HAS_SMALL_PAGES: AtomicBool = AtomicBool::new(false);
static HAS_MANY_WORKERS: AtomicBool = AtomicBool::new(false);

/// How often freed memory is returned to the operating system.
const GIVE_BACK_EVERY: Duration = Duration::from_secs(10);
/// The same for a process above half of its limit. Above three quarters it returns memory at each check.
const GIVE_BACK_SOON: Duration = Duration::from_secs(1);
/// How often the log says that requests are refused.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// Assumed maximum growth in bytes per second. Between two checks the process grows by a sixteenth of its limit at most.
const GROWTH_MAX: u64 = 1 << 30;
/// With more client connections than this, new memory comes in small pages.
const HUGE_PAGES_CONNECTIONS_MAX: usize = 1_000;
/// The same with less memory than this for each worker. Every thread touches huge pages of its own, of 2 MiB each.
const HUGE_PAGES_WORKER_BYTES_MIN: u64 = 128 << 20;

/// Whether new requests should be refused, because the process has used three quarters of its memory. Requests are
/// taken again below five eighths.
pub fn is_scarce() -> bool {
    IS_SCARCE.load(Ordering::Relaxed)
}

/// Chooses the size of pages for the number of workers. Must be called before they start.
pub fn fit_pages_to_workers(workers: u16) {
    HAS_MANY_WORKERS.store(memory_bytes() < u64::from(workers) * HUGE_PAGES_WORKER_BYTES_MIN, Ordering::Relaxed);
    fit_pages_to(0);
}

/// Chooses the size of new pages for the number of open client connections. Huge pages make GETs 5 % faster. But an idle
/// connection touches only the beginning of its buffers, and in a huge page the rest takes memory too.
pub fn fit_pages_to(connections: usize) {
    let are_small = connections > HUGE_PAGES_CONNECTIONS_MAX || HAS_MANY_WORKERS.load(Ordering::Relaxed);
    if HAS_SMALL_PAGES.swap(are_small, Ordering::Relaxed) != are_small
        && let Err(error) = rondo_platform::use_small_pages(are_small)
    {
        tracing::debug!(%error, "the size of pages stays as it is");
    }
}

/// Watches the memory of this process on the calling thread. `give_back` returns freed memory to the operating system.
pub fn watch(give_back: impl Fn()) -> ! {
    let mut limit_bytes = memory_bytes();
    let mut given_back = Instant::now();
    let mut logged: Option<Instant> = None;
    loop {
        let pause = Duration::from_secs_f64(limit_bytes as f64 / 16.0 / GROWTH_MAX as f64).min(Duration::from_secs(1));
        std::thread::sleep(pause);
        let mut used = resident_bytes();
        let every = if used > limit_bytes / 2 { GIVE_BACK_SOON } else { GIVE_BACK_EVERY };
        if used > limit_bytes / 4 * 3 || given_back.elapsed() > every {
            give_back();
            // The limit of a control group can change while its processes run.
            limit_bytes = memory_bytes();
            given_back = Instant::now();
            used = resident_bytes();
        }
        let was_scarce = is_scarce();
        let is_scarce = used > limit_bytes / 8 * if was_scarce { 5 } else { 6 };
        IS_SCARCE.store(is_scarce, Ordering::Relaxed);
        if is_scarce && !was_scarce && logged.is_none_or(|logged| logged.elapsed() > LOG_EVERY) {
            logged = Some(Instant::now());
            tracing::warn!(used_bytes = used, limit_bytes, "memory is nearly used up; new requests are refused");
        }
    }
}

/// Memory of this process without files. 0 if the system does not say.
fn resident_bytes() -> u64 {
    rondo_platform::resident().map_or(0, |resident| resident.anonymous)
}
