//! Child processes that are killed when their test ends.

use std::ffi::OsStr;
use std::fs::File;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::wait::eventually;

/// Exit status of a child process.
pub type Ended = ExitStatus;

/// Longest time for a killed process to exit.
const GONE: Duration = Duration::from_secs(20);

/// A running child process. Dropping it kills the process.
#[derive(Debug)]
pub struct Child(std::process::Child);

/// Creates a command without the `RONDO_…` and `OTEL_…` variables of this process (J4). Those variables configure the tests, not the
/// program.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if ["RONDO_", "OTEL_"].iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
            command.env_remove(name);
        }
    }
    command
}

impl Child {
    /// Starts a command and appends its stdout and stderr to the file `log`.
    pub fn spawn(mut command: Command, log: &Path) -> Self {
        let open = || File::options().create(true).append(true).open(log);
        let file = open().expect("a temporary directory is writable");
        let errors = file.try_clone().expect("a file handle can be cloned");
        command.stdin(Stdio::null()).stdout(file).stderr(errors);
        Self(command.spawn().expect("the binary under test can be started"))
    }

    /// The process id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Sends a signal, and after SIGSTOP waits until the process has stopped. Does nothing if it has ended.
    pub fn signal(&self, signal: Signal) {
        let _ = kill_process(self.pid(), signal);
        if signal == Signal::STOP {
            // One thread takes the signal and stops the others. Until it gets a core, they go on answering requests.
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = waitid(WaitId::Pid(self.pid()), options);
        }
    }

    /// The exit status, or `None` while the process runs.
    pub fn ended(&mut self) -> Option<Ended> {
        self.0.try_wait().expect("a child of this process can be waited for")
    }

    /// Sends SIGKILL and waits until the process has ended.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait(GONE);
    }

    /// Waits until the process ends. Panics after `within`.
    #[track_caller]
    pub fn wait(&mut self, within: Duration) -> Ended {
        eventually(within, "the end of a process", || self.ended().ok_or_else(|| "still running".into()))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // SIGKILL also ends a stopped process. Errors are ignored: the test may already be panicking.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the last `lines` lines of a file, with a heading.
pub(crate) fn tail(path: &Path, lines: usize) -> String {
    let text = String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
    let all: Vec<&str> = text.lines().collect();
    let name = path.file_name().unwrap_or(OsStr::new("?")).to_string_lossy();
    format!("--- end of {name}\n{}\n", all[all.len().saturating_sub(lines)..].join("\n"))
}
