//! Puts time limits on opening a connection to a peer.
//!
//! Opening takes four steps: the name lookup with TCP, then TLS, then the two requests of the handshake (*hello* and
//! *proof*). An `Attempt` takes these steps, and reports each to a [`ConnectSteps`], which times the current one.
//! [`ConnectAttempt`] is the running attempt, as its caller holds it.
//!
//! What a missed limit means depends on whether the peer's operating system has *accepted* the TCP connection. With a
//! limit of 1 s for each step:
//!
//! - TCP has not connected after 1 s. The attempt ends. It has cost the peer nothing, and a new attempt finds a
//!   repaired link soonest.
//! - TCP has connected, but the hello has no response after 1 s. The handshake is *late*. A new attempt would only wait
//!   behind this one and add to the peer's load, so this one continues until the step has taken 10 s (`LATE_MAX`). The
//!   caller checks `is_late`, and lets its requests turn to other replicas. Later requests can still use the
//!   connection.
//!
//! A caller can also drop an attempt early, if `seems_lost` says that its packets do not get through.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_ring::NodeId;
use tokio::time::{Instant, timeout_at};

use super::{Attempt, Connection};
use crate::client::Network;
use crate::error::PeerError;
use crate::handshake::ConnectionPurpose;
use crate::options::LATE_MAX;
use crate::stats::PeerStats;

/// The round trips of a new connection: one for TCP, one for TLS, and two for the handshake.
pub(crate) const CONNECT_TRIPS: u32 = 4;

/// The progress of an attempt, which the attempt updates and its caller reads.
pub(crate) struct ConnectSteps {
    /// The time allowed for each step.
    limit: Duration,
    /// The congestion on the link: how much longer than usual gossip with this peer took before the attempt. It is read
    /// only once, because gossip that gets through later may have waited for a cut link, which is no congestion.
    delay: Duration,
    /// When the current step began.
    began: Mutex<Instant>,
    /// The number of connected sockets. There can be two, because an attempt races the IP address that the peer has
    /// announced through gossip against the addresses of its host name.
    accepted: AtomicU8,
}

impl ConnectSteps {
    /// Gives each step `limit`, plus twice the link's congestion. Steps are timed separately, so that the caller need
    /// not know how long all round trips to a far peer take.
    pub(crate) fn new(network: &Network, peer: Option<NodeId>, limit: Duration) -> Arc<Self> {
        let stats = peer.and_then(|node| network.health().get(node));
        let delay = stats.map(|stats| stats.round_trips.delay()).unwrap_or_default();
        let limit = limit + 2 * delay;

        Arc::new(Self { limit, delay, began: Mutex::new(Instant::now()), accepted: AtomicU8::new(0) })
    }

    /// Begins the next step, and returns the time.
    pub(crate) fn begin(&self) -> Instant {
        let now = Instant::now();
        *self.began.lock() = now;
        now
    }

    /// Notes that the peer's operating system has accepted a TCP connection.
    pub(super) fn on_accepted(&self) {
        self.accepted.fetch_add(1, Relaxed);
    }

    /// Notes that the handshake on an accepted socket has failed. Another address then gets the full time of a step.
    pub(super) fn on_closed(&self) {
        self.accepted.fetch_sub(1, Relaxed);
        self.begin();
    }

    pub(crate) fn is_accepted(&self) -> bool {
        self.accepted.load(Relaxed) > 0
    }

    /// Whether the peer has accepted the connection, but the current step has missed its limit.
    pub(crate) fn is_late(&self) -> bool {
        self.is_accepted() && Instant::now() >= self.due()
    }

    /// Whether the attempt's packets seem to be lost: the current step has taken longer than `limit`, although the peer
    /// has been active on other connections since the step began.
    ///
    /// `limit` is the caller's own threshold for this question, and is independent of `self.limit`.
    pub(crate) fn seems_lost(&self, peer: &PeerStats, limit: Duration) -> bool {
        // After TCP has connected, the steps depend on the peer's process. If that is busy, it delays them as it delays
        // gossip, so allow for that. The TCP step needs no allowance, because the operating system accepts at once.
        let limit = if self.is_accepted() { limit + CONNECT_TRIPS * self.delay } else { limit };

        let silence = self.began.lock().elapsed();
        silence >= limit && peer.was_alive_since(peer.now().saturating_sub(silence))
    }

    /// When the current step should be complete.
    pub(crate) fn due(&self) -> Instant {
        *self.began.lock() + self.limit
    }

    /// When the attempt ends, unless a new step begins first. A late handshake gets more time.
    fn give_up_at(&self) -> Instant {
        let limit = if self.is_accepted() { self.limit.max(LATE_MAX) } else { self.limit };
        *self.began.lock() + limit
    }
}

/// An attempt to connect. Dropping it closes its socket.
pub(crate) struct ConnectAttempt {
    pub(crate) steps: Arc<ConnectSteps>,
    /// The attempt makes progress only while this future is polled.
    pub(crate) result: Pin<Box<dyn Future<Output = Result<Connection, PeerError>> + Send>>,
}

impl ConnectAttempt {
    pub(crate) fn new(
        network: &Arc<Network>,
        address: &str,
        purpose: ConnectionPurpose,
        expects: Option<NodeId>,
        steps: Arc<ConnectSteps>,
    ) -> Self {
        steps.begin();
        let attempt =
            Attempt { network: network.clone(), address: address.into(), purpose, expects, steps: steps.clone() };

        let result = Box::pin(async move {
            let opened = until(|| attempt.steps.give_up_at(), pin!(attempt.run())).await;
            opened.unwrap_or(Err(PeerError::HandshakeTimedOut))
        });
        Self { steps, result }
    }
}

/// Waits for `work` until a deadline that can move. `deadline` is evaluated again whenever the time that it last
/// returned is reached. Returns `None` if the deadline has passed.
pub(crate) async fn until<F: Future + ?Sized>(
    deadline: impl Fn() -> Instant,
    mut work: Pin<&mut F>,
) -> Option<F::Output> {
    loop {
        match timeout_at(deadline(), &mut work).await {
            Ok(output) => return Some(output),
            Err(_) if Instant::now() >= deadline() => return None,
            // The deadline has moved in the meantime.
            Err(_) => {}
        }
    }
}
