//! The control connections: their framing, and the side that asks. `service/peer.rs` answers.
//!
//! They carry membership messages, and questions about hints, about a node's own disk, about buckets and backups, and of
//! anti-entropy. The first byte tells them apart.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_antientropy::Question;
use rondo_antientropy::transfer::Progress;
use rondo_gossip::{Message, MessageError, NodeInfo};
use rondo_peers::{Cause, Control, PeerError};
use rondo_ring::view::Distances;
use rondo_ring::{NodeId, Random, Token, Topology};
use rondo_storage::store::feed::{FeedPage, FeedRequest, Origin};
use rondo_storage::store::{DiskRecord, DiskReport};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::base::events::Event;
use crate::error::JoinRefusal;
use crate::membership::{Network, OnReply};

/// Precedes a [`DiskReport`] and a membership message or its answer.
pub(crate) const MEMBERSHIP: u8 = 1;
/// Precedes a question about hints, or its answer.
pub(crate) const HINTS: u8 = 8;
/// Precedes a question of anti-entropy, or its answer.
pub(crate) const REPAIR: u8 = 3;
/// Precedes the question what the receiver remembers of the sender's disk, from a token on, or its answer.
pub(crate) const DISK_RECORD: u8 = 4;
/// Precedes the question what the receiver copies and removes, or its answer.
pub(crate) const TRANSFERS: u8 = 9;
/// Precedes the question what the buckets hold in the receiver's partitions, or its answer.
pub(crate) const USAGE: u8 = 10;
/// Precedes a question about backups, or its answer.
pub(crate) const BACKUP: u8 = 11;
/// Precedes a question for the changes of watched buckets, or its answer.
pub(crate) const WATCH: u8 = 12;
/// Precedes a question for the console: how the receiver is, or what it holds of a key. Or precedes its answer.
pub(crate) const OVERVIEW: u8 = 13;
/// Precedes the question for a page of the event history, or its answer.
pub(crate) const EVENTS: u8 = 14;
/// Precedes a question for the kept changes of a bucket, or its answer.
pub(crate) const CHANGE_FEED: u8 = 15;
/// Precedes the question when rows that have moved were last changed, or its answer.
pub(crate) const ORIGINS: u8 = 20;
/// Precedes a notice for all members, or its confirmation.
pub(crate) const NOTICE: u8 = 22;
/// Precedes the question for the sizes of the buckets with a quota, or its answer. From cluster version 10 on.
pub(crate) const SIZES: u8 = 24;
/// Precedes bytes that the receiver sends back, to test the path. From cluster version 11 on.
pub(crate) const ECHO: u8 = 30;
/// Precedes the question whether a step of a conversion is in force, or its answer. From cluster version 11 on.
pub(crate) const CONVERSION: u8 = 34;
/// Time limit for a control message, except those below. All limits grow with the distance.
const CALL_LIMIT: Duration = Duration::from_secs(1);
/// Time limit for an answer about buckets, which the receiver may have to count, and for events.
const USAGE_LIMIT: Duration = Duration::from_secs(5);
/// How often a node that is still working on such an answer is asked whether it responds at all.
const RESPONSIVENESS_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for the changes of watched buckets. The receiver waits for a second if there are none.
const WATCH_LIMIT: Duration = Duration::from_secs(3);
/// Time limit for an answer of anti-entropy, which may have to be read from disk.
const REPAIR_LIMIT: Duration = Duration::from_secs(10);
/// The same for a complete round. Its caller gives up much earlier (`background/stability/rounds.rs`).
const ROUND_LIMIT: Duration = Duration::from_secs(86_400);

pub(crate) fn framed(channel: u8, message: &[u8]) -> Bytes {
    [&[channel], message].concat().into()
}

/// Encodes a membership message and the [`DiskReport`] for `to`, which is empty if the receiver's id is not known.
pub(crate) fn encode_with_report(network: &rondo_peers::Network, to: Option<NodeId>, message: &Message) -> Bytes {
    let report = to.map(|node| network.disk_report_for(node)).unwrap_or_default();
    [&[MEMBERSHIP][..], &report.encode(), &message.encode()].concat().into()
}

/// Decodes what [`encode_with_report`] has encoded, and processes the [`DiskReport`].
pub(crate) fn decode_with_report(
    network: &rondo_peers::Network,
    from: NodeId,
    frame: &[u8],
) -> Result<Message, MessageError> {
    let (report, message) = frame.split_first_chunk().ok_or(MessageError::Malformed)?;
    network.on_disk_report(from, &DiskReport::decode(report));
    Message::decode(message)
}

/// Decodes the answer to a membership message.
pub(crate) fn decode_answer(network: &rondo_peers::Network, from: NodeId, answer: &[u8]) -> Option<Message> {
    decode_with_report(network, from, answer.strip_prefix(&[MEMBERSHIP])?).ok()
}

pub(crate) fn encode<T: serde::Serialize>(message: &T) -> Vec<u8> {
    postcard::to_vec(message).expect("invariant: writing to a vector cannot fail")
}

/// The client side, for the control thread.
pub(crate) struct PeerControl {
    /// Sends the messages.
    pub(crate) control: Arc<Control>,
    /// The runtime of the control thread, to which the connections belong.
    pub(crate) runtime: Handle,
    /// State of the peer transport.
    pub(crate) network: Arc<rondo_peers::Network>,
    /// Port on which this node accepts connections of other nodes.
    pub(crate) port: u16,
    /// Whether other nodes accept this node.
    pub(crate) acceptance: Arc<Mutex<Acceptance>>,
}

/// Whether other nodes accept this one in their cluster, according to their answers so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Acceptance {
    /// No node has answered yet.
    #[default]
    Unknown,
    /// No node has answered yet, but another HTTP server has, at this address. It is most likely a client port.
    WrongPort(String),
    /// Every node that has answered refused this one.
    Refused(JoinRefusal),
    /// At least one node accepted this one. If another node refuses it later, that node is the stranger.
    Accepted,
}

impl Acceptance {
    fn note(&mut self, this: NodeId, address: &str, answered: &Result<(NodeId, Bytes), PeerError>) {
        match answered.as_ref().map_err(PeerError::refusal) {
            // A seed may be this node's own address.
            Ok((from, _)) if *from != this => *self = Self::Accepted,
            Err(Some(cause @ (Cause::Secret | Cause::OtherCluster | Cause::Tls))) if *self != Self::Accepted => {
                *self = Self::Refused(JoinRefusal { address: address.into(), cause });
            }
            // A peer port answers a handshake with a challenge or a refusal, and never with a bare status.
            _ if matches!(answered, Err(PeerError::Status(_))) && *self == Self::Unknown => {
                *self = Self::WrongPort(address.into());
            }
            _ => {}
        }
    }
}

impl PeerControl {
    /// Begins to ask each of the nodes, from any thread.
    pub(crate) fn ask_each<F: Future<Output: Send> + Send + 'static>(
        self: &Arc<Self>,
        nodes: impl Iterator<Item = NodeId>,
        ask: impl Fn(Arc<Self>, NodeId) -> F,
    ) -> JoinSet<F::Output> {
        let mut asked = JoinSet::new();
        for node in nodes {
            asked.spawn_on(rondo_host::task(ask(self.clone(), node)), &self.runtime);
        }
        asked
    }

    /// Asks a question that may take a node seconds, while a client waits. A frozen node is given up as soon as it would be for an
    /// ordinary question.
    async fn call_while_responsive(&self, node: NodeId, question: Bytes) -> Option<Bytes> {
        tokio::select! {
            biased;
            answer = self.control.call_node(node, question, USAGE_LIMIT) => answer.ok(),
            () = self.until_silent(node) => None,
        }
    }

    async fn until_silent(&self, node: NodeId) {
        loop {
            sleep(RESPONSIVENESS_INTERVAL).await;

            // A node answers this question without its disk.
            if self.transfers(node).await.is_none() {
                return;
            }
        }
    }

    /// The median of the last round trips to a node, in µs.
    pub(crate) fn round_trip_us(&self, node: NodeId) -> Option<u32> {
        self.network.health().get(node)?.round_trips.median()?.as_micros().try_into().ok()
    }

    /// Returns what a node remembers of this node's disk, from a token on. `None` if it did not answer.
    pub(crate) async fn disk_record(&self, node: NodeId, from: Token) -> Option<DiskRecord> {
        let answer = self.control.call_node(node, framed(DISK_RECORD, &encode(&from)), CALL_LIMIT).await.ok()?;
        answer.strip_prefix(&[DISK_RECORD]).and_then(|remembered| postcard::from_bytes(remembered).ok())
    }

    /// Returns what a node copies and removes at the moment. `None` if it did not answer.
    pub(crate) async fn transfers(&self, node: NodeId) -> Option<Progress> {
        let answer = self.control.call_node(node, framed(TRANSFERS, &[]), CALL_LIMIT).await.ok()?;
        answer.strip_prefix(&[TRANSFERS]).and_then(|progress| postcard::from_bytes(progress).ok())
    }

    /// Returns the last events of a node with a number below `before`, newest first. `None` if it did not answer.
    pub(crate) async fn events(&self, node: NodeId, before: Option<u64>) -> Option<Vec<Event>> {
        let answer = self.call_while_responsive(node, framed(EVENTS, &encode(&before))).await?;
        answer.strip_prefix(&[EVENTS]).and_then(|page| postcard::from_bytes(page).ok())
    }

    /// Sends a notice, and waits until the node has taken it or the time is up.
    pub(crate) async fn notice(&self, node: NodeId, notice: &[u8]) {
        if let Err(error) = self.control.call_node(node, framed(NOTICE, notice), CALL_LIMIT).await {
            tracing::debug!(%node, %error, "a member has missed a notice");
        }
    }

    /// Returns what the buckets hold in a node's partitions. Empty if it has no count, `None` if it did not answer.
    pub(crate) async fn usage(&self, node: NodeId) -> Option<Bytes> {
        let answer = self.call_while_responsive(node, framed(USAGE, &[])).await?;
        (answer.first() == Some(&USAGE)).then(|| answer.slice(1..))
    }

    /// Returns the answer to a question for the sizes of buckets. `None` if there was none.
    pub(crate) async fn sizes(&self, node: NodeId, question: &[u8]) -> Option<Bytes> {
        let answer = self.control.call_node(node, framed(SIZES, question), CALL_LIMIT).await.ok()?;
        (answer.first() == Some(&SIZES)).then(|| answer.slice(1..))
    }

    /// Returns the answer to the question of a conversion. `None` if there was none.
    pub(crate) async fn conversion(&self, node: NodeId, question: &[u8]) -> Option<Bytes> {
        let answer = self.control.call_node(node, framed(CONVERSION, question), USAGE_LIMIT).await.ok()?;
        (answer.first() == Some(&CONVERSION)).then(|| answer.slice(1..))
    }

    /// Returns the answer to a question about backups. `None` if there was none within the limit.
    pub(crate) async fn backup(&self, node: NodeId, question: &[u8], limit: Duration) -> Option<Bytes> {
        let answer = self.control.call_node(node, framed(BACKUP, question), limit).await.ok()?;
        (answer.first() == Some(&BACKUP)).then(|| answer.slice(1..))
    }

    /// Returns the answer to a question for the console. `None` if there was none.
    pub(crate) async fn overview(&self, node: NodeId, question: &[u8]) -> Option<Bytes> {
        let answer = self.control.call_node(node, framed(OVERVIEW, question), CALL_LIMIT).await.ok()?;
        (answer.first() == Some(&OVERVIEW)).then(|| answer.slice(1..))
    }

    /// Returns the changes of watched buckets on a node. `None` if it did not answer.
    pub(crate) async fn watch(&self, node: NodeId, question: &[u8]) -> Option<Bytes> {
        let answer = self.control.call_node(node, framed(WATCH, question), WATCH_LIMIT).await.ok()?;
        (answer.first() == Some(&WATCH)).then(|| answer.slice(1..))
    }

    /// Returns the kept changes of a bucket on a node. `None` if it did not answer, or cannot read them. The prefix of
    /// the wanted keys follows the question, where release 0.3.0 ignores it.
    pub(crate) async fn change_feed(&self, node: NodeId, question: &FeedRequest, prefix: &str) -> Option<FeedPage> {
        let message = [&encode(question), prefix.as_bytes()].concat();
        let answer = self.control.call_node(node, framed(CHANGE_FEED, &message), WATCH_LIMIT).await.ok()?;
        postcard::from_bytes(answer.strip_prefix(&[CHANGE_FEED])?).ok()?
    }

    /// Returns the origins of these rows on a node. `None` if it did not answer.
    pub(crate) async fn origins(&self, node: NodeId, rows: &[Bytes]) -> Option<Vec<Option<Origin>>> {
        let answer = self.control.call_node(node, framed(ORIGINS, &encode(&rows)), USAGE_LIMIT).await.ok()?;
        postcard::from_bytes(answer.strip_prefix(&[ORIGINS])?).ok()
    }

    /// The time limit for an ordinary question of anti-entropy. The setting `peer_timeout_min_ms` can raise it.
    pub(crate) fn repair_limit(&self) -> Duration {
        REPAIR_LIMIT.max(self.network.options().control_timeout_min)
    }

    /// Returns the answer to a question of anti-entropy. `None` if there was none.
    pub(crate) async fn repair(&self, node: NodeId, question: &Question, encoded: &[u8]) -> Option<Bytes> {
        let limit = if matches!(question, Question::CompleteRound { .. }) { ROUND_LIMIT } else { REPAIR_LIMIT };
        let answer = self.control.call_node(node, framed(REPAIR, encoded), limit).await.ok()?;
        (answer.first() == Some(&REPAIR)).then(|| answer.slice(1..))
    }
}

impl Network for PeerControl {
    fn call(&self, address: String, expected: Option<NodeId>, message: Message, reply: OnReply) {
        let (control, network, acceptance) = (self.control.clone(), self.network.clone(), self.acceptance.clone());
        rondo_host::spawn(async move {
            let body = encode_with_report(&network, expected, &message);
            let (this, addresses) = (network.identity().node(), network.addresses());
            let known = expected.filter(|&node| addresses.get(node).as_deref() == Some(address.as_str()));
            let answered = match known {
                // Other messages may wait for a disk.
                Some(node) if matches!(message, Message::Exchange(_)) => {
                    control.probe(node, body, CALL_LIMIT).await.map(|answer| (node, answer))
                }
                Some(node) => control.call_node(node, body, CALL_LIMIT).await.map(|answer| (node, answer)),
                None => control.call_address(&address, body, CALL_LIMIT).await,
            };
            acceptance.lock().note(this, &address, &answered);
            let answered = answered.inspect_err(|error| tracing::debug!(address, %error, "no answer"));
            let Ok((from, answer)) = answered else { return };
            let message = decode_answer(&network, from, &answer);
            if let Some(message) = message
                && expected.is_none_or(|node| node == from)
            {
                reply(from, message);
            }
        });
    }

    fn is_suspect(&self, node: NodeId) -> bool {
        self.network.evidence(node).suspect()
    }

    fn is_as_slow_as_others(&self, node: NodeId) -> bool {
        self.network.is_as_slow_as_others(node)
    }

    fn own_times(&self) -> Arc<rondo_peers::OwnTimes> {
        self.network.own_times().clone()
    }

    fn sampler(&self) -> rondo_peers::Sampler {
        rondo_peers::Sampler::new(&self.network)
    }

    fn echo(&self, node: NodeId, bytes: usize, on_return: Box<dyn FnOnce() + Send>) {
        // A tunnel may compress its packets, so the padding is random.
        let mut random = Random::new(bytes as u64);
        let padding = Vec::from_iter((0..bytes).map(|_| random.bits() as u8));
        let request = framed(ECHO, &padding);

        let control = self.control.clone();
        rondo_host::spawn(async move {
            if control.test_path(node, request).await.is_ok() {
                on_return();
            }
        });
    }

    fn distances(&self) -> Distances {
        let (peers, this) = (self.network.health().all(), self.network.identity().node());
        let all = peers.iter().map(|(node, peer)| (*node, peer.round_trips.distance()));
        all.filter(|(node, distance)| !distance.is_zero() && *node != this).collect()
    }

    fn addresses(&self, members: &[NodeInfo]) {
        for member in members {
            self.network.addresses().set(member.id, &member.peer_addr);
            self.learn(&member.peer_addr, member.peer_socket);
        }
    }

    fn forget(&self, node: NodeId) {
        self.network.forget(node);
        self.control.forget(node);
    }

    fn learn(&self, peer_addr: &str, peer_socket: Option<SocketAddr>) {
        self.network.resolver().learn(peer_addr, peer_socket);
    }

    fn own_socket(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.network.own_ip()?, self.port))
    }

    fn set_topology(&self, topology: &Topology) {
        self.network.identity().set_epoch(topology.epoch());
        self.network.identity().set_cluster_version(topology.cluster_version());
    }
}

#[cfg(test)]
mod tests {
    use rondo_peers::Refused;

    use super::*;

    #[test]
    fn a_node_that_somebody_took_is_not_the_stranger() {
        let (this, other) = (NodeId(1), NodeId(2));
        let refused = || Err(PeerError::Refused(Refused { cause: Cause::Secret, node: None }));
        let mut acceptance = Acceptance::default();
        acceptance.note(this, "a:1", &Err(PeerError::TimedOut));
        acceptance.note(this, "me:1", &Ok((this, Bytes::new())));
        assert_eq!(acceptance, Acceptance::Unknown);
        acceptance.note(this, "b:1", &refused());
        assert_eq!(acceptance, Acceptance::Refused(JoinRefusal { address: "b:1".into(), cause: Cause::Secret }));
        acceptance.note(this, "c:1", &Ok((other, Bytes::new())));
        acceptance.note(this, "b:1", &refused());
        assert_eq!(acceptance, Acceptance::Accepted);
    }
}
