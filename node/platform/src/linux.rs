//! The calls and files of Linux.

#![cfg_attr(feature = "portable", allow(dead_code, unreachable_pub, reason = "only the tests use this module then"))]

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags};
use rustix::thread::{CpuSet, disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use rustix::time::{ClockId, clock_gettime};

use crate::{MemoryLimits, Resident};

/// A flag for opening a file, with which reads do not update its access time. Only the file's owner may use it.
pub const NO_ACCESS_TIME: i32 = libc::O_NOATIME;

/// A path of the running binary, even if no folder has it any more.
pub const RUNNING_BINARY: Option<&str> = Some("/proc/self/exe");

/// The time since some moment. It never jumps, and goes on while the machine sleeps.
pub fn steady_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Reads the present limits of this process.
pub fn memory_limits() -> MemoryLimits {
    let machine = rustix::system::sysinfo();
    let machine = machine.totalram as u64 * u64::from(machine.mem_unit.max(1));
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limits_of(&groups, Path::new("/sys/fs/cgroup"), machine)
}

pub(crate) fn limits_of(groups: &str, root: &Path, machine: u64) -> MemoryLimits {
    let folders: Vec<PathBuf> = groups.lines().filter_map(|group| folders_of(group, root)).flatten().collect();
    let read = |file: PathBuf| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    let least = |file: &str| folders.iter().filter_map(|folder| read(folder.join(file))).min();
    let hard = [least("memory.max"), least("memory.limit_in_bytes")].into_iter().flatten().fold(machine, u64::min);
    MemoryLimits { hard, soft: least("memory.high") }
}

/// Returns the folders of a control group and its parents. In a container, only the outermost one may exist.
fn folders_of(group: &str, root: &Path) -> Option<Vec<PathBuf>> {
    let (controllers, path) = group.split_once(':')?.1.split_once(':')?;
    let root = match controllers {
        "" => root.to_path_buf(),
        "memory" => root.join("memory"),
        _ => return None,
    };
    let own = root.join(path.trim_start_matches('/'));
    Some(own.ancestors().take_while(|folder| folder.starts_with(&root)).map(Path::to_path_buf).collect())
}

/// Reads how much memory this process has. `None` if the system does not say.
pub fn resident() -> Option<Resident> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    let page_bytes = rustix::param::page_size() as u64;
    let mut bytes = text.split(' ').skip(1).map_while(|pages| Some(pages.parse::<u64>().ok()? * page_bytes));
    let (total, shared) = (bytes.next()?, bytes.next()?);
    Some(Resident { total, anonymous: total.saturating_sub(shared) })
}

/// Counts the open file descriptors, without the one that this function uses. `None` if the system does not say.
pub fn open_descriptors() -> Option<usize> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1))
}

/// Chooses between small and huge pages for new memory. If an operator has turned huge pages off, they stay off.
pub fn use_small_pages(are_small: bool) -> io::Result<()> {
    static WERE_SMALL: OnceLock<bool> = OnceLock::new();
    if !*WERE_SMALL.get_or_init(|| transparent_huge_pages_are_disabled().unwrap_or(true)) {
        disable_transparent_huge_pages(are_small)?;
    }
    Ok(())
}

/// Makes this process the parent of its descendants whose own parent has ended, if the system allows that.
pub fn adopt_orphans() {
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// Binds this thread to the first core.
pub fn use_first_core() -> io::Result<()> {
    let mut first = CpuSet::new();
    first.set(0);
    Ok(rustix::thread::sched_setaffinity(None, &first)?)
}

/// Adds `bytes` zeros to a file of the length `end`. They take space on the disk.
pub fn extend(file: &File, end: u64, bytes: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), end, bytes)?)
}

/// Fills `into` from the page cache.
///
/// # Errors
/// `WouldBlock` if a part is not there. Another error if the system or the file system has no such reads.
pub fn read_without_waiting(file: &File, into: &mut [u8], offset: u64) -> io::Result<()> {
    let wanted = into.len();
    let mut into = [io::IoSliceMut::new(into)];
    let read = rustix::io::preadv2(file, &mut into, offset, rustix::io::ReadWriteFlags::NOWAIT)?;
    if read == wanted { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
}

/// Lets the kernel begin to read a part of the file into the page cache. Waits only if the disk accepts no more requests.
pub fn begin_read(file: &File, offset: u64, len: u64) {
    // Without a length, the kernel would read to the end of the file.
    if let Some(len) = std::num::NonZeroU64::new(len) {
        let _ = rustix::fs::fadvise(file, offset, Some(len), Advice::WillNeed);
    }
}

/// Lets the kernel begin to write the file from `offset` on. Pages that are being written stay in the page cache, and
/// the others leave it. The next sync reports any error.
pub fn begin_write_back(file: &File, offset: u64) {
    let _ = rustix::fs::fadvise(file, offset, None, Advice::DontNeed);
}

/// Drops a file that was just synced from the page cache.
pub fn drop_cached_pages(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
}
