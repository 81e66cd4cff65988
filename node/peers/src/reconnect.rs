//! How a traffic class gets a connection, and what becomes of its queued operations meanwhile.

use tokio::time::{Instant, timeout};

use super::connection::Connection;
use super::connection::opening::{CONNECT_TRIPS, Opening, Steps};
use super::connection_worker::{Channel, TICK};
use super::error::PeerError;
use super::handshake::Purpose;
use super::stats::InFlightBatch;

/// How many times `reconnect_patience` a step may take at first, if the peer seems alive.
const SLOW_CONNECT_FACTOR: u32 = 3;

impl Channel {
    /// Opens a connection. Queued operations expire at their deadlines. After a failure they wait only for `reconnect_patience`,
    /// unless the peer has shown signs of life since.
    ///
    /// An attempt that seems lost is replaced, because the system retransmits its packets at growing intervals. Each replacement
    /// gets twice the time, so one of them succeeds if the peer is merely slow (P9).
    pub(super) async fn connect(&self) -> Result<Connection, PeerError> {
        let mut opening = self.open()?;
        let distance = self.stats.distance();
        if !distance.is_zero() && self.queue.has_connection() {
            // An open connection may be idle.
            self.queue.wake_another();
        }
        let patience = self.network.options().reconnect_patience + CONNECT_TRIPS * distance;
        let mut has_failed = self.queue.is_broken();
        // `None` once a handshake was late.
        let mut awaited = Some(InFlightBatch::new(&self.stats, self.class));
        let mut lost_after = patience * SLOW_CONNECT_FACTOR;
        let mut refuse_from = Instant::now() + patience;
        let refuse_alive_from = refuse_from + lost_after;
        let began = self.stats.now();
        loop {
            if let Ok(opened) = timeout(TICK, &mut opening.result).await {
                return opened;
            }
            let now = Instant::now();
            self.queue.expire(now);
            if awaited.take_if(|_| opening.steps.is_late()).is_some() {
                self.on_late_handshake();
                has_failed = true;
            }
            awaited.iter().for_each(InFlightBatch::refresh);
            if !has_failed || now < refuse_from || self.queue.has_connection() {
                continue;
            }
            if opening.steps.seems_lost(&self.stats, lost_after) {
                opening = self.open()?;
                lost_after *= 2;
                refuse_from = now + patience;
            } else if now >= refuse_alive_from || !self.stats.was_alive_since(began) {
                self.refuse_operations();
            }
        }
    }

    pub(super) fn open(&self) -> Result<Opening, PeerError> {
        let address = self.network.addresses().get(self.node).ok_or(PeerError::NoAddress(self.node))?;
        let steps = Steps::new(&self.network, Some(self.node), self.network.options().connect_timeout);
        Ok(Opening::new(&self.network, &address, Purpose::Operations, Some(self.node), steps))
    }

    /// For requests, a late handshake is a failed one: they turn to other replicas.
    fn on_late_handshake(&self) {
        tracing::debug!(peer = %self.node, lane = %self.class, "the handshake is late");
        self.stats.failed();
        if self.queue.has_connection() {
            self.queue.wake_another();
        } else {
            self.refuse_operations();
        }
    }

    fn refuse_operations(&self) {
        self.queue.refuse_until(Instant::now() + self.network.options().connect_timeout);
    }
}
