//! The parts of an orderly shutdown: the signals that start it, and the drain that closes the node's connections.
//!
//! `Node::run` waits for [`StopSignals`], and later calls [`drain_node`]. The drain closes connections and ports in
//! stages, so that clients have time to move to other nodes without losing a request:
//!
//! 1. At once: the peer port closes, and each client connection closes after its next response.
//! 2. After 0.5 s: the idle connections of peers close.
//! 3. Once no new connection has arrived for 0.5 s, but at most 5 s later: the client port closes.
//! 4. The drain waits up to 20 s for the connections that are still open.
//!
//! This file only announces the stages (`DrainSignals`). The tasks that own the ports and connections close them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// The time between closing the peer port and closing the idle connections of peers.
const PEER_NOTICE: Duration = Duration::from_millis(500);
/// The client port closes once no client has connected for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// The client port closes after this long even if clients keep connecting.
const QUIET_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a drain waits for open connections after the client port has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// SIGTERM and SIGINT.
///
/// Their handlers are installed before the node starts. Process 1 of a container does not receive a signal that it has
/// no handler for, so it would keep running until it is killed.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the handlers. A signal that arrives from now on is not lost, even if `wait` is called later. SIGHUP is
    /// only logged.
    pub(crate) fn listen() -> std::io::Result<Self> {
        let mut hangup = signal(SignalKind::hangup())?;
        tokio::spawn(async move {
            while hangup.recv().await.is_some() {
                tracing::info!(
                    "SIGHUP is ignored: certificates and secrets are reloaded automatically, and settings need a \
                     restart"
                );
            }
        });

        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self { terminate, interrupt })
    }

    /// Waits until one of the signals has arrived since the last call.
    pub(crate) async fn wait(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Counts the open connections of clients and peers. A drain waits for them.
#[derive(Clone, Default)]
pub(crate) struct OpenConnections(Arc<ConnectionCounts>);

#[derive(Default)]
struct ConnectionCounts {
    open: AtomicUsize,
    /// Connections accepted since the start.
    accepted_total: AtomicUsize,
}

/// A guard that counts one connection as open until it is dropped.
pub(crate) struct CountedConnection(Arc<ConnectionCounts>);

impl OpenConnections {
    pub(crate) fn count_one(&self) -> CountedConnection {
        self.0.open.fetch_add(1, Ordering::Relaxed);
        self.0.accepted_total.fetch_add(1, Ordering::Relaxed);
        CountedConnection(self.0.clone())
    }

    fn count(&self) -> usize {
        self.0.open.load(Ordering::Relaxed)
    }

    /// Returns once a whole [`QUIET_PERIOD`] has passed without a new connection.
    async fn until_none_arrive(&self) {
        let mut accepted_before = self.0.accepted_total.load(Ordering::Relaxed);
        loop {
            tokio::time::sleep(QUIET_PERIOD).await;

            let accepted = self.0.accepted_total.load(Ordering::Relaxed);
            if accepted == accepted_before {
                return;
            }
            accepted_before = accepted;
        }
    }

    async fn until_all_are_closed(&self) {
        while self.count() > 0 {
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The stages of a drain, in order. Each becomes true when its stage begins.
#[derive(Default)]
pub(crate) struct DrainSignals {
    /// Each response to a client is now the last one on its connection. The peer port closes at this stage too.
    pub(crate) clients: watch::Sender<bool>,
    /// The idle connections of peers end.
    pub(crate) peers: watch::Sender<bool>,
    /// The client port closes.
    pub(crate) listeners: watch::Sender<bool>,
}

/// Goes through the stages of a drain, and then waits a limited time for the remaining connections to end.
pub(crate) async fn drain_node(drain: &DrainSignals, open: &OpenConnections) {
    drain.clients.send_replace(true);

    tokio::time::sleep(PEER_NOTICE).await;
    drain.peers.send_replace(true);

    // The node listens until its clients have gone elsewhere, because a refused connection is a lost request.
    let _ = tokio::time::timeout(QUIET_TIMEOUT, open.until_none_arrive()).await;
    drain.listeners.send_replace(true);

    if tokio::time::timeout(CLOSE_TIMEOUT, open.until_all_are_closed()).await.is_err() {
        tracing::warn!(connections = open.count(), "connections are still open at the end of the drain");
    }
}
