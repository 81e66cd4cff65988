//! Directories of tests.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the place for the data of nodes: `TMPDIR` if it is set, and otherwise memory if that has room. On a shared disk,
/// the syncs of one test would delay all others.
pub fn scratch_directory() -> PathBuf {
    const MEMORY: &str = "/dev/shm";
    let is_usable = rustix::fs::statvfs(MEMORY).is_ok_and(|space| {
        space.f_bavail * space.f_frsize > 4 << 30 && !space.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC)
    });
    if is_usable && std::env::var_os("TMPDIR").is_none() { MEMORY.into() } else { std::env::temp_dir() }
}

/// Copies a directory with everything in it. The target may exist. No process may write to the source meanwhile.
pub fn copy_directory(from: &Path, to: &Path) {
    const WORKS: &str = "temporary directories are readable and writable";
    fs::create_dir_all(to).expect(WORKS);
    for entry in fs::read_dir(from).expect(WORKS).map(|entry| entry.expect(WORKS)) {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.is_dir() {
            copy_directory(&source, &target);
        } else {
            fs::copy(&source, &target).expect(WORKS);
        }
    }
}
