//! Sends control messages: gossip, bootstrap, the catalogue, anti-entropy, and everything else that is not a replica
//! operation. They are few, so they are not batched. Each is one request, with an opaque body.
//!
//! A message runs as a task of its own (`control/call.rs`), on a connection from a pool (`control/pool.rs`). Its time
//! limit does not cover the whole call. It applies to each step of a new connection, and then to each *silence*, a time
//! in which no byte moves. So a large message can cross a slow link (P8).
//!
//! | method         | sends to   | the node is recorded as failing                                  |
//! |----------------|------------|------------------------------------------------------------------|
//! | `call_address` | an address | never                                                            |
//! | `call_node`    | a node     | after an error or a timeout                                      |
//! | `probe`        | a node     | after an error, or after `limit` while the call keeps waiting    |
//! | `test_path`    | a node     | never                                                            |

mod call;
mod pool;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_ring::NodeId;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::client::Network;
use super::error::PeerError;
use super::options::CONTROL_BYTES_MAX;
use call::ControlCall;
use pool::Pool;

/// A *probe* is a small message that checks whether a node responds. Its limits are generous, because a late response
/// is still a sign of life, and shows how congested the link is.
const PROBE_LIMITS: TimeLimits = TimeLimits { step: Duration::from_secs(5), silence: Duration::from_secs(10) };

/// The time limits of one message.
struct TimeLimits {
    /// For each step of a new connection.
    step: Duration,
    /// For the time in which no byte of the message or of its response moves.
    silence: Duration,
}

struct ControlResponse {
    /// The node that responded.
    node: NodeId,
    body: Bytes,
    /// The time from sending to the response, without the time to open a connection.
    round_trip: Duration,
}

/// Sends control messages. It reuses connections while they work.
pub struct Control {
    network: Arc<Network>,
    pool: Arc<Pool>,
}

impl Control {
    /// All calls must be made on one runtime, because the connections live there.
    pub fn new(network: &Arc<Network>) -> Self {
        Self { network: Arc::clone(network), pool: Arc::new(Pool::new(network)) }
    }

    /// Sends a message to an address ("host:port"), even if one of the nodes is not in a cluster yet. Returns the node
    /// that responded, which may be this one, and its response. Bodies are limited to `CONTROL_BYTES_MAX`.
    ///
    /// `limit` applies to each step of a new connection, and then to each silence. It is extended for a peer that is
    /// far away or behind a congested link.
    pub async fn call_address(
        &self,
        address: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<(NodeId, Bytes), PeerError> {
        let response = self.call(address, None, body, self.limits(limit)).await?;
        Ok((response.node, response.body))
    }

    /// Sends a message to a node at its advertised address. An error in sending counts as a failure of that node.
    pub async fn call_node(&self, node: NodeId, body: Bytes, limit: Duration) -> Result<Bytes, PeerError> {
        let address = self.network.addresses().get(node).ok_or(PeerError::NoAddress(node))?;

        match self.call(&address, Some(node), body, self.limits(limit)).await {
            Ok(response) => Ok(response.body),
            Err(error) => {
                self.network.health().entry(node).failed();
                Err(error)
            }
        }
    }

    /// Sends a small message to which the node responds without using its disk, and measures the round trip. After
    /// `limit` the node counts as failing, but the call keeps waiting for the response.
    pub async fn probe(&self, node: NodeId, body: Bytes, limit: Duration) -> Result<Bytes, PeerError> {
        let address = self.network.addresses().get(node).ok_or(PeerError::NoAddress(node))?;
        let peer = self.network.health().entry(node);

        // There are two limits. After `limit`, raised to the configured minimum, the node counts as failing. The call
        // itself ends only at `limits`, which are normally much longer.
        let limit = self.limits(limit).silence;
        let limits = TimeLimits { step: PROBE_LIMITS.step.max(limit), silence: PROBE_LIMITS.silence.max(limit) };

        let mut calling = pin!(self.call(&address, Some(node), body, limits));
        // The allowance is extra time for a peer that is far away or behind a congested link.
        let response = match timeout(limit + peer.round_trips.allowance(), &mut calling).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                peer.failed();
                return Err(error);
            }
            Err(_) => {
                // The failure is recorded now. An error that follows comes too late to say anything about the node.
                peer.failed();
                calling.await?
            }
        };

        peer.round_trips.note(response.round_trip);
        Ok(response.body)
    }

    /// Sends a message that tests the network path to a node. Its loss does not count as a failure of the node, because
    /// the loss shows only after seconds, when the path may work again.
    pub async fn test_path(&self, node: NodeId, body: Bytes) -> Result<Bytes, PeerError> {
        let address = self.network.addresses().get(node).ok_or(PeerError::NoAddress(node))?;
        let response = self.call(&address, Some(node), body, PROBE_LIMITS).await?;
        Ok(response.body)
    }

    /// The limits for a caller that allows this much silence. The silence is raised to at least `control_timeout_min`.
    /// A step of a new connection gets the same time, but at most `connect_timeout`.
    fn limits(&self, silence: Duration) -> TimeLimits {
        let options = self.network.options();
        let silence = silence.max(options.control_timeout_min);
        TimeLimits { step: silence.min(options.connect_timeout), silence }
    }

    /// Drops the idle connections to a node, and all connections that are closed.
    pub fn forget(&self, node: NodeId) {
        self.pool.forget(node);
    }

    /// Starts the task for a message, and waits for its result. `expects` is the node that must be at the address.
    async fn call(
        &self,
        address: &str,
        expects: Option<NodeId>,
        body: Bytes,
        limits: TimeLimits,
    ) -> Result<ControlResponse, PeerError> {
        if body.len() > CONTROL_BYTES_MAX {
            return Err(PeerError::TooLarge(CONTROL_BYTES_MAX));
        }

        let (sender, result) = oneshot::channel();
        let call = ControlCall {
            pool: self.pool.clone(),
            address: address.into(),
            expects,
            body,
            limits,
            caller: Some(sender),
        };
        rondo_host::spawn(call.run());

        // The task ends without a result only if the process does.
        result.await.unwrap_or(Err(PeerError::TimedOut))
    }
}
