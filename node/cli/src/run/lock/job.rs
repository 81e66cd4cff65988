//! Supervises the command of `rondo lock`, from its start until no process of its group is left.
//!
//! The job forwards signals and the terminal to the command. It reports each renewal of the lock to the *guard*, a
//! second process that kills the command before the lock expires even if this process is stopped.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, wait};
use tokio::time::timeout;

use super::group::{CHECK_INTERVAL, ProcessGroup};
use super::guard::Guard;
use super::signals::{InterruptScope, Signals};
use super::terminal::Terminal;

/// How long to wait for processes after SIGKILL. The signal cannot end the processes of other users.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// For a process that a signal has killed, a shell reports this exit code plus the number of the signal.
const SIGNAL_EXIT_BASE: u8 = 128;

/// How a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobEnd {
    /// The command has ended, with the exit code that a shell would report.
    Exited(u8),

    /// Ctrl-C has ended the command. The scope says whether to pass SIGINT on to this process or to its whole group.
    Interrupted(InterruptScope),

    /// The command was ended because the lock was about to expire.
    LockLost,

    /// One of the command's processes has survived SIGKILL.
    Unkillable,
}

/// A running command.
#[derive(Debug)]
pub(super) struct Job {
    group: ProcessGroup,
    guard: Guard,
    signals: Signals,

    /// The controlling terminal, if this process has one.
    terminal: Option<Terminal>,

    /// The time between SIGTERM and SIGKILL.
    grace: Duration,

    /// When the guard kills the group.
    deadline: Instant,

    /// Whether this process has received a SIGINT.
    was_interrupted: bool,
}

impl Job {
    /// Starts the command, for a lock that is held until `deadline`.
    pub(super) fn start(mut command: Command, guard: Guard, deadline: Instant, grace: Duration) -> io::Result<Self> {
        // A container may have no init process that reaps the command's orphans. They would stay in the group for ever.
        rondo_platform::adopt_orphans();

        let signals = Signals::catch()?;
        guard.attach(&mut command, deadline)?;

        let group = ProcessGroup { leader: Pid::from_child(&command.spawn()?) };
        let terminal = Terminal::open(group);

        Ok(Self { group, guard, signals, terminal, grace, deadline, was_interrupted: false })
    }

    /// Waits until the command's first process ends or the lock is about to expire. Then ends the rest of the group.
    ///
    /// `held_until` returns the time until which the lock is safe. Each renewal moves it.
    pub(super) async fn supervise(mut self, held_until: impl Fn() -> Instant) -> JobEnd {
        let end = self.wait_for_leader(&held_until).await;

        let grace_end = Instant::now() + self.grace;
        self.group.terminate();

        loop {
            self.reap_children();

            let kill_at = grace_end.min(self.deadline);
            let now = Instant::now();
            if !self.group.exists() {
                return end;
            }
            if now.saturating_duration_since(kill_at) > KILL_TIMEOUT {
                return JobEnd::Unkillable;
            }
            if now >= kill_at {
                self.group.kill();
            }

            self.tick(held_until()).await;
        }
    }

    /// Waits until the *leader*, the command's first process, ends or the lock is about to expire.
    async fn wait_for_leader(&mut self, held_until: impl Fn() -> Instant) -> JobEnd {
        loop {
            let leader_status = self.reap_children();

            // The lock counts as lost one grace period before it expires, so that the command has time to exit. This is
            // checked first: if this process was stopped for a while, the leader may have ended only because the guard
            // killed it.
            if held_until() <= Instant::now() + self.grace {
                return JobEnd::LockLost;
            }
            if let Some(status) = leader_status {
                return self.end_of(status);
            }

            self.tick(held_until()).await;
        }
    }

    /// Reports a renewal to the guard, puts the command in the terminal's foreground if it needs that (`lend`), and
    /// waits briefly for a signal to forward.
    async fn tick(&mut self, held_until: Instant) {
        if held_until > self.deadline {
            self.deadline = held_until;
            self.guard.set_deadline(held_until);
        }

        if let Some(terminal) = &self.terminal {
            terminal.lend();
        }

        if let Ok(Some(signal)) = timeout(CHECK_INTERVAL, self.signals.next()).await {
            self.was_interrupted |= signal == Signal::INT;
            self.group.signal(signal);
        }
    }

    /// Reaps the children that have ended, and reacts to those that have stopped. Returns the status of the command's
    /// first process if it has ended.
    fn reap_children(&mut self) -> Option<WaitStatus> {
        let mut leader_status = None;

        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            if let Some(signal) = status.stopping_signal() {
                if let Some(terminal) = &mut self.terminal {
                    terminal.on_stop(signal);
                }
            } else if pid == self.group.leader {
                leader_status = Some(status);
            }
        }

        leader_status
    }

    /// Interprets the status of the command's first process.
    fn end_of(&self, status: WaitStatus) -> JobEnd {
        let Some(signal) = status.terminating_signal() else {
            return JobEnd::Exited(status.exit_status().unwrap_or(1) as u8);
        };

        if signal == libc::SIGINT
            && let Some(terminal) = &self.terminal
        {
            // This process has received the Ctrl-C, and forwarded it.
            if self.was_interrupted {
                return JobEnd::Interrupted(InterruptScope::Process);
            }

            // The command had the terminal, so the Ctrl-C reached only the command's group.
            if terminal.is_lent() {
                return JobEnd::Interrupted(InterruptScope::Group);
            }
        }

        JobEnd::Exited(SIGNAL_EXIT_BASE + signal as u8)
    }
}
