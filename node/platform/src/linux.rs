//! The system calls and `/proc` files that only Linux has: memory limits and usage, a clock that counts during sleep,
//! and control over the page cache. `portable.rs` has a fallback for each public item.
//!
//! Memory limits come from *control groups* (cgroups), with which container runtimes and systemd limit a process. Each
//! group is a directory below `/sys/fs/cgroup`, and its limits also apply to the groups in its subdirectories.

#![cfg_attr(feature = "portable", allow(dead_code, unreachable_pub, reason = "only the tests use this module then"))]

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags};
use rustix::thread::{CpuSet, disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use rustix::time::{ClockId, clock_gettime};

use crate::{MemoryLimits, Resident};

/// A flag for opening a file, with which reads do not update its access time. Only the file's owner may use it.
pub const NO_ACCESS_TIME: i32 = libc::O_NOATIME;

/// A path that leads to the running binary, even after its file was deleted or replaced.
pub const RUNNING_BINARY: Option<&str> = Some("/proc/self/exe");

/// Returns the time since an arbitrary moment. The clock never jumps, and keeps counting while the machine sleeps.
pub fn steady_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Reads the current memory limits of this process.
pub fn memory_limits() -> MemoryLimits {
    let system = rustix::system::sysinfo();
    let machine_bytes = system.totalram as u64 * u64::from(system.mem_unit.max(1));

    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limits_of(&groups, Path::new("/sys/fs/cgroup"), machine_bytes)
}

/// Returns the lowest limits that apply to a process. `groups` is the text of its `/proc/self/cgroup`, and `root` is
/// where the control groups are mounted.
pub(crate) fn limits_of(groups: &str, root: &Path, machine_bytes: u64) -> MemoryLimits {
    let directories: Vec<PathBuf> = groups.lines().filter_map(|line| group_directories(line, root)).flatten().collect();

    // The file of the hard limit has one name in cgroup v2 and another in v1.
    let v2_limit = lowest_limit(&directories, "memory.max").unwrap_or(u64::MAX);
    let v1_limit = lowest_limit(&directories, "memory.limit_in_bytes").unwrap_or(u64::MAX);
    let hard = machine_bytes.min(v2_limit).min(v1_limit);

    let soft = lowest_limit(&directories, "memory.high");
    MemoryLimits { hard, soft }
}

/// Returns the lowest limit that a file of this name sets in any of the directories.
fn lowest_limit(directories: &[PathBuf], file_name: &str) -> Option<u64> {
    directories.iter().filter_map(|directory| read_limit(&directory.join(file_name))).min()
}

/// Reads a limit in bytes. `None` if the file cannot be read or holds no number: `max` stands for no limit.
fn read_limit(file: &Path) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.trim().parse().ok()
}

/// Returns the directories of a control group and of its parents. In a container, all but the outermost can be missing.
///
/// `line` is a line of `/proc/self/cgroup`: `ID:CONTROLLERS:PATH`. Returns `None` if the group does not control memory.
fn group_directories(line: &str, root: &Path) -> Option<Vec<PathBuf>> {
    let (_id, rest) = line.split_once(':')?;
    let (controllers, path) = rest.split_once(':')?;

    // cgroup v2 has one hierarchy, whose line names no controllers. In v1, memory has a hierarchy of its own.
    let hierarchy = match controllers {
        "" => root.to_path_buf(),
        "memory" => root.join("memory"),
        _ => return None,
    };

    let group = hierarchy.join(path.trim_start_matches('/'));
    let directories = group.ancestors().take_while(|directory| directory.starts_with(&hierarchy));
    Some(directories.map(Path::to_path_buf).collect())
}

/// Reads how much memory this process has in RAM. `None` if the system does not say.
pub fn resident() -> Option<Resident> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    let page_bytes = rustix::param::page_size() as u64;

    // The fields count pages: first the virtual size, then the resident pages, then the shared ones among those.
    let mut fields = text.split(' ').skip(1);
    let total = fields.next()?.parse::<u64>().ok()? * page_bytes;
    let shared = fields.next()?.parse::<u64>().ok()? * page_bytes;
    Some(Resident { total, anonymous: total.saturating_sub(shared) })
}

/// Counts the open file descriptors, without the one that this function uses. `None` if the system does not say.
pub fn open_descriptors() -> Option<usize> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1))
}

/// Chooses between small and huge pages for new memory. If an operator has turned huge pages off, they stay off.
pub fn use_small_pages(are_small: bool) -> io::Result<()> {
    // The operator's choice is read only once, because this function overwrites the kernel flag that holds it.
    static DISABLED_AT_START: OnceLock<bool> = OnceLock::new();
    let were_disabled = *DISABLED_AT_START.get_or_init(|| transparent_huge_pages_are_disabled().unwrap_or(true));

    if !were_disabled {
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

/// Appends `bytes` zeros to a file that is `end` bytes long, and allocates disk space for them.
pub fn extend(file: &File, end: u64, bytes: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), end, bytes)?)
}

/// Fills `into` with the bytes of the file at `offset`, if that is possible from the page cache alone.
///
/// # Errors
/// `WouldBlock` if some of the bytes are not cached. Another error if the kernel or the file system does not support
/// such reads.
pub fn read_without_waiting(file: &File, into: &mut [u8], offset: u64) -> io::Result<()> {
    let wanted = into.len();
    let mut buffers = [io::IoSliceMut::new(into)];
    let read = rustix::io::preadv2(file, &mut buffers, offset, rustix::io::ReadWriteFlags::NOWAIT)?;
    if read == wanted { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
}

/// Asks the kernel to start reading a part of the file into the page cache. The call blocks only if the disk accepts no
/// more requests.
pub fn begin_read(file: &File, offset: u64, len: u64) {
    // Without a length, the kernel would read to the end of the file.
    if let Some(len) = NonZeroU64::new(len) {
        let _ = rustix::fs::fadvise(file, offset, Some(len), Advice::WillNeed);
    }
}

/// Asks the kernel to start writing the file to disk from `offset` on. The next sync reports any error.
///
/// `DontNeed` starts the write-back of dirty pages. As a side effect, it drops the clean pages from the page cache.
pub fn begin_write_back(file: &File, offset: u64) {
    let _ = rustix::fs::fadvise(file, offset, None, Advice::DontNeed);
}

/// Drops a file that was just synced from the page cache.
pub fn drop_cached_pages(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
}
