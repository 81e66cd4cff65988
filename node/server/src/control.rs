//! Sends control messages to other nodes. `service/peer.rs` answers them.
//!
//! Control messages are all traffic between nodes other than the reads and writes of replicas: membership,
//! anti-entropy, backups, watches and status reports. Each is one request and one response on a control connection.
//!
//! [`ControlMessage`] defines a kind of message, and [`PeerControl::send`] sends one. The connections belong to the
//! *control thread*, which runs the membership task and other background work.
//!
//! Two things are called `Network` here:
//!
//! - The field `network` (`rondo_peers::Network`) is what this node knows of its peers: their addresses, round trips
//!   and failures. It also has this node's own identity.
//! - The trait [`Network`] is how the membership task reaches other nodes. [`PeerControl`] implements it, mostly by
//!   passing each call on to that field.

mod acceptance;
mod framing;
pub(crate) mod messages;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_gossip::{Message, NodeInfo};
use rondo_peers::Control;
use rondo_ring::view::Distances;
use rondo_ring::{NodeId, Random, Topology};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::membership::{Network, OnReply};
pub(crate) use acceptance::Acceptance;
use framing::unframe_response;
pub(crate) use framing::{ControlMessage, MalformedResponse, Payload, RawPayload, answer, encode, framed};
use messages::{EchoMessage, MembershipMessage, RepairMessage, TransfersMessage};

/// The pause between two checks that a node which is working on a slow request responds at all.
const RESPONSIVENESS_INTERVAL: Duration = Duration::from_millis(200);

/// The sending side of the control connections. Messages must be sent on the control thread.
pub(crate) struct PeerControl {
    /// The control connections, which carry requests and responses as encoded frames.
    pub(crate) control: Arc<Control>,
    /// The runtime of the control thread, to which the connections belong.
    pub(crate) runtime: Handle,
    /// The addresses and the measured health of the other nodes, and this node's identity.
    pub(crate) network: Arc<rondo_peers::Network>,
    /// Port on which this node accepts connections of other nodes.
    pub(crate) port: u16,
    /// Whether other nodes have accepted or refused this node's membership messages so far. A node that tries to join
    /// reads this, to tell a refusal from a cluster that has not responded yet.
    pub(crate) acceptance: Arc<Mutex<Acceptance>>,
}

impl PeerControl {
    /// Sends a request to a node and returns its response. Returns `None` if the node did not respond in time, does not
    /// know the message, or sent a response that cannot be decoded.
    pub(crate) async fn send<M: ControlMessage>(&self, node: NodeId, request: &M::Request) -> Option<M::Response> {
        if !M::CHECKS_RESPONSIVENESS {
            return self.send_within::<M>(node, request, M::TIME_LIMIT).await;
        }

        // This message has a long time limit. So keep checking that the node responds at all, and give up on a frozen
        // node about as soon as an ordinary request would.
        tokio::select! {
            biased;
            response = self.send_within::<M>(node, request, M::TIME_LIMIT) => response,
            () = self.until_silent(node) => None,
        }
    }

    /// Like [`Self::send`], for a message whose time limit depends on the request. Does not check responsiveness.
    pub(crate) async fn send_within<M: ControlMessage>(
        &self,
        node: NodeId,
        request: &M::Request,
        limit: Duration,
    ) -> Option<M::Response> {
        match self.control.call_node(node, M::frame_request(request), limit).await {
            Ok(frame) => unframe_response::<M>(&frame),
            Err(error) => {
                M::on_send_error(node, &error);
                None
            }
        }
    }

    /// Returns once a node fails to answer an ordinary request.
    async fn until_silent(&self, node: NodeId) {
        loop {
            sleep(RESPONSIVENESS_INTERVAL).await;

            // This serves as a ping, and its response is not used. A node answers it from memory, so a slow disk does
            // not make the node seem silent.
            let response = self.send_within::<TransfersMessage>(node, &(), TransfersMessage::TIME_LIMIT).await;
            if response.is_none() {
                return;
            }
        }
    }

    /// Starts the task `ask` on the control thread for each of the nodes. May be called from any thread.
    pub(crate) fn ask_each<F: Future<Output: Send> + Send + 'static>(
        self: &Arc<Self>,
        nodes: impl Iterator<Item = NodeId>,
        ask: impl Fn(Arc<Self>, NodeId) -> F,
    ) -> JoinSet<F::Output> {
        let mut tasks = JoinSet::new();
        for node in nodes {
            let task = rondo_host::task(ask(self.clone(), node));
            tasks.spawn_on(task, &self.runtime);
        }
        tasks
    }

    /// The median of the last round trips to a node, in µs.
    pub(crate) fn round_trip_us(&self, node: NodeId) -> Option<u32> {
        let median = self.network.health().get(node)?.round_trips.median()?;
        median.as_micros().try_into().ok()
    }

    /// The time limit for an ordinary request of anti-entropy. The setting `peer_timeout_min_ms` can raise it.
    pub(crate) fn repair_limit(&self) -> Duration {
        RepairMessage::TIME_LIMIT.max(self.network.options().control_timeout_min)
    }
}

impl Network for PeerControl {
    /// Sends a membership message, and calls `reply` with the response, unless it comes from another node than the
    /// `expected` one. Does not use [`PeerControl::send`], because the receiver may be known only by its address.
    fn call(&self, address: String, expected: Option<NodeId>, message: Message, reply: OnReply) {
        let control = self.control.clone();
        let network = self.network.clone();
        let acceptance = self.acceptance.clone();

        rondo_host::spawn(async move {
            // The *report* before the message is what this node remembers of the receiver's disk. From it, the receiver
            // can learn that its disk has lost data, as after a restore from a snapshot.
            let payload = MembershipMessage::encode_with_report(&network, expected, &message);
            let request = MembershipMessage::frame_request(&payload);
            let limit = MembershipMessage::TIME_LIMIT;

            let this = network.identity().node();
            let addresses = network.addresses();
            // Use the connection to the expected node if it is known at this address. Otherwise call the address.
            let known_node = expected.filter(|&node| addresses.get(node).as_deref() == Some(address.as_str()));
            let outcome = match known_node {
                // `probe` is a call that also records its round trip. Only a gossip exchange is timed, because other
                // messages may wait for a disk.
                Some(node) if matches!(message, Message::Exchange(_)) => {
                    control.probe(node, request, limit).await.map(|frame| (node, frame))
                }
                Some(node) => control.call_node(node, request, limit).await.map(|frame| (node, frame)),
                None => control.call_address(&address, request, limit).await,
            };
            acceptance.lock().note(this, &address, &outcome);

            let (from, frame) = match outcome {
                Ok(response) => response,
                Err(error) => {
                    tracing::debug!(address, %error, "no answer");
                    return;
                }
            };

            let Some(response) = MembershipMessage::read_response(&network, from, &frame) else { return };
            if expected.is_none_or(|node| node == from) {
                reply(from, response);
            }
        });
    }

    /// Whether requests to this node currently fail or stay unanswered.
    fn is_suspect(&self, node: NodeId) -> bool {
        self.network.evidence(node).suspect()
    }

    /// Whether all nodes respond late, and this general slowness explains the delays of `node`.
    fn is_as_slow_as_others(&self, node: NodeId) -> bool {
        self.network.is_as_slow_as_others(node)
    }

    /// This node's own delays: how long its process has paused, and how long its disk syncs take.
    fn own_times(&self) -> Arc<rondo_peers::OwnTimes> {
        self.network.own_times().clone()
    }

    /// Creates the source of the health monitor's measurements.
    fn sampler(&self) -> rondo_peers::Sampler {
        rondo_peers::Sampler::new(&self.network)
    }

    /// Tests the network path: sends a node this many bytes, and calls `on_return` if the node sends them back.
    fn echo(&self, node: NodeId, bytes: usize, on_return: Box<dyn FnOnce() + Send>) {
        // A tunnel may compress its packets, so the padding is random.
        let mut random = Random::new(bytes as u64);
        let padding = Vec::from_iter((0..bytes).map(|_| random.bits() as u8));
        let request = EchoMessage::frame_request(&padding.into());

        let control = self.control.clone();
        rondo_host::spawn(async move {
            if control.test_path(node, request).await.is_ok() {
                on_return();
            }
        });
    }

    /// The round trip to each member that is far away. A nearby member has the distance zero, and is left out.
    fn distances(&self) -> Distances {
        let peers = self.network.health().all();
        let this = self.network.identity().node();

        let distances = peers.iter().map(|(node, peer)| (*node, peer.round_trips.distance()));
        distances.filter(|(node, distance)| !distance.is_zero() && *node != this).collect()
    }

    /// Records the addresses of these members.
    fn addresses(&self, members: &[NodeInfo]) {
        for member in members {
            self.network.addresses().set(member.id, &member.peer_addr);
            self.learn(&member.peer_addr, member.peer_socket);
        }
    }

    /// Frees everything that is kept about a node that is no longer a member.
    fn forget(&self, node: NodeId) {
        self.network.forget(node);
        self.control.forget(node);
    }

    /// Records the socket address that the node at `peer_addr`, which may be a host name, has announced.
    fn learn(&self, peer_addr: &str, peer_socket: Option<SocketAddr>) {
        self.network.resolver().learn(peer_addr, peer_socket);
    }

    fn own_socket(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.network.own_ip()?, self.port))
    }

    /// Sets the epoch that requests to other nodes carry, and the cluster version that members must support.
    fn set_topology(&self, topology: &Topology) {
        self.network.identity().set_epoch(topology.epoch());
        self.network.identity().set_cluster_version(topology.cluster_version());
    }
}
