//! The terminal, which only one process group at a time can read.

use std::fs::File;
use std::io::{IsTerminal, stdin, stdout};

use rustix::process::{Pid, Signal, getpgrp};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

use super::group::Group;
use super::signals;

/// The controlling terminal, which `rondo lock` lends to its command. Dropping this takes it back.
#[derive(Debug)]
pub(super) struct Terminal {
    file: File,
    command: Group,
    is_wanted: bool,
}

impl Terminal {
    /// Returns `None` without a terminal. In a pipeline, another program may need it, as a pager does. There the command
    /// gets it only when it tries to use it.
    pub(super) fn open(command: Group) -> Option<Self> {
        let file = File::open("/dev/tty").ok()?;
        // This signal would stop a process in the background that writes a message, or takes the terminal back.
        signals::ignore(Signal::TTOU);
        Some(Self { file, command, is_wanted: stdin().is_terminal() && stdout().is_terminal() })
    }

    /// Reacts to the signal that has stopped the command. Ctrl-Z is undone: a stopped command would block the lock.
    pub(super) fn on_stop(&mut self, signal: i32) {
        match signal {
            libc::SIGTTIN | libc::SIGTTOU => self.is_wanted = true,
            libc::SIGTSTP => self.command.signal(Signal::CONT),
            _ => {}
        }
    }

    /// Passes the terminal on if the command wants it. In the background, that has to wait for the shell's `fg`.
    pub(super) fn lend(&self) {
        if self.is_wanted && self.is_with(getpgrp()) && tcsetpgrp(&self.file, self.command.0).is_ok() {
            self.command.signal(Signal::CONT);
        }
    }

    pub(super) fn is_lent(&self) -> bool {
        self.is_with(self.command.0)
    }

    fn is_with(&self, group: Pid) -> bool {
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
