//! Sends signals to the process group in which `rondo lock` runs its command.

use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

/// How often to check whether a process group has ended. No system call waits for that.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A process and the processes that it has started.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProcessGroup {
    /// The ID of the first process, which is also the ID of the group.
    pub(super) leader: Pid,
}

impl ProcessGroup {
    /// Signals every process. An error is ignored, because a group that has ended needs no signal.
    pub(super) fn signal(self, signal: Signal) {
        let _ = kill_process_group(self.leader, signal);
    }

    /// Asks the processes to exit.
    pub(super) fn terminate(self) {
        self.signal(Signal::TERM);

        // A stopped process handles SIGTERM only after it continues.
        self.signal(Signal::CONT);
    }

    pub(super) fn kill(self) {
        self.signal(Signal::KILL);
    }

    /// Returns whether any process of the group is left.
    pub(super) fn exists(self) -> bool {
        test_kill_process_group(self.leader) != Err(Errno::SRCH)
    }
}
