//! The servers of one system, each with its own disk and its own memory limit.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::data::DataSet;
use super::disk::{Disk, Speed, Usage};
use super::options::Options;
use crate::Result;
use crate::control_group::MemoryGroup;
use crate::process::{Running, local};

pub(super) const SERVERS: u16 = 3;
/// A load is not measured, so it gets enough memory to be fast.
const LOADING_MEMORY_BYTES: u64 = 2 << 30;
const WAIT_MAX: Duration = Duration::from_secs(600);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const LOG_LINES_SHOWN: usize = 5;

pub(super) fn address(options: &Options, server: u16) -> SocketAddr {
    local(options.port + 10 * server)
}

/// The fields are dropped in this order: a group and a disk must outlive their process.
pub(super) struct Server {
    process: Option<Running>,
    group: MemoryGroup,
    pub(super) disk: Disk,
    pub(super) number: u16,
    pub(super) address: SocketAddr,
    log: PathBuf,
}

impl Server {
    /// Returns a command that runs within the server's limit.
    pub(super) fn command(&self, program: &Path) -> Command {
        self.group.command(program)
    }

    pub(super) fn start(&mut self, command: Command) -> Result<()> {
        fs::write(&self.log, "")?;
        self.process = Some(Running::start(command, &self.log)?);
        Ok(())
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        self.process.take().map_or(Ok(()), Running::kill)
    }

    fn check(&mut self) -> Result<()> {
        let Some(process) = &mut self.process else { return Ok(()) };
        let Some(status) = process.exit_status()? else { return Ok(()) };

        let log = fs::read_to_string(&self.log)?;
        let lines = Vec::from_iter(log.lines());
        let end = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
        Err(format!("server {} has ended ({status}; SIGKILL usually means too little memory):\n{end}", self.number)
            .into())
    }
}

/// On drop, the servers are stopped and their disks are unmounted. That also empties the page cache.
pub(super) struct Servers(pub(super) Vec<Server>);

impl Servers {
    /// Mounts the first `count` images. It starts no process.
    pub(super) fn mount(options: &Options, set: &DataSet, speed: Speed, count: u16) -> Result<Self> {
        let memory_bytes = if speed == Speed::Loading { LOADING_MEMORY_BYTES } else { options.memory_mib << 20 };
        let mut servers = Self(Vec::new());
        for number in 0..count {
            servers.0.push(Server {
                process: None,
                group: MemoryGroup::new(number, memory_bytes)?,
                disk: Disk::mount(&set.image(number), speed)?,
                number,
                address: address(options, number),
                log: set.log(number),
            });
        }
        Ok(servers)
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().map(|server| server.address).collect()
    }

    /// Fails if a server has ended.
    pub(super) fn check(&mut self) -> Result<()> {
        self.0.iter_mut().try_for_each(Server::check)
    }

    /// Repeats an attempt until it succeeds, and returns how long that took. Gives up at once if a server ends.
    pub(super) fn until(&mut self, mut attempt: impl FnMut() -> Result<()>) -> Result<Duration> {
        let began = Instant::now();
        while let Err(error) = attempt() {
            self.check()?;
            if began.elapsed() > WAIT_MAX {
                return Err(format!("after {WAIT_MAX:?}: {error}").into());
            }
            sleep(CHECK_INTERVAL);
        }
        Ok(began.elapsed())
    }

    /// Returns the CPU time that the servers have used since their start, in seconds.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.0.iter().flat_map(|server| &server.process).map(Running::cpu_seconds).sum()
    }

    pub(super) fn disk_usage(&self) -> Result<Usage> {
        self.0.iter().map(|server| server.disk.usage()).sum()
    }

    /// Stops all servers at the same time, and waits for them.
    pub(super) fn stop(&mut self) {
        for process in self.0.iter_mut().flat_map(|server| &mut server.process) {
            process.signal(Signal::TERM);
        }
        for process in self.0.iter_mut().flat_map(|server| &mut server.process) {
            // A second signal would tell a server to hurry.
            process.wait();
        }
        for server in &mut self.0 {
            server.process = None;
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.stop();
    }
}
