//! Tells a copy of a data directory from a member that has moved (G11, docs/decisions/0063-one-cluster.md).
//!
//! A copy has the id of its original, and its first word as a member would take the original's place. So a node that may be
//! at another address than before asks first, with a question that changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use rondo_config::Settings;
use rondo_gossip::{BootstrapState, Message, NodeInfo};
use rondo_peers::{AddressBook, Control, Identity, Network, PeerOptions};
use rondo_ring::{ClusterVersion, NodeId};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::control::ControlMessage;
use crate::control::messages::MembershipMessage;
use crate::error::ServerError;
use crate::lifecycle::fork::NOWHERE;
use crate::membership::files::Files;
use crate::time::Clock;

/// Time limit for the lookup of a name, and for an answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// Maximum number of members that are asked, beside the seeds.
const ASKED_MAX: usize = 16;

/// Returns the name of this node, unless its directory is a copy. `bound` is the address of its peer port.
pub(crate) async fn identify(
    files: &Files,
    identity: Identity,
    settings: &Settings,
    bound: SocketAddr,
) -> Result<String, ServerError> {
    let BootstrapState::Formed(bootstrap_record) = files.bootstrap_record() else { return Ok(settings.name.clone()) };
    identity.set_cluster(bootstrap_record.cluster);
    let known: Vec<NodeInfo> = files.members()?.into_iter().chain(bootstrap_record.members.clone()).collect();
    let Some(last) = known.iter().find(|info| info.id == identity.node()) else { return Ok(settings.name.clone()) };
    let decided = files.topology().and_then(|state| state.known.member(last.id));
    let name = decided.map_or(&last.name, |member| &member.name);
    let has_moved = last.peer_addr != settings.advertised_peer(bound);
    // The clone of a machine advertises the same host name as its original.
    let has_other_socket = last.peer_socket.is_some_and(|socket| !is_own(socket, bound));
    if last.peer_addr != NOWHERE && (has_moved || has_other_socket) {
        let network = Network::new(
            Arc::new(identity),
            Arc::new(AddressBook::new()),
            PeerOptions::default(),
            Clock::start().origin(),
        );
        let search = Search { network, last: last.clone(), bound, has_moved };
        search.check(&known, settings).await.map_err(ServerError::Copy)?;
    }
    if *name != settings.name {
        tracing::warn!(
            "this member is named {name}, not {} as configured: it keeps the name it joined with",
            settings.name
        );
    }
    Ok(name.clone())
}

/// The search for another process with this node's id.
#[derive(Clone)]
struct Search {
    network: Arc<Network>,
    /// The record of the last process in this directory.
    last: NodeInfo,
    bound: SocketAddr,
    /// Whether this process advertises another address than the last one.
    has_moved: bool,
}

/// A node that has answered, and its record of this one.
struct Answer {
    from: NodeId,
    record: Option<NodeInfo>,
}

impl Search {
    async fn check(&self, known: &[NodeInfo], settings: &Settings) -> Result<(), String> {
        let (name, seeds) = (&self.last.name, &settings.seeds);
        let members = known.iter().take(ASKED_MAX).chain([&self.last]).flat_map(addresses);
        let asked: BTreeSet<String> = members.chain(seeds.iter().cloned()).collect();
        let mut answers = self.ask_all(asked.clone()).await;
        // The original may have moved since the copy was made.
        let told = answers.values().filter_map(|answer| answer.record.as_ref()).flat_map(addresses);
        let further = told.filter(|address| !asked.contains(address)).collect();
        answers.extend(self.ask_all(further).await);
        if let Some((address, _)) = answers.iter().find(|(_, answer)| answer.from == self.last.id) {
            return Err(format!(
                "the data directory is a copy of the directory of {name}, which is running at {address}"
            ));
        }
        // The original may only be stopped. But a member that has moved has a seed in its cluster, and copies have each other.
        let is_of_cluster =
            |seed: &String| answers.contains_key(seed) || known.iter().any(|info| info.peer_addr == *seed);
        let has_other_seeds = !seeds.is_empty() && !seeds.iter().any(is_of_cluster);
        if self.has_moved && has_other_seeds && (!answers.is_empty() || *name != settings.name) {
            return Err(format!(
                "the data directory seems to be a copy: it belongs to {name} at {}, and no seed leads to its cluster. \
                 If {name} has moved here, add its old address to the seeds",
                self.last.peer_addr
            ));
        }
        Ok(())
    }

    async fn ask_all(&self, addresses: BTreeSet<String>) -> BTreeMap<String, Answer> {
        let asked: JoinSet<_> = addresses.into_iter().map(|address| self.clone().ask(address)).collect();
        asked.join_all().await.into_iter().flatten().collect()
    }

    async fn ask(self, address: String) -> Option<(String, Answer)> {
        // A member that asks to join is told the records of all. Without a name, a node that is none is not admitted.
        let nameless = NodeInfo { name: String::new(), ..self.last.clone() };
        let join = Message::Join(Box::new(nameless), ClusterVersion::HIGHEST);
        let payload = MembershipMessage::encode_with_report(&self.network, None, &join);
        let question = MembershipMessage::frame_request(&payload);
        let control = Control::new(&self.network);
        for socket in self.sockets(&address).await?.into_iter().filter(|socket| !is_own(*socket, self.bound)) {
            if let Ok((from, answer)) = control.call_address(&socket.to_string(), question.clone(), ANSWER_LIMIT).await
            {
                let record = match MembershipMessage::read_response(&self.network, from, &answer) {
                    Some(Message::Admitted(admission)) => {
                        admission.members.into_iter().find(|info| info.id == self.last.id)
                    }
                    _ => None,
                };
                return Some((address, Answer { from, record }));
            }
        }
        None
    }

    /// A pod that restarts looks up no name: the resolver would keep an outdated answer for all nodes.
    async fn sockets(&self, address: &str) -> Option<Vec<SocketAddr>> {
        if !self.has_moved {
            return Some(vec![address.parse().ok()?]);
        }
        Some(timeout(ANSWER_LIMIT, tokio::net::lookup_host(address)).await.ok()?.ok()?.collect())
    }
}

fn addresses(info: &NodeInfo) -> impl Iterator<Item = String> + use<> {
    info.peer_socket.map(|socket| socket.to_string()).into_iter().chain([info.peer_addr.clone()])
}

/// Whether a socket address leads to this process. Only an address of this machine can be bound.
fn is_own(socket: SocketAddr, bound: SocketAddr) -> bool {
    socket == bound
        || socket.port() == bound.port() && bound.ip().is_unspecified() && UdpSocket::bind((socket.ip(), 0)).is_ok()
}
