//! Opens a connection to a peer, and decides how long queued operations wait for it.
//!
//! A *channel* is the queue of one traffic class to one peer. Its task calls [`Channel::connect`] when it has work but
//! no connection. Operations should survive a quick reconnect, but should fail fast if the peer is gone, so that their
//! requests turn to other replicas.
//!
//! Operations keep waiting, up to their own deadlines, while nothing has failed or the channel has another connection.
//! Once the last connection or an attempt to connect has failed, the table applies. Its times are those of the default
//! `reconnect_patience` and a near peer:
//!
//! | time since the call | the operations |
//! |---|---|
//! | up to 100 ms (`refuse_from`) | wait |
//! | up to 400 ms (`refuse_alive_from`) | wait if the peer has shown life on another connection, or else are refused |
//! | later | are refused |
//!
//! Refusing the operations does not end the attempt to connect. Two rare things can happen to that attempt:
//!
//! - The handshake is *late*: the peer has accepted the TCP connection, but a step has missed its time limit. That
//!   counts as a failure, and the queued operations are refused at once unless the channel has another connection. The
//!   handshake still continues, because a new one would only add to the peer's load (P9).
//! - The attempt *seems lost*: it has made no progress for 300 ms (`lost_after`), although the peer is active on other
//!   connections. It is replaced, because the operating system retransmits its packets at growing intervals. Each
//!   replacement gets twice the time, so one of them succeeds if the peer is merely slow.
//!
//! A channel can have several connections, each with a task of its own.

use tokio::time::{Instant, timeout};

use super::connection::Connection;
use super::connection::opening::{CONNECT_TRIPS, ConnectAttempt, ConnectSteps};
use super::connection_worker::{Channel, TICK};
use super::error::PeerError;
use super::handshake::ConnectionPurpose;
use super::stats::InFlightBatch;

/// A step of the first attempt seems lost after this multiple of the time that operations wait for a connection.
const SLOW_CONNECT_FACTOR: u32 = 3;

impl Channel {
    /// Opens a connection. Meanwhile, queued operations expire at their deadlines. After a failure they wait only for
    /// `reconnect_patience`, unless the peer has shown signs of life since.
    pub(super) async fn connect(&self) -> Result<Connection, PeerError> {
        let mut opening = self.open()?;

        // The round trip time if the peer is far away, and otherwise zero.
        let distance = self.stats.distance();
        if !distance.is_zero() && self.queue.has_connection() {
            // A handshake with a far peer takes long, so let the task of an open connection send the queued operations
            // meanwhile.
            self.queue.wake_another();
        }

        // A far peer gets extra time for the round trips of a connect.
        let patience = self.network.options().reconnect_patience + CONNECT_TRIPS * distance;
        // The queue is broken if its last connection, or its last attempt to connect, has failed.
        let mut has_failed = self.queue.is_broken();

        // The peer's statistics notice a silent peer by how long a batch of operations has waited for its response. The
        // handshake is entered there as such a batch. `None` once the handshake is late, and has been counted as a
        // failure.
        let mut in_flight = Some(InFlightBatch::new(&self.stats, self.class));

        let mut lost_after = patience * SLOW_CONNECT_FACTOR;

        // These are the two limits in the table above.
        let mut refuse_from = Instant::now() + patience;
        let refuse_alive_from = refuse_from + lost_after;
        let began = self.stats.now();

        loop {
            // Wait for the attempt, but check the queue at every `TICK`.
            if let Ok(opened) = timeout(TICK, &mut opening.result).await {
                return opened;
            }

            let now = Instant::now();
            self.queue.expire(now);

            if in_flight.is_some() && opening.steps.is_late() {
                in_flight = None;
                self.on_late_handshake();
                has_failed = true;
            }
            if let Some(in_flight) = &in_flight {
                // The statistics hold only one wait for each traffic class, and a batch that ends on another connection
                // may clear it. So this wait is entered again at each tick.
                in_flight.refresh();
            }

            let may_keep_waiting = !has_failed || now < refuse_from || self.queue.has_connection();
            if may_keep_waiting {
                continue;
            }

            // The first row of the table is over. A lost attempt is replaced. Otherwise the second and third rows
            // apply.
            if opening.steps.seems_lost(&self.stats, lost_after) {
                // This drops the old attempt. The operations get `patience` again to wait for the new one.
                opening = self.open()?;
                lost_after *= 2;
                refuse_from = now + patience;
            } else if now >= refuse_alive_from || !self.stats.was_alive_since(began) {
                self.refuse_operations();
            }
        }
    }

    /// Begins an attempt to connect to the peer's advertised address.
    pub(super) fn open(&self) -> Result<ConnectAttempt, PeerError> {
        let address = self.network.addresses().get(self.node).ok_or(PeerError::NoAddress(self.node))?;
        let steps = ConnectSteps::new(&self.network, Some(self.node), self.network.options().connect_timeout);
        Ok(ConnectAttempt::new(&self.network, &address, ConnectionPurpose::Operations, Some(self.node), steps))
    }

    /// Treats a late handshake as a failure, so that requests turn to other replicas.
    fn on_late_handshake(&self) {
        tracing::debug!(peer = %self.node, lane = %self.class, "the handshake is late");
        self.stats.failed();

        if self.queue.has_connection() {
            self.queue.wake_another();
        } else {
            self.refuse_operations();
        }
    }

    /// Fails the queued operations, and refuses new ones for a while.
    fn refuse_operations(&self) {
        self.queue.refuse_until(Instant::now() + self.network.options().connect_timeout);
    }
}
