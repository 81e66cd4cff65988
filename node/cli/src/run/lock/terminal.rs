//! Lends the terminal to the command of `rondo lock`.
//!
//! Only the terminal's *foreground* process group can read from it, and the command runs in a group of its own. So
//! `rondo lock` puts that group in the foreground, as a shell does.

use std::fs::File;
use std::io::{IsTerminal, stdin, stdout};

use rustix::process::{Pid, Signal, getpgrp};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

use super::group::ProcessGroup;
use super::signals;

/// The controlling terminal. Dropping this takes it back from the command.
#[derive(Debug)]
pub(super) struct Terminal {
    file: File,
    command: ProcessGroup,

    /// Whether the command should be in the foreground.
    is_wanted: bool,
}

impl Terminal {
    /// Returns `None` if this process has no controlling terminal.
    pub(super) fn open(command: ProcessGroup) -> Option<Self> {
        let file = File::open("/dev/tty").ok()?;

        // This process will be in the background. SIGTTOU would stop it there when it writes a message, or takes the
        // terminal back.
        signals::ignore(Signal::TTOU);

        // In a pipeline, another program may need the terminal, as a pager does. There the command gets it only when it
        // tries to use it.
        let is_wanted = stdin().is_terminal() && stdout().is_terminal();
        Some(Self { file, command, is_wanted })
    }

    /// Reacts to the signal that has stopped the command.
    pub(super) fn on_stop(&mut self, signal: i32) {
        match signal {
            // The command has tried to use the terminal from the background.
            libc::SIGTTIN | libc::SIGTTOU => self.is_wanted = true,
            // Ctrl-Z is undone, because a stopped command would hold the lock indefinitely.
            libc::SIGTSTP => self.command.signal(Signal::CONT),
            _ => {}
        }
    }

    /// Puts the command in the foreground, if it wants the terminal and this process has it. If `rondo lock` runs in
    /// the background, that has to wait for the shell's `fg`.
    pub(super) fn lend(&self) {
        if !self.is_wanted || !self.is_foreground(getpgrp()) {
            return;
        }

        if tcsetpgrp(&self.file, self.command.leader).is_ok() {
            // The command may have been stopped for using the terminal too early.
            self.command.signal(Signal::CONT);
        }
    }

    pub(super) fn is_lent(&self) -> bool {
        self.is_foreground(self.command.leader)
    }

    fn is_foreground(&self, group: Pid) -> bool {
        tcgetpgrp(&self.file) == Ok(group)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if self.is_lent() {
            let _ = tcsetpgrp(&self.file, getpgrp());
        }
    }
}
