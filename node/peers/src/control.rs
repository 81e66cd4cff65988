//! Control messages: gossip, cluster formation, the registry, anti-entropy. They are few, and each is its own request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::NodeId;
use tokio::time::timeout;

use super::ROUTE_CONTROL;
use super::client::Network;
use super::connection::Connection;
use super::error::PeerError;
use super::handshake::Purpose;
use super::options::{CONTROL_BYTES_MAX, SLOW_START_TRIPS};

/// Maximum number of idle connections per address: as many as a node uses when it copies partitions.
const IDLE_PER_ADDRESS_MAX: usize = 8;
/// The same for a far peer, from which a node copies more partitions at a time.
const IDLE_PER_FAR_ADDRESS_MAX: usize = 40;
/// Maximum number of addresses with idle connections. Further connections are not kept.
const ADDRESSES_MAX: usize = 1_024;

/// Sends control messages. It reuses connections while they work.
pub struct Control {
    network: Arc<Network>,
    idle: Mutex<BTreeMap<String, Vec<Connection>>>,
}

impl Control {
    /// All calls must be made on one runtime, because the connections live there.
    pub fn new(network: &Arc<Network>) -> Self {
        Self { network: Arc::clone(network), idle: Mutex::default() }
    }

    /// Sends a message to an address ("host:port"), even if one of the nodes is not in a cluster yet. Returns which
    /// node answered, which may be this one. At most `CONTROL_BYTES_MAX` each way.
    ///
    /// `limit` applies to each step of a new connection, and then to the message. For that, it grows with the distance.
    pub async fn call_address(
        &self,
        address: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<(NodeId, Bytes), PeerError> {
        self.call(address, None, body, limit).await
    }

    /// Sends a message to a node at its advertised address.
    pub async fn call_node(&self, node: NodeId, body: Bytes, limit: Duration) -> Result<Bytes, PeerError> {
        let address = self.network.addresses().get(node).ok_or(PeerError::NoAddress(node))?;
        let answer = self.call(&address, Some(node), body, limit).await;
        if answer.is_err() {
            self.network.health().entry(node).failed();
        }
        answer.map(|(_, body)| body)
    }

    /// Drops the idle connections to a node, and those that are closed.
    pub fn forget(&self, node: NodeId) {
        self.idle.lock().retain(|_, links| {
            links.retain(|connection| connection.node != node && !connection.is_closed());
            !links.is_empty()
        });
    }

    async fn call(
        &self,
        address: &str,
        expects: Option<NodeId>,
        body: Bytes,
        limit: Duration,
    ) -> Result<(NodeId, Bytes), PeerError> {
        if body.len() > CONTROL_BYTES_MAX {
            return Err(PeerError::TooLarge(CONTROL_BYTES_MAX));
        }
        while let Some(connection) = self.take(address) {
            if expects.is_some_and(|node| node != connection.node) {
                // The connection leads to another node than expected. Connect again, to see which node is there now.
                continue;
            }
            match self.post(address, connection, expects, body.clone(), limit).await {
                Err(PeerError::NotSent) => {}
                answer => return answer,
            }
        }
        let step_limit = limit.min(self.network.options().connect_timeout);
        let connection = Connection::open(&self.network, address, Purpose::Control, expects, step_limit).await?;
        self.post(address, connection, expects, body, limit).await
    }

    async fn post(
        &self,
        address: &str,
        mut connection: Connection,
        expects: Option<NodeId>,
        body: Bytes,
        limit: Duration,
    ) -> Result<(NodeId, Bytes), PeerError> {
        let limit = limit + self.network.distance(connection.node) * SLOW_START_TRIPS;
        let posting = connection.post(ROUTE_CONTROL, body, CONTROL_BYTES_MAX);
        let answer = timeout(limit, posting).await.unwrap_or(Err(PeerError::TimedOut))?;
        let node = connection.node;
        self.network.note_success(address, node, expects);
        self.keep(address, connection);
        Ok((node, answer))
    }

    fn take(&self, address: &str) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let links = idle.get_mut(address)?;
        links.retain(|connection| !connection.is_closed());
        let connection = links.pop();
        if links.is_empty() {
            idle.remove(address);
        }
        connection
    }

    fn keep(&self, address: &str, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() >= ADDRESSES_MAX && !idle.contains_key(address) {
            idle.retain(|_, links| links.iter().any(|connection| !connection.is_closed()));
            if idle.len() >= ADDRESSES_MAX {
                return;
            }
        }
        let links = idle.entry(address.into()).or_default();
        let is_near = self.network.distance(connection.node).is_zero();
        if links.len() < if is_near { IDLE_PER_ADDRESS_MAX } else { IDLE_PER_FAR_ADDRESS_MAX } {
            links.push(connection);
        }
    }
}
