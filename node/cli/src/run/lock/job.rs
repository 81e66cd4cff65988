//! The command of a lock, from its start until no process of its group is left.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, wait};
use tokio::time::timeout;

use super::group::{CHECK_INTERVAL, Group};
use super::guard::Guard;
use super::signals::{Reach, Signals};
use super::terminal::Terminal;

/// How long processes may outlast SIGKILL, which does not end those of other users.
const KILLED_WITHIN: Duration = Duration::from_secs(5);

/// How a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// By itself, with the exit code that a shell would report.
    Exited(u8),
    /// By Ctrl-C.
    Interrupted(Reach),
    /// The lock could not be kept.
    LockLost,
    /// Some process cannot be ended.
    Unkillable,
}

/// A running command.
#[derive(Debug)]
pub(super) struct Job {
    group: Group,
    guard: Guard,
    signals: Signals,
    terminal: Option<Terminal>,
    /// The time between SIGTERM and SIGKILL.
    grace: Duration,
    /// When the guard kills the group.
    deadline: Instant,
    /// Whether this process has got a SIGINT.
    was_interrupted: bool,
}

impl Job {
    /// Starts the command, for a lock that is held until `deadline`.
    pub(super) fn start(mut command: Command, guard: Guard, deadline: Instant, grace: Duration) -> io::Result<Self> {
        // In a container, no other process may collect the command's orphans. They would stay in the group for ever.
        rondo_platform::adopt_orphans();
        let signals = Signals::catch()?;
        guard.cover(&mut command, deadline)?;
        let group = Group(Pid::from_child(&command.spawn()?));
        Ok(Self { group, guard, signals, terminal: Terminal::open(group), grace, deadline, was_interrupted: false })
    }

    /// Waits until the first process ends or the lock is about to run out. Then ends the rest of the group.
    pub(super) async fn supervise(mut self, held_until: impl Fn() -> Instant) -> End {
        let end = loop {
            let status = self.collect();
            // After a stop of this process, the command may have died at the hands of the guard.
            if held_until() <= Instant::now() + self.grace {
                break End::LockLost;
            }
            match status {
                Some(status) => break self.end_of(status),
                None => self.pause(held_until()).await,
            }
        };
        let killed_at = Instant::now() + self.grace;
        self.group.terminate();
        loop {
            self.collect();
            let killed_at = killed_at.min(self.deadline);
            match Instant::now().checked_duration_since(killed_at) {
                _ if !self.group.exists() => return end,
                Some(since) if since > KILLED_WITHIN => return End::Unkillable,
                Some(_) => self.group.kill(),
                None => {}
            }
            self.pause(held_until()).await;
        }
    }

    /// Passes on a renewal, the terminal and a signal.
    async fn pause(&mut self, held_until: Instant) {
        if held_until > self.deadline {
            self.deadline = held_until;
            self.guard.set_deadline(held_until);
        }
        self.terminal.iter().for_each(Terminal::lend);
        if let Ok(Some(signal)) = timeout(CHECK_INTERVAL, self.signals.next()).await {
            self.was_interrupted |= signal == Signal::INT;
            self.group.signal(signal);
        }
    }

    /// Collects the children that have ended. Returns the status of the command's first process if it is among them.
    fn collect(&mut self) -> Option<WaitStatus> {
        let mut of_first = None;
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            match status.stopping_signal() {
                Some(signal) => self.terminal.iter_mut().for_each(|terminal| terminal.on_stop(signal)),
                None if pid == self.group.0 => of_first = Some(status),
                None => {}
            }
        }
        of_first
    }

    fn end_of(&self, status: WaitStatus) -> End {
        match (status.terminating_signal(), &self.terminal) {
            (Some(libc::SIGINT), Some(_)) if self.was_interrupted => End::Interrupted(Reach::Process),
            (Some(libc::SIGINT), Some(terminal)) if terminal.is_lent() => End::Interrupted(Reach::Group),
            (Some(signal), _) => End::Exited(128 + signal as u8),
            (None, _) => End::Exited(status.exit_status().unwrap_or(1) as u8),
        }
    }
}
