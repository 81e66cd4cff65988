//! The orderly shutdown of a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// How long the node waits after SIGTERM before it closes the idle connections of its peers.
const DRAIN_NOTICE: Duration = Duration::from_millis(500);
/// The client port closes once no client has connected for this long.
const QUIET: Duration = Duration::from_millis(500);
/// The client port closes after this time in any case. Then `DRAIN_MAX` limits the wait for open connections.
const LISTEN_MAX: Duration = Duration::from_secs(5);
const DRAIN_MAX: Duration = Duration::from_secs(20);

/// SIGTERM and SIGINT. Their handlers are installed before anything else starts: process 1 of a container does not
/// receive a signal that it has no handler for, and would run on until it is killed.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// A signal that arrives from now on is not lost, even if `wait` is called later. SIGHUP is only logged.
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
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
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
pub(crate) struct OpenConnections(Arc<Counts>);

#[derive(Default)]
struct Counts {
    open: AtomicUsize,
    /// Connections accepted since the start.
    all: AtomicUsize,
}

/// A counted connection, from its acceptance until this is dropped.
pub(crate) struct CountedConnection(Arc<Counts>);

impl OpenConnections {
    pub(crate) fn count_one(&self) -> CountedConnection {
        self.0.open.fetch_add(1, Ordering::Relaxed);
        self.0.all.fetch_add(1, Ordering::Relaxed);
        CountedConnection(self.0.clone())
    }

    fn count(&self) -> usize {
        self.0.open.load(Ordering::Relaxed)
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What a drain closes, in this order.
#[derive(Default)]
pub(crate) struct Drain {
    pub(crate) clients: watch::Sender<bool>,
    pub(crate) peers: watch::Sender<bool>,
    pub(crate) listeners: watch::Sender<bool>,
}

/// Drains the node. Every answer is now the last one of its connection, and the peer port closes. Idle connections of peers end
/// a moment later. The node listens until its clients have gone elsewhere, because a refused connection is a lost request.
pub(crate) async fn drain_node(drain: &Drain, open: &OpenConnections) {
    drain.clients.send_replace(true);
    tokio::time::sleep(DRAIN_NOTICE).await;
    drain.peers.send_replace(true);
    let quiet = async {
        let mut before = usize::MAX;
        while std::mem::replace(&mut before, open.0.all.load(Ordering::Relaxed)) != before {
            tokio::time::sleep(QUIET).await;
        }
    };
    let _ = tokio::time::timeout(LISTEN_MAX, quiet).await;
    drain.listeners.send_replace(true);
    let ended = async {
        while open.count() > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(DRAIN_MAX, ended).await.is_err() {
        tracing::warn!(connections = open.count(), "connections are still open at the end of the drain");
    }
}
