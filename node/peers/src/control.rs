//! Control messages: gossip, cluster formation, the registry, anti-entropy. They are few, and each is its own request.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::NodeId;
use tokio::time::{Instant, timeout, timeout_at};

use super::ROUTE_CONTROL;
use super::client::Network;
use super::connection::Connection;
use super::error::PeerError;
use super::handshake::Purpose;
use super::options::CONTROL_BYTES_MAX;

/// Maximum number of idle connections per address: as many as a node uses when it copies partitions.
const IDLE_PER_ADDRESS_MAX: usize = 8;
/// The same for a far peer, from which a node copies more partitions at a time.
const IDLE_PER_FAR_ADDRESS_MAX: usize = 40;
/// Maximum number of addresses with idle connections. Further connections are not kept.
const ADDRESSES_MAX: usize = 1_024;
/// A late answer to a probe is still a sign of life, and tells how crowded the link is.
const PROBE_LIMITS: Limits = Limits { step: Duration::from_secs(5), silence: Duration::from_secs(10) };

struct Limits {
    /// For each step of a new connection.
    step: Duration,
    /// For the time in which no byte of the message or of its answer moves.
    silence: Duration,
}

struct Answer {
    node: NodeId,
    body: Bytes,
    /// Without the time for a new connection.
    round_trip: Duration,
}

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
    /// `limit` applies to each step of a new connection, and then to each silence. It grows with the distance and the delay.
    pub async fn call_address(
        &self,
        address: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<(NodeId, Bytes), PeerError> {
        self.call(address, None, body, self.limits(limit)).await.map(|answer| (answer.node, answer.body))
    }

    /// Sends a message to a node at its advertised address.
    pub async fn call_node(&self, node: NodeId, body: Bytes, limit: Duration) -> Result<Bytes, PeerError> {
        let address = self.network.addresses().get(node).ok_or(PeerError::NoAddress(node))?;
        let answer = self.call(&address, Some(node), body, self.limits(limit)).await;
        answer.map(|answer| answer.body).inspect_err(|_| self.network.health().entry(node).failed())
    }

    /// Sends a small message that the node answers without its disk, and measures the round trip with it. After `limit` the
    /// node counts as failing, but the wait goes on.
    pub async fn probe(&self, node: NodeId, body: Bytes, limit: Duration) -> Result<Bytes, PeerError> {
        let address = self.network.addresses().get(node).ok_or(PeerError::NoAddress(node))?;
        let peer = self.network.health().entry(node);
        let limit = self.limits(limit).silence;
        let limits = Limits { step: PROBE_LIMITS.step.max(limit), silence: PROBE_LIMITS.silence.max(limit) };
        let mut calling = pin!(self.call(&address, Some(node), body, limits));
        let answer = match timeout(limit + peer.round_trips.allowance(), &mut calling).await {
            Ok(answer) => answer.inspect_err(|_| peer.failed())?,
            Err(_) => {
                // The error that may follow comes too late to say anything about the node.
                peer.failed();
                calling.await?
            }
        };
        peer.round_trips.note(answer.round_trip);
        Ok(answer.body)
    }

    fn limits(&self, silence: Duration) -> Limits {
        let options = self.network.options();
        let silence = silence.max(options.control_timeout_min);
        Limits { step: silence.min(options.connect_timeout), silence }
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
        limits: Limits,
    ) -> Result<Answer, PeerError> {
        if body.len() > CONTROL_BYTES_MAX {
            return Err(PeerError::TooLarge(CONTROL_BYTES_MAX));
        }
        while let Some(connection) = self.take(address) {
            if expects.is_some_and(|node| node != connection.node) {
                // The connection leads to another node than expected. Connect again, to see which node is there now.
                continue;
            }
            match self.post(address, connection, expects, body.clone(), limits.silence).await {
                Err(PeerError::NotSent) => {}
                answer => return answer,
            }
        }
        let connection = Connection::open(&self.network, address, Purpose::Control, expects, limits.step).await?;
        self.post(address, connection, expects, body, limits.silence).await
    }

    async fn post(
        &self,
        address: &str,
        mut connection: Connection,
        expects: Option<NodeId>,
        body: Bytes,
        limit: Duration,
    ) -> Result<Answer, PeerError> {
        let (node, sent) = (connection.node, Instant::now());
        let body = self.exchange(&mut connection, body, limit).await?;
        self.network.note_success(address, node, expects);
        self.keep(address, connection);
        Ok(Answer { node, body, round_trip: sent.elapsed() })
    }

    async fn exchange(&self, connection: &mut Connection, body: Bytes, limit: Duration) -> Result<Bytes, PeerError> {
        let (peer, progress) = (self.network.health().entry(connection.node), connection.progress.clone());
        let sent = Instant::now();
        let give_up = || progress.last().max(sent) + limit + peer.round_trips.allowance();
        let mut posting = pin!(connection.post(ROUTE_CONTROL, body, CONTROL_BYTES_MAX));
        loop {
            if let Ok(answer) = timeout_at(give_up(), &mut posting).await {
                return answer;
            }
            if Instant::now() >= give_up() {
                return Err(PeerError::TimedOut);
            }
        }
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
