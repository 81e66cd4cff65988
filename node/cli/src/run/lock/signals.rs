//! Signal handling for `rondo lock`, which catches signals in order to forward them to its command.

#![allow(unsafe_code, reason = "neither std nor rustix can read or set how a signal is handled")]

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::{io, mem, ptr};

use rustix::process::{Signal, getpid, kill_current_process_group, kill_process};
use tokio::signal::unix::{self, SignalKind};

/// The signals that are forwarded to the command.
const FORWARDED: [Signal; 7] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2, Signal::WINCH];

/// Receives signals, which then do not have their default actions.
#[derive(Debug)]
pub(super) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    pub(super) fn catch() -> io::Result<Self> {
        let mut signals = Self { streams: Vec::new() };

        // SIGTSTP is caught so that Ctrl-Z does not stop this process, and with it the renewals of the lock.
        for signal in FORWARDED.into_iter().chain([Signal::TSTP]) {
            // A signal that is ignored, as under `nohup`, stays ignored. The command then ignores it too.
            if !is_ignored(signal) {
                signals.listen_for(signal)?;
            }
        }

        // SIGCHLD wakes this process as soon as a child exits or stops.
        signals.listen_for(Signal::CHILD)?;
        Ok(signals)
    }

    fn listen_for(&mut self, signal: Signal) -> io::Result<()> {
        let stream = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
        self.streams.push((signal, stream));
        Ok(())
    }

    /// Waits for any caught signal. Returns it if it is to be forwarded to the command.
    pub(super) async fn next(&mut self) -> Option<Signal> {
        let signal = poll_fn(|context| self.poll_any(context)).await;
        if FORWARDED.contains(&signal) { Some(signal) } else { None }
    }

    fn poll_any(&mut self, context: &mut Context<'_>) -> Poll<Signal> {
        for (signal, stream) in &mut self.streams {
            if stream.poll_recv(context).is_ready() {
                return Poll::Ready(*signal);
            }
        }

        Poll::Pending
    }
}

fn is_ignored(signal: Signal) -> bool {
    // SAFETY: all zeros are a valid `sigaction`, and without a new action the call only writes into it.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal.as_raw(), ptr::null(), &raw mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

pub(super) fn ignore(signal: Signal) {
    // SAFETY: no handler is installed.
    unsafe { libc::signal(signal.as_raw(), libc::SIG_IGN) };
}

pub(super) fn ignore_forwarded() {
    for signal in FORWARDED {
        ignore(signal);
    }
}

/// The processes that must get a SIGINT after Ctrl-C has ended the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InterruptScope {
    /// Only this process. The rest of its process group has already received the Ctrl-C.
    Process,

    /// This process's whole group. The command had the terminal, so the script that runs `rondo lock` got no signal.
    Group,
}

/// Kills this process with SIGINT. Exiting with a code would not do: after Ctrl-C, a shell stops its script only if its
/// child has died of that signal.
pub(super) fn raise_interrupt(scope: InterruptScope) {
    // SAFETY: no handler is installed.
    unsafe { libc::signal(libc::SIGINT, libc::SIG_DFL) };

    let _ = match scope {
        InterruptScope::Process => kill_process(getpid(), Signal::INT),
        InterruptScope::Group => kill_current_process_group(Signal::INT),
    };
}
