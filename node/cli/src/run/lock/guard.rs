//! The *guard*: a second process that ends the command of `rondo lock` if `rondo lock` itself is killed or stopped.
//!
//! The guard reads little-endian `u64`s from a pipe: first the ID of the command's process group, then each new
//! deadline, in milliseconds on the monotonic clock. Every renewal of the lock moves the deadline.
//!
//! - If the deadline passes, the guard kills the group.
//! - If the pipe closes, `rondo lock` has exited. The guard terminates the group, and kills it after a grace period.

use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use rustix::process::{Pid, getpid};
use rustix::time::{ClockId, clock_gettime};

use super::group::{CHECK_INTERVAL, ProcessGroup};
use super::signals;

/// The handle that `rondo lock` has on its guard. When it is dropped, the guard ends the command's remaining processes
/// and exits.
#[derive(Debug)]
pub(super) struct Guard {
    pipe: io::PipeWriter,
}

impl Guard {
    /// Starts the guard. `grace` is the time between its SIGTERM and its SIGKILL.
    pub(super) fn start(grace: Duration) -> io::Result<Self> {
        let (reader, pipe) = io::pipe()?;

        let mut command = Command::new(std::env::current_exe()?);
        command.args(["guard", &grace.as_millis().to_string()]);
        command.stdin(reader).stdout(Stdio::null()).stderr(Stdio::null());

        // In a process group of its own, the guard gets no signal that is meant for `rondo lock` or the command.
        command.process_group(0);
        command.spawn()?;

        // Writes must not block, or a stopped guard would hold up the renewals of the lock.
        rustix::io::ioctl_fionbio(&pipe, true)?;
        Ok(Self { pipe })
    }

    /// Makes `command` start a new process group, and report it to the guard between fork and exec. The command's
    /// program therefore never runs unguarded, even if `rondo lock` dies right after the fork.
    #[allow(unsafe_code, reason = "only the new process can do this in time")]
    pub(super) fn attach(&self, command: &mut Command, deadline: Instant) -> io::Result<()> {
        let pipe = OwnedFd::from(self.pipe.try_clone()?);
        let deadline_ms = to_monotonic_ms(deadline);

        let report = move || {
            let group_id = getpid().as_raw_pid() as u64;
            let numbers = [group_id.to_le_bytes(), deadline_ms.to_le_bytes()];
            rustix::io::write(&pipe, numbers.as_flattened())?;
            Ok(())
        };

        command.process_group(0);
        // SAFETY: between fork and exec, `report` makes two async-signal-safe system calls and allocates nothing.
        unsafe { command.pre_exec(report) };
        Ok(())
    }

    /// Sets the time at which the guard kills the command.
    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        // An error is ignored. If the guard is gone, `rondo lock` still enforces the deadline itself.
        let _ = self.pipe.write(&to_monotonic_ms(deadline).to_le_bytes());
    }
}

/// `rondo guard`: the guard's own process.
pub(crate) fn run(grace: Duration) {
    signals::ignore_forwarded();

    // The pipe closes without a number if the command was never started.
    let Some(group) = read_group() else { return };
    let Some(mut deadline_ms) = read_number() else { return };

    // A read from stdin has no timeout, so another thread does the reading.
    let (sender, deadlines) = sync_channel(1);
    std::thread::spawn(move || {
        while let Some(deadline_ms) = read_number() {
            if sender.send(deadline_ms).is_err() {
                break;
            }
        }
    });

    loop {
        match deadlines.recv_timeout(time_until(deadline_ms)) {
            Ok(renewed_ms) => deadline_ms = renewed_ms,
            Err(RecvTimeoutError::Timeout) => return group.kill(),
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }

    // `rondo lock` has exited. The command gets its grace period, but not beyond the deadline.
    let grace_end_ms = now_ms() + grace.as_millis() as u64;
    terminate_then_kill(group, deadline_ms.min(grace_end_ms));
}

fn terminate_then_kill(group: ProcessGroup, kill_at_ms: u64) {
    group.terminate();

    while group.exists() {
        let time_left = time_until(kill_at_ms);
        if time_left.is_zero() {
            return group.kill();
        }

        std::thread::sleep(time_left.min(CHECK_INTERVAL));
    }
}

fn read_group() -> Option<ProcessGroup> {
    let id = read_number()?.try_into().ok()?;
    Some(ProcessGroup { leader: Pid::from_raw(id)? })
}

/// Returns the next number from the pipe, or `None` once it is closed.
fn read_number() -> Option<u64> {
    let mut bytes = [0; 8];
    io::stdin().read_exact(&mut bytes).ok()?;
    Some(u64::from_le_bytes(bytes))
}

fn time_until(deadline_ms: u64) -> Duration {
    Duration::from_millis(deadline_ms.saturating_sub(now_ms()))
}

/// Reads the monotonic clock, which all processes share.
fn now_ms() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

/// Converts an `Instant`, which cannot be sent to another process, to a time on the clock of [`now_ms`].
fn to_monotonic_ms(time: Instant) -> u64 {
    // In this order, a stop of the process between the two readings makes the result too early, and never too late.
    let start_ms = now_ms();
    let time_left = time.saturating_duration_since(Instant::now());

    start_ms + time_left.as_millis() as u64
}
