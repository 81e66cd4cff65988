//! A connection that is being opened, and its time limits.
//!
//! Until the peer's system has accepted the connection, an attempt has cost the peer nothing, and a new one finds a repaired link
//! soonest. From then on, a new attempt would only wait behind this one. So a handshake that misses its limit is *late*: nothing
//! waits for it any longer, but it continues (P9).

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
use crate::handshake::Purpose;
use crate::options::LATE_MAX;
use crate::stats::PeerStats;

/// The round trips of a new connection: one for TCP, one for TLS, and two for the handshake.
pub(crate) const CONNECT_TRIPS: u32 = 4;

/// The progress of an attempt. Its steps are the name lookup with TCP, TLS, hello and proof.
pub(crate) struct Steps {
    limit: Duration,
    /// The delay of gossip before the attempt. A later one may only tell how long the link was cut.
    delay: Duration,
    began: Mutex<Instant>,
    /// The sockets that are connected. There can be one for the announced address, and one for the host name.
    accepted: AtomicU8,
}

impl Steps {
    /// Each step is due within `limit`, so the distance need not be known. A crowded link adds to that.
    pub(crate) fn new(network: &Network, peer: Option<NodeId>, limit: Duration) -> Arc<Self> {
        let delay = peer.and_then(|node| network.health().get(node)).map(|peer| peer.round_trips.delay());
        let delay = delay.unwrap_or_default();
        let limit = limit + 2 * delay;
        Arc::new(Self { limit, delay, began: Mutex::new(Instant::now()), accepted: AtomicU8::new(0) })
    }

    /// Begins the next step, and returns the time.
    pub(crate) fn begin(&self) -> Instant {
        let now = Instant::now();
        *self.began.lock() = now;
        now
    }

    pub(super) fn on_accepted(&self) {
        self.accepted.fetch_add(1, Relaxed);
    }

    /// Notes that the handshake on an accepted socket has failed. Another address gets a full step.
    pub(super) fn on_closed(&self) {
        self.accepted.fetch_sub(1, Relaxed);
        self.begin();
    }

    pub(crate) fn is_accepted(&self) -> bool {
        self.accepted.load(Relaxed) > 0
    }

    pub(crate) fn is_late(&self) -> bool {
        self.is_accepted() && Instant::now() >= self.due()
    }

    /// Whether the current step has taken longer than `limit`, although the peer has been active on other connections.
    pub(crate) fn seems_lost(&self, peer: &PeerStats, limit: Duration) -> bool {
        // A busy peer delays a handshake as it delays gossip, but its system accepts a connection at once.
        let limit = if self.is_accepted() { limit + CONNECT_TRIPS * self.delay } else { limit };
        let silence = self.began.lock().elapsed();
        silence >= limit && peer.was_alive_since(peer.now().saturating_sub(silence))
    }

    /// When the current step should be complete.
    pub(crate) fn due(&self) -> Instant {
        *self.began.lock() + self.limit
    }

    fn give_up_at(&self) -> Instant {
        *self.began.lock() + if self.is_accepted() { self.limit.max(LATE_MAX) } else { self.limit }
    }
}

/// An attempt to connect. Dropping it closes its socket.
pub(crate) struct Opening {
    pub(crate) steps: Arc<Steps>,
    pub(crate) result: Pin<Box<dyn Future<Output = Result<Connection, PeerError>> + Send>>,
}

impl Opening {
    pub(crate) fn new(
        network: &Arc<Network>,
        address: &str,
        purpose: Purpose,
        expects: Option<NodeId>,
        steps: Arc<Steps>,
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

/// Waits for the work until a deadline that moves with its progress. `None` if the deadline has passed.
pub(crate) async fn until<F: Future + ?Sized>(
    deadline: impl Fn() -> Instant,
    mut work: Pin<&mut F>,
) -> Option<F::Output> {
    loop {
        match timeout_at(deadline(), &mut work).await {
            Ok(output) => return Some(output),
            Err(_) if Instant::now() >= deadline() => return None,
            Err(_) => {}
        }
    }
}
