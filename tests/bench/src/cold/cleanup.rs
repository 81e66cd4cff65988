//! Removes the servers, mounts and control groups of a run, however that run ends.
//!
//! Destructors do not run after Ctrl-C or SIGKILL. So a second process, outside the terminal's process group, waits until its pipe
//! from the benchmark closes, and then removes what is left. Loop devices and slow files end with their mounts.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::servers::SERVERS;
use super::{data, disk};
use crate::Result;
use crate::control_group::{MemoryGroup, own_v1_group};
use crate::process::wait;

/// The argument with which this program becomes that second process.
pub(crate) const CLEAN_UP: &str = "cold-clean-up";

/// The benchmark's handle of the second process.
pub(super) struct Cleaner {
    process: Child,
    /// The group for block I/O that the benchmark has left.
    io_parent: Option<PathBuf>,
}

impl Cleaner {
    pub(super) fn start(directory: &Path) -> Result<Self> {
        if !rustix::process::geteuid().is_root() {
            return Err("this benchmark needs root, for loop devices and control groups".into());
        }

        // An image that is mounted twice is ruined. The second process inherits the lock, and holds it until all are unmounted.
        let lock = File::create(directory.join("lock"))?;
        lock.try_lock().map_err(|_| format!("another run is using {}", directory.display()))?;

        let mut command = Command::new(std::env::current_exe()?);
        command.arg(CLEAN_UP).arg(std::process::id().to_string()).arg(directory);
        command.stdin(Stdio::piped()).stdout(lock).process_group(0);
        let cleaner = Self { process: command.spawn()?, io_parent: own_v1_group("blkio")? };

        // A loop device has one kernel thread for each group, and runs syncs on that of the root group. Reads from the root group
        // would wait behind them. In version 2, the groups that limit the servers' memory serve this purpose too.
        if let Some(parent) = &cleaner.io_parent {
            let group = io_group(parent, std::process::id());
            fs::create_dir(&group)?;
            enter(&group)?;
        }
        Ok(cleaner)
    }
}

impl Drop for Cleaner {
    fn drop(&mut self) {
        if let Some(parent) = &self.io_parent {
            let _ = enter(parent);
        }
        // This closes the pipe first.
        let _ = self.process.wait();
    }
}

fn io_group(parent: &Path, benchmark: u32) -> PathBuf {
    parent.join(format!("rondo-bench-{benchmark}"))
}

fn enter(group: &Path) -> io::Result<()> {
    fs::write(group.join("cgroup.procs"), std::process::id().to_string())
}

/// Runs the second process. Its arguments are the benchmark's process id and directory.
pub(crate) fn clean_up() -> Result<String> {
    let mut arguments = std::env::args().skip(2);
    let benchmark: u32 = arguments.next().ok_or("the process id is missing")?.parse()?;
    let directory = PathBuf::from(arguments.next().ok_or("the directory is missing")?);

    io::copy(&mut io::stdin(), &mut io::sink())?;

    for number in 0..SERVERS {
        let group = MemoryGroup::path(benchmark, number)?;
        kill_members(&group);
        remove_group(&group)?;
    }
    disk::unmount_all(&directory)?;
    data::remove_unfinished(&directory)?;
    if let Some(parent) = own_v1_group("blkio")? {
        remove_group(&io_group(&parent, benchmark))?;
    }
    Ok(String::new())
}

fn kill_members(group: &Path) {
    let members = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    for member in members.lines().filter_map(|id| Pid::from_raw(id.parse().ok()?)) {
        let _ = kill_process(member, Signal::KILL);
    }
}

/// A group cannot be removed until its last process has ended.
fn remove_group(group: &Path) -> Result<()> {
    wait(|| !group.exists() || fs::remove_dir(group).is_ok(), &format!("{} is still in use", group.display()))?;
    Ok(())
}
