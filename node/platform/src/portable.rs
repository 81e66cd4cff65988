//! The fallback for other Unix systems. What only makes a node faster is left out.

#![cfg_attr(test, allow(dead_code, unreachable_pub, reason = "on Linux, only the tests use this module"))]

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::{MemoryLimits, Resident};

/// No flag: reads update a file's access time.
pub const NO_ACCESS_TIME: i32 = 0;

/// The running binary has no path but its own.
pub const RUNNING_BINARY: Option<&str> = None;

/// The time since some moment. It never jumps. On macOS it goes on while the machine sleeps, unlike `Instant`.
pub fn steady_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// Returns the machine's memory. If the system does not say, there is no limit.
pub fn memory_limits() -> MemoryLimits {
    // SAFETY: the call takes a number and returns one.
    #[allow(unsafe_code, reason = "neither std nor rustix has sysconf")]
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    let hard = u64::try_from(pages).map_or(u64::MAX, |pages| pages * rustix::param::page_size() as u64);
    MemoryLimits { hard, soft: None }
}

/// Returns `None`: only the peak is portable, and a node that went by it would refuse requests for ever.
pub fn resident() -> Option<Resident> {
    None
}

/// Counts the open file descriptors, without the one that this function uses. `None` if the system does not say.
pub fn open_descriptors() -> Option<usize> {
    Some(fs::read_dir("/dev/fd").ok()?.count().saturating_sub(1))
}

/// Leaves the size of pages to the system.
pub fn use_small_pages(_are_small: bool) -> io::Result<()> {
    Ok(())
}

/// Leaves orphans to process 1.
pub fn adopt_orphans() {}

/// Fails, because a thread cannot be bound to a core.
pub fn use_first_core() -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux binds a thread to a core"))
}

/// Adds `bytes` zeros to a file of the length `end`. They are built in memory, and written.
pub fn extend(file: &File, end: u64, bytes: u64) -> io::Result<()> {
    file.write_all_at(&vec![0; bytes as usize], end)
}

/// Fails with `Unsupported`, so the caller reads on a thread that may wait.
pub fn read_without_waiting(_file: &File, _into: &mut [u8], _offset: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Leaves the reading to the call that needs the data.
pub fn begin_read(_file: &File, _offset: u64, _len: u64) {}

/// Leaves the writing to the next sync.
pub fn begin_write_back(_file: &File, _offset: u64) {}

/// Leaves the pages in the cache.
pub fn drop_cached_pages(_file: &File) {}
