//! A memory limit that the kernel enforces: each node gets a control group of its own.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rondo_tests::{binary, scratch_directory};
use tempfile::TempDir;

/// Create it before the cluster, so that the nodes end before it removes their groups.
pub(super) struct MemoryLimit {
    launcher: PathBuf,
    /// The directory that has the groups, and the beginning of their names.
    parent: PathBuf,
    prefix: String,
    _directory: TempDir,
}

impl MemoryLimit {
    /// Needs root.
    pub(super) fn of(bytes: usize) -> Self {
        assert_ne!(scratch_directory(), Path::new("/dev/shm"), "files in memory count as the node's: set TMPDIR");

        let own = fs::read_to_string("/proc/self/cgroup").unwrap();
        let (parent, limit, swap) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, own)) => (format!("/sys/fs/cgroup/memory{own}"), "memory.limit_in_bytes", "memory.swappiness"),
            None => ("/sys/fs/cgroup".to_owned(), "memory.max", "memory.swap.max"),
        };
        let directory = tempfile::Builder::new().prefix("rondo-memory-").tempdir().unwrap();
        let prefix = directory.path().file_name().unwrap().to_string_lossy().into_owned();

        let script = format!(
            r#"#!/bin/sh -e
group='{parent}/{prefix}'-$$
mkdir "$group"
echo {bytes} > "$group/{limit}"
[ ! -e "$group/{swap}" ] || echo 0 > "$group/{swap}"
echo $$ > "$group/cgroup.procs"
exec '{}' "$@"
"#,
            binary().display()
        );
        let launcher = directory.path().join("rondo");
        fs::write(&launcher, script).unwrap();
        fs::set_permissions(&launcher, PermissionsExt::from_mode(0o755)).unwrap();
        Self { launcher, parent: parent.into(), prefix, _directory: directory }
    }

    /// A program that runs a node within the limit. The kernel ends a node that exceeds it.
    pub(super) fn launcher(&self) -> &Path {
        &self.launcher
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        for group in fs::read_dir(&self.parent).into_iter().flatten().flatten() {
            if group.file_name().to_string_lossy().starts_with(&self.prefix) {
                let _ = fs::remove_dir(group.path());
            }
        }
    }
}
