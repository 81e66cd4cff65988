//! A second process that ends the command of a lock when `rondo lock` cannot, because it was killed or stopped.
//!
//! The guard reads numbers of 8 bytes from a pipe: the id of the command's process group, and then each new deadline.

use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use rustix::process::{Pid, getpid};
use rustix::time::{ClockId, clock_gettime};

use super::group::{CHECK_INTERVAL, Group};
use super::signals;

/// The guard, as `rondo lock` sees it. When this is dropped, the guard ends what is left of the command, and exits.
#[derive(Debug)]
pub(super) struct Guard {
    pipe: io::PipeWriter,
}

impl Guard {
    /// Starts the guard in a process group of its own, which no signal for `rondo lock` or the command reaches.
    pub(super) fn start(grace: Duration) -> io::Result<Self> {
        let (reader, pipe) = io::pipe()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["guard", &grace.as_millis().to_string()]).process_group(0);
        command.stdin(reader).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        // A guard that is stopped must not hold up the renewals.
        rustix::io::ioctl_fionbio(&pipe, true)?;
        Ok(Self { pipe })
    }

    /// Lets the new process report itself before its program starts. So it never runs without the guard.
    #[allow(unsafe_code, reason = "only the new process can do this in time")]
    pub(super) fn cover(&self, command: &mut Command, deadline: Instant) -> io::Result<()> {
        let (pipe, deadline) = (OwnedFd::from(self.pipe.try_clone()?), on_system_clock(deadline));
        let report = move || {
            let numbers = [(getpid().as_raw_pid() as u64).to_le_bytes(), deadline.to_le_bytes()];
            rustix::io::write(&pipe, numbers.as_flattened())?;
            Ok(())
        };
        // SAFETY: between fork and exec, `report` makes two async-signal-safe system calls and allocates nothing.
        unsafe { command.process_group(0).pre_exec(report) };
        Ok(())
    }

    /// Sets the time at which the guard kills the command.
    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        // Without a guard, `rondo lock` still keeps the deadline itself.
        let _ = self.pipe.write(&on_system_clock(deadline).to_le_bytes());
    }
}

/// `rondo guard`: the guard's own process.
pub(crate) fn run(grace: Duration) {
    signals::ignore_forwarded();
    let Some(group) = read_number().and_then(|id| Pid::from_raw(id.try_into().ok()?)).map(Group) else { return };
    let Some(mut deadline) = read_number() else { return };
    let (sender, deadlines) = sync_channel(1);
    std::thread::spawn(move || std::iter::from_fn(read_number).try_for_each(|deadline| sender.send(deadline)));
    let left = |deadline: u64| Duration::from_millis(deadline.saturating_sub(now_ms()));
    loop {
        match deadlines.recv_timeout(left(deadline)) {
            Ok(next) => deadline = next,
            Err(RecvTimeoutError::Timeout) => return group.kill(),
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    deadline = deadline.min(now_ms() + grace.as_millis() as u64);
    group.terminate();
    while group.exists() {
        match left(deadline) {
            Duration::ZERO => return group.kill(),
            left => std::thread::sleep(left.min(CHECK_INTERVAL)),
        }
    }
}

fn read_number() -> Option<u64> {
    let mut bytes = [0; 8];
    io::stdin().read_exact(&mut bytes).ok().map(|()| u64::from_le_bytes(bytes))
}

/// The monotonic clock, which all processes share.
fn now_ms() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

/// If the process is stopped between the two readings of the clock, the result is too early, and never too late.
fn on_system_clock(time: Instant) -> u64 {
    now_ms() + time.saturating_duration_since(Instant::now()).as_millis() as u64
}
