//! The fallback for Unix systems other than Linux, such as macOS. It has the same public items as `linux.rs`.
//!
//! Functions that only make a node faster do nothing here. Where there is no portable way to do something, the function
//! returns `None` or an error.

#![cfg_attr(test, allow(dead_code, unreachable_pub, reason = "on Linux, only the tests use this module"))]

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::{MemoryLimits, Resident};

/// No flag: reads update a file's access time.
pub const NO_ACCESS_TIME: i32 = 0;

/// There is no special path that always leads to the running binary.
pub const RUNNING_BINARY: Option<&str> = None;

/// Returns the time since an arbitrary moment. The clock never jumps. On macOS it keeps counting while the machine
/// sleeps, unlike `Instant`.
pub fn steady_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// Returns the machine's memory as the hard limit. If the system does not say, there is no limit.
pub fn memory_limits() -> MemoryLimits {
    // SAFETY: the call takes a number and returns one.
    #[allow(unsafe_code, reason = "neither std nor rustix has sysconf")]
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };

    let hard = match u64::try_from(pages) {
        Ok(pages) => pages * rustix::param::page_size() as u64,
        // `sysconf` returns -1 if it fails.
        Err(_) => u64::MAX,
    };
    MemoryLimits { hard, soft: None }
}

/// Returns `None`. Only the peak usage can be read portably, and the peak never falls: a node that used it to shed load
/// would refuse requests for ever.
pub fn resident() -> Option<Resident> {
    None
}

/// Counts the open file descriptors, without the one that this function uses. `None` if the system does not say.
pub fn open_descriptors() -> Option<usize> {
    Some(fs::read_dir("/dev/fd").ok()?.count().saturating_sub(1))
}

/// Does nothing: the system chooses the page size.
pub fn use_small_pages(_are_small: bool) -> io::Result<()> {
    Ok(())
}

/// Does nothing: process 1 adopts the descendants whose parent has ended.
pub fn adopt_orphans() {}

/// Fails, because a thread cannot be bound to a core.
pub fn use_first_core() -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux binds a thread to a core"))
}

/// Appends `bytes` zeros to a file that is `end` bytes long, by writing them from a buffer of that size.
pub fn extend(file: &File, end: u64, bytes: u64) -> io::Result<()> {
    file.write_all_at(&vec![0; bytes as usize], end)
}

/// Fails with `Unsupported`, so the caller reads on a thread that may wait.
pub fn read_without_waiting(_file: &File, _into: &mut [u8], _offset: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Does nothing: the data is read when it is needed.
pub fn begin_read(_file: &File, _offset: u64, _len: u64) {}

/// Does nothing: the next sync writes the data.
pub fn begin_write_back(_file: &File, _offset: u64) {}

/// Does nothing: the pages stay in the page cache.
pub fn drop_cached_pages(_file: &File) {}
