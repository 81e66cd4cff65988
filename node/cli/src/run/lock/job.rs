//! Supervises the command of `rondo lock`, from its start until no process of its group is left.
//!
//! The command must not outlive the lock. It runs in a process group of its own, whose first process is the *leader*:
//!
//! 1. `wait_for_leader` waits until the leader ends, or until the lock is safe for no more than the *grace* period.
//! 2. `supervise` then sends the group SIGTERM, and SIGKILL when the grace period or the lock ends.
//!
//! Meanwhile each `tick` forwards signals to the group, and reports renewals of the lock to the *guard*. That is a
//! second process, which kills the group before the lock expires even if this process is stopped.
//!
//! Only the terminal's foreground group can read from it, and gets its Ctrl-C. So if the command needs the terminal,
//! this process *lends* it: it makes the command's group the foreground group, as a shell does.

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

    /// Ctrl-C has ended the command. The caller passes SIGINT on, so that a script that runs `rondo lock` stops too.
    /// The scope says whether to send it to this process only, or to this process's own group.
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
        // Makes the command start a new process group, and report that to the guard before its program runs.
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

    /// Reports a renewal to the guard, lends the terminal if the command needs it, and waits briefly for a signal to
    /// forward.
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
                    // Notes that the command needs the terminal if it was stopped for using it. Undoes a Ctrl-Z,
                    // because a stopped command would hold the lock indefinitely.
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
            // This process has received the Ctrl-C, and forwarded it. The rest of its group has received it too.
            if self.was_interrupted {
                return JobEnd::Interrupted(InterruptScope::Process);
            }

            // The command had the terminal, so the Ctrl-C reached only the command's group. This process's group, with
            // the calling script, still needs it.
            if terminal.is_lent() {
                return JobEnd::Interrupted(InterruptScope::Group);
            }
        }

        JobEnd::Exited(SIGNAL_EXIT_BASE + signal as u8)
    }
}
