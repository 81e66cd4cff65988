//! Timeouts for clients, which allow for a pause of the node itself.
//!
//! An ordinary timer would blame the client for such a pause:
//!
//! 1. The process is frozen, or starved of processor time.
//! 2. A request arrives in time, and waits in the socket while the deadline passes.
//! 3. The process continues. The timer fires before the runtime has polled the socket, and the request is dropped.
//!
//! So a timer that fires late is extended by as much as it was late. Connections use [`client_timeout`] or a [`Timer`]
//! whenever they wait for a client.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// The longest extension. It is enough to poll all sockets, and to finish a TLS handshake.
const EXTENSION_MAX: Duration = Duration::from_secs(2);
/// If an extension ends at least this late, the node has paused again, and the deadline is extended once more.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The most extensions of one deadline, so that a node whose timers are always late still drops silent clients.
const EXTENSIONS_MAX: u8 = 5;

/// A timer for a deadline that usually moves before it is reached. It is set again only when it fires or when the
/// deadline becomes earlier.
#[derive(Default)]
pub(super) struct Timer {
    sleep: Option<Pin<Box<Sleep>>>,
    extension: Option<Extension>,
}

/// How far a deadline has been extended.
#[derive(Clone, Copy)]
struct Extension {
    /// The caller's deadline. The extension no longer applies once the caller passes a different one.
    deadline: Instant,
    /// The extended deadline.
    until: Instant,
    /// The number of extensions so far.
    count: u8,
}

impl Timer {
    /// Is ready once `deadline` and all its extensions have passed.
    pub(super) fn poll_until(&mut self, cx: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        loop {
            let Extension { until, count, .. } = match self.extension {
                Some(extension) if extension.deadline == deadline => extension,
                _ => Extension { deadline, until: deadline, count: 0 },
            };
            ready!(self.poll_sleep(cx, until));

            // If an extension has ended on time, the node was running, and has had the chance to poll its sockets.
            let lateness = until.elapsed();
            let has_polled_sockets = count > 0 && lateness < PAUSE_MIN;
            if has_polled_sockets || count == EXTENSIONS_MAX {
                return Poll::Ready(());
            }

            let until = Instant::now() + lateness.min(EXTENSION_MAX);
            self.extension = Some(Extension { deadline, until, count: count + 1 });
        }
    }

    /// Is ready once `until` has passed.
    fn poll_sleep(&mut self, cx: &mut Context<'_>, until: Instant) -> Poll<()> {
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        if sleep.deadline() > until {
            sleep.as_mut().reset(until);
        }

        // The sleep may still be set for an earlier time. It is moved only when it fires.
        while sleep.as_mut().poll(cx).is_ready() {
            if sleep.deadline() >= until {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(until);
        }
        Poll::Pending
    }
}

/// Waits for something that depends on a client. Returns `None` if the client takes longer than `limit`.
pub(crate) async fn client_timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    let deadline = Instant::now() + limit;
    let mut timer = Timer::default();
    tokio::select! {
        biased;
        output = future => Some(output),
        () = poll_fn(|cx| timer.poll_until(cx, deadline)) => None,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_is_extended_by_as_much_as_it_is_late() {
        for (pause_s, ends_after_s) in [(0, 10), (9, 10), (11, 12), (100, 102)] {
            let began = Instant::now();
            let waiting = client_timeout(Duration::from_secs(10), std::future::pending::<()>());
            let (output, ()) = tokio::join!(waiting, tokio::time::advance(Duration::from_secs(pause_s)));
            assert_eq!(output, None);
            assert_eq!(began.elapsed().as_secs(), ends_after_s, "after a pause of {pause_s} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn further_pauses_extend_it_again_but_not_for_ever() {
        let mut waiting = Box::pin(client_timeout(Duration::from_secs(10), std::future::pending::<()>()));
        for _ in 0..=EXTENSIONS_MAX {
            assert_eq!(waiting.as_mut().now_or_never(), None);
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        assert_eq!(waiting.now_or_never(), Some(None));
    }
}
