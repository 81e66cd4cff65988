//! Control groups of version 1 or 2. Making one needs root.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Result;

const ROOT: &str = "/sys/fs/cgroup";

/// Limits the memory of a server, including its page cache. The group is removed on drop.
pub(crate) struct MemoryGroup(PathBuf);

impl MemoryGroup {
    pub(crate) fn new(number: u16, memory_bytes: u64) -> Result<Self> {
        let group = Self(Self::path(std::process::id(), number)?);
        let limit = if own_v1_group("memory")?.is_some() { "memory.limit_in_bytes" } else { "memory.max" };

        let made = fs::create_dir(&group.0).and_then(|()| fs::write(group.0.join(limit), memory_bytes.to_string()));
        made.map_err(|error| format!("{}: {error}; run as root", group.0.display()))?;

        // Swap would add to the limit. Which of these files exist depends on the version and on the kernel.
        for name in ["memory.swappiness", "memory.swap.max"] {
            if group.0.join(name).exists() {
                fs::write(group.0.join(name), "0")?;
            }
        }
        Ok(group)
    }

    /// Returns the directory of a group that the benchmark with this process id makes.
    pub(crate) fn path(benchmark: u32, number: u16) -> Result<PathBuf> {
        let parent = own_v1_group("memory")?.unwrap_or_else(|| ROOT.into());
        Ok(parent.join(format!("rondo-bench-{benchmark}-{number}")))
    }

    /// Returns a command that runs a program in this group.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0" && exec "$@""#]).arg(self.0.join("cgroup.procs")).arg(program);
        command
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Returns the directory of this process's group, or `None` if the controller belongs to version 2.
pub(crate) fn own_v1_group(controller: &str) -> Result<Option<PathBuf>> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let own = groups.lines().find_map(|line| line.split_once(&format!(":{controller}:")));
    Ok(own.map(|(_, path)| format!("{ROOT}/{controller}{path}").into()))
}
