//! Keeps this process below its memory limit. The system ends a process that exceeds it.
//!
//! The limits of queues, uploads and caches are chosen for the memory that a node has ([`rondo_config::memory`]). They
//! count values, not the copies of a value that exist for a moment. This watch counts everything.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rondo_config::memory_bytes;

/// The allocator belongs to the whole process, so this does too.
static IS_SCARCE: AtomicBool = AtomicBool::new(false);

/// How often freed memory is returned to the operating system.
const GIVE_BACK_EVERY: Duration = Duration::from_secs(10);
/// The same for a process above half of its limit. Above five eighths it returns memory at each check.
const GIVE_BACK_SOON: Duration = Duration::from_secs(1);
/// How often the log says that requests are refused.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// Assumed maximum growth in bytes per second. Between two checks the process grows by a sixteenth of its limit at most.
const GROWTH_MAX: u64 = 1 << 30;

/// Whether new requests should be refused, because the process has used three quarters of its memory. Requests are
/// taken again below five eighths.
pub fn is_scarce() -> bool {
    IS_SCARCE.load(Ordering::Relaxed)
}

/// Turns huge pages off for new memory. Every thread touches some of its own, of 2 MiB each, which nearly doubles a small node.
///
/// If the allocator's own variable is set, that decides. The allocator reads it before `main`, so no later default can reach it.
pub fn avoid_huge_pages() {
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        // A system that refuses this only needs more memory.
        let _ = rondo_platform::use_small_pages(true);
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

        // This begins well below the point of refusal, so that freed memory does not get requests refused.
        if used > limit_bytes / 8 * 5 || given_back.elapsed() > every {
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
