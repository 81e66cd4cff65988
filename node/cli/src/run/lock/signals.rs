//! The signals of `rondo lock`, and the calls on them that the standard library lacks.

#![allow(unsafe_code, reason = "neither std nor rustix can read or set how a signal is handled")]

use std::future::poll_fn;
use std::task::Poll;
use std::{io, mem, ptr};

use rustix::process::{Signal, getpid, kill_current_process_group, kill_process};
use tokio::signal::unix::{self, SignalKind};

/// Signals that are meant for the command.
const FORWARDED: [Signal; 7] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2, Signal::WINCH];

/// Receives signals instead of their default actions.
#[derive(Debug)]
pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// A signal that is ignored, as by `nohup`, stays so. The command then ignores it too.
    pub(super) fn catch() -> io::Result<Self> {
        let caught = FORWARDED.into_iter().chain([Signal::TSTP]).filter(|signal| !is_ignored(*signal));
        let stream = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        caught.chain([Signal::CHILD]).map(stream).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for a signal. Returns it if it is meant for the command.
    pub(super) async fn next(&mut self) -> Option<Signal> {
        let signal = poll_fn(|context| {
            let arrived =
                self.0.iter_mut().find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            arrived.map_or(Poll::Pending, Poll::Ready)
        });
        Some(signal.await).filter(|signal| FORWARDED.contains(signal))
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
    FORWARDED.into_iter().for_each(ignore);
}

/// The processes that have yet to learn of a Ctrl-C.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Process,
    /// The command had the terminal, so the script that runs `rondo lock` has got no signal.
    Group,
}

/// Dies of SIGINT. Only then does a shell stop its script.
pub(super) fn interrupt(reach: Reach) {
    // SAFETY: no handler is installed.
    unsafe { libc::signal(libc::SIGINT, libc::SIG_DFL) };
    let _ = match reach {
        Reach::Process => kill_process(getpid(), Signal::INT),
        Reach::Group => kill_current_process_group(Signal::INT),
    };
}
