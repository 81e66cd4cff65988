//! Refuses to start a node on a copy of another member's data directory (docs/internals/gossip.md#addresses).
//!
//! A copy has the node id of its original. Of two processes with one id, the later one is the member (G11), so the
//! copy's first gossip message would make the original exit. But a member that has moved to another address looks the
//! same at first, and must be allowed to start.
//!
//! So before the store opens, [`identify`] compares this node's address with the one stored in the directory. If they
//! may differ, it queries the members and the seeds, using a request that changes nothing. The start is refused if:
//!
//! - another process responds with this node's id, or
//! - the node has a new address and no seed belongs to the directory's cluster, while that cluster is running or the
//!   node is configured with another name. An operator has then probably copied a directory to set up another cluster.
//!
//! A member's *record* (`NodeInfo`) is what gossip spreads about it, such as its name and addresses. The *bootstrap
//! record* describes how the cluster was formed, and has the records of its first members.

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

/// Time limit for the lookup of a name, and for a response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of members that are asked, besides the seeds.
const ASKED_MAX: usize = 16;

/// Returns the name of this node, or fails if its directory is a copy. `bound` is the address of its peer port.
///
/// The name is the one with which the member joined, even if the settings now give another.
pub(crate) async fn identify(
    files: &Files,
    identity: Identity,
    settings: &Settings,
    bound: SocketAddr,
) -> Result<String, ServerError> {
    // A directory without a cluster is not a copy of any member.
    let BootstrapState::Formed(bootstrap_record) = files.bootstrap_state() else { return Ok(settings.name.clone()) };
    identity.set_cluster(bootstrap_record.cluster);

    // The stored records come first, so that `find` returns them before the older ones from the bootstrap.
    let mut known = files.members()?;
    known.extend(bootstrap_record.members.clone());
    let Some(last_record) = known.iter().find(|info| info.id == identity.node()) else {
        return Ok(settings.name.clone());
    };

    let in_topology = files.topology().and_then(|state| state.known.member(last_record.id));
    let name = match in_topology {
        Some(member) => &member.name,
        None => &last_record.name,
    };

    let has_moved = last_record.peer_addr != settings.advertised_peer(bound);
    // The clone of a machine advertises the same host name as its original, so only its socket address differs.
    let has_other_socket = last_record.peer_socket.is_some_and(|socket| !is_own_socket(socket, bound));
    // `rondo fork` replaces all addresses with `NOWHERE`. Such a directory is part of a new cluster, in which it has no
    // original.
    let is_forked = last_record.peer_addr == NOWHERE;

    if !is_forked && (has_moved || has_other_socket) {
        let addresses = Arc::new(AddressBook::new());
        let network = Network::new(Arc::new(identity), addresses, PeerOptions::default(), Clock::start().origin());
        let search = SearchForOriginal { network, last_record: last_record.clone(), bound, has_moved };
        search.run(&known, settings).await.map_err(ServerError::Copy)?;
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
struct SearchForOriginal {
    network: Arc<Network>,
    /// The record of the last process that ran in this directory.
    last_record: NodeInfo,
    /// The address of this process's peer port.
    bound: SocketAddr,
    /// Whether this process advertises another address than the last one.
    has_moved: bool,
}

/// A node that has responded to the search.
struct Responder {
    id: NodeId,
    /// The record that it has of the member with this node's id.
    record_of_this_node: Option<NodeInfo>,
}

impl SearchForOriginal {
    /// Fails with a message for the operator if the directory is a copy, or seems to be one. `known` are the members'
    /// records in the directory.
    async fn run(&self, known: &[NodeInfo], settings: &Settings) -> Result<(), String> {
        let name = &self.last_record.name;
        let seeds = &settings.seeds;
        let responders = self.find_responders(known, seeds).await;

        let original = responders.iter().find(|(_, responder)| responder.id == self.last_record.id);
        if let Some((address, _)) = original {
            return Err(format!(
                "the data directory is a copy of the directory of {name}, which is running at {address}"
            ));
        }

        // The original has not responded, but it may just be stopped. So the seeds are the remaining evidence: a member
        // that has moved has a seed in its own cluster, whereas a set of copies has only each other as seeds. A seed
        // belongs to the cluster if a node of it has responded there, or if it is the stored address of a member.
        let leads_to_cluster =
            |seed: &String| responders.contains_key(seed) || known.iter().any(|info| info.peer_addr == *seed);
        let has_only_foreign_seeds = !seeds.is_empty() && !seeds.iter().any(leads_to_cluster);
        let is_cluster_running = !responders.is_empty();
        let is_renamed = *name != settings.name;

        // Foreign seeds alone prove nothing: a whole cluster that has moved has only new addresses as seeds too. But
        // then no member responds at its old address, and the node has normally kept its name.
        let has_moved_elsewhere = self.has_moved && has_only_foreign_seeds;
        if has_moved_elsewhere && (is_cluster_running || is_renamed) {
            return Err(format!(
                "the data directory seems to be a copy: it belongs to {name} at {}, and no seed leads to its cluster. \
                 If {name} has moved here, add its old address to the seeds",
                self.last_record.peer_addr
            ));
        }
        Ok(())
    }

    /// Asks some members, this node's last address and the seeds. Returns the nodes that respond, by address.
    async fn find_responders(&self, known: &[NodeInfo], seeds: &[String]) -> BTreeMap<String, Responder> {
        let mut asked: BTreeSet<String> = known.iter().take(ASKED_MAX).flat_map(addresses_of).collect();
        asked.extend(addresses_of(&self.last_record));
        asked.extend(seeds.iter().cloned());
        let mut responders = self.ask_all(asked.clone()).await;

        // The original may have moved since the copy was made. The members then know its new address.
        let records = responders.values().filter_map(|responder| responder.record_of_this_node.as_ref());
        let new_addresses = records.flat_map(addresses_of).filter(|address| !asked.contains(address)).collect();
        responders.extend(self.ask_all(new_addresses).await);
        responders
    }

    async fn ask_all(&self, addresses: BTreeSet<String>) -> BTreeMap<String, Responder> {
        let requests: JoinSet<_> = addresses.into_iter().map(|address| self.clone().ask(address)).collect();
        requests.join_all().await.into_iter().flatten().collect()
    }

    /// Asks the node at one address for its record of this node. `None` if no node responds there.
    async fn ask(self, address: String) -> Option<(String, Responder)> {
        // A request to join serves as the query, because a node that is already a member gets the records of all
        // members in response. If it is not a member, the empty name keeps it from being admitted. The response also
        // tells the id of the node that has sent it.
        let nameless = NodeInfo { name: String::new(), ..self.last_record.clone() };
        let join = Message::Join(Box::new(nameless), ClusterVersion::HIGHEST);
        let payload = MembershipMessage::encode_with_report(&self.network, None, &join);
        let request = MembershipMessage::frame_request(&payload);

        let control = Control::new(&self.network);
        for socket in self.resolve(&address).await? {
            if is_own_socket(socket, self.bound) {
                continue;
            }
            let called = control.call_address(&socket.to_string(), request.clone(), REQUEST_TIMEOUT).await;
            let Ok((id, response)) = called else { continue };

            let record_of_this_node = match MembershipMessage::read_response(&self.network, id, &response) {
                Some(Message::Admitted(admission)) => {
                    admission.members.into_iter().find(|info| info.id == self.last_record.id)
                }
                _ => None,
            };
            return Some((address, Responder { id, record_of_this_node }));
        }
        None
    }

    /// Returns the socket addresses for an address, which may be a host name.
    async fn resolve(&self, address: &str) -> Option<Vec<SocketAddr>> {
        // If the advertised address is unchanged, as when a pod restarts under its old name, only IP addresses are
        // tried. A DNS lookup this early would make the resolver cache an outdated result for all nodes.
        if !self.has_moved {
            let socket = address.parse().ok()?;
            return Some(vec![socket]);
        }

        match timeout(REQUEST_TIMEOUT, tokio::net::lookup_host(address)).await {
            Ok(Ok(sockets)) => Some(sockets.collect()),
            _ => None,
        }
    }
}

/// The addresses in a member's record: its socket address, if it has announced one, and its advertised address.
fn addresses_of(info: &NodeInfo) -> Vec<String> {
    match info.peer_socket {
        Some(socket) => vec![socket.to_string(), info.peer_addr.clone()],
        None => vec![info.peer_addr.clone()],
    }
}

/// Whether a socket address leads to this process, whose peer port is bound to `bound`.
fn is_own_socket(socket: SocketAddr, bound: SocketAddr) -> bool {
    if socket == bound {
        return true;
    }

    // A port that is bound to all interfaces is reached at any IP address of this machine. Binding a socket tests for
    // such an address, because it fails for all others.
    let listens_on_all_interfaces = socket.port() == bound.port() && bound.ip().is_unspecified();
    listens_on_all_interfaces && UdpSocket::bind((socket.ip(), 0)).is_ok()
}
