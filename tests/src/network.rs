//! The network between the nodes: a proxy in front of each peer port, which can hold back bytes.
//!
//! A cut is like lost packets under TCP: bytes wait, connections stay open, and neither side gets an error. Each
//! connection begins with the id of the node that opened it (docs/internals/peers.md, "Handshake"). So a cut can affect a pair of
//! nodes, and only the connections that one of the two has opened.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use rondo_ring::NodeId;
use serde_json::Value;

use crate::{Cluster, Node};

/// The node that opened a connection, and the node that accepted it.
pub type Cut = (usize, usize);

/// In a [`Cut`], every node that has joined after the start. Such a node has no proxy, so only the connections that it opens
/// can be cut.
pub const NEW_NODE: usize = usize::MAX;

#[derive(Default)]
struct State {
    /// The peer ports behind the proxies.
    targets: Vec<SocketAddr>,
    /// The number of each node by its id, once the ids are known.
    nodes: BTreeMap<NodeId, usize>,
    cuts: BTreeSet<Cut>,
    /// How often bytes had to wait.
    kept_back: u64,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// The proxies. Their threads end with their connections, or with the process.
pub struct Network {
    shared: Arc<Shared>,
    addresses: Vec<SocketAddr>,
}

/// Starts a cluster whose nodes reach each other through proxies, and waits until it is healthy. `zones` may be empty. Also
/// returns the number of each node by its id.
pub fn start_cluster(nodes: usize, zones: &[&str]) -> (Cluster, Network, BTreeMap<NodeId, usize>) {
    // With few partitions, a move may be over before the fault that is meant to meet it.
    start_with_partitions(nodes, zones, 256)
}

/// Like [`start_cluster`], with so many partitions.
pub fn start_with_partitions(
    nodes: usize,
    zones: &[&str],
    partitions: u16,
) -> (Cluster, Network, BTreeMap<NodeId, usize>) {
    crate::heavy_on((nodes / 3).max(1));
    let network = Network::new(nodes);
    let mut cluster = Cluster::for_faults(nodes)
        .env("RONDO_PARTITIONS", partitions)
        .zones(zones)
        .advertise(&network.addresses)
        .bind();
    network.change(|state| state.targets = cluster.nodes().iter().map(Node::peer_addr).collect());
    cluster.nodes_mut().iter_mut().for_each(Node::wait_ready);
    cluster.settled(&(0..nodes).collect::<Vec<_>>(), "healthy");
    let said = cluster[0].get("/v1/cluster").expect(200).json();
    let id = |member: &Value| member["id"].as_str().and_then(|id| id.parse().ok()).expect("a member has an id");
    // The harness names the nodes n1, n2 and so on.
    let number = |member: &Value| {
        let number = member["name"].as_str().and_then(|name| name[1..].parse::<usize>().ok());
        number.expect("a member's name ends with its number") - 1
    };
    let ids: BTreeMap<_, _> = said["members"]
        .as_array()
        .expect("a cluster has members")
        .iter()
        .map(|member| (id(member), number(member)))
        .collect();
    network.change(|state| state.nodes = ids.clone());
    (cluster, network, ids)
}

impl Network {
    /// Starts a proxy for each node.
    fn new(nodes: usize) -> Self {
        let shared = Arc::new(Shared::default());
        let proxy = |to: usize| {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
            // The proxy queues as many new connections as a node does.
            socket2::SockRef::from(&listener).listen(4_096).expect("the socket listens already");
            let (address, shared) = (listener.local_addr().expect("the socket is bound"), shared.clone());
            std::thread::spawn(move || serve(&listener, to, &shared));
            address
        };
        Self { addresses: (0..nodes).map(proxy).collect(), shared }
    }

    /// Holds back all bytes on these connections, in both directions.
    pub fn cut(&self, cuts: impl IntoIterator<Item = Cut>) {
        self.change(|state| state.cuts.extend(cuts));
    }

    /// Cuts all connections of a node to the other ones.
    pub fn isolate(&self, victim: usize) {
        let others = (0..self.addresses.len()).filter(|other| *other != victim);
        self.cut(others.flat_map(|other| [(victim, other), (other, victim)]));
    }

    /// Ends all cuts. Bytes that have waited go on.
    pub fn heal(&self) {
        self.change(|state| state.cuts.clear());
    }

    /// Returns how often bytes had to wait.
    pub fn kept_back(&self) -> u64 {
        self.shared.lock().kept_back
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.shared.lock());
        self.shared.changed.notify_all();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits while the connections from this sender to this node are cut.
    fn pass(&self, from: Option<NodeId>, to: usize) {
        let is_cut = |state: &mut State| {
            let from = from.map(|id| state.nodes.get(&id).copied().unwrap_or(NEW_NODE));
            from.is_some_and(|from| state.cuts.contains(&(from, to)))
        };
        let mut state = self.lock();
        if is_cut(&mut state) {
            state.kept_back += 1;
        }
        drop(self.changed.wait_while(state, is_cut));
    }

    fn target(&self, to: usize) -> SocketAddr {
        let state = self.changed.wait_while(self.lock(), |state| state.targets.is_empty());
        state.unwrap_or_else(PoisonError::into_inner).targets[to]
    }
}

fn serve(listener: &TcpListener, to: usize, shared: &Arc<Shared>) {
    for client in listener.incoming() {
        let (client, shared) = (client.expect("the proxy can accept a connection"), shared.clone());
        std::thread::spawn(move || connection(client, to, &shared));
    }
}

/// Forwards a connection. Nothing is forwarded until the sender is known.
fn connection(mut client: TcpStream, to: usize, shared: &Arc<Shared>) -> Option<()> {
    let mut begun = Vec::new();
    let from = loop {
        let mut piece = [0; 1_024];
        let length = client.read(&mut piece).ok().filter(|length| *length > 0)?;
        begun.extend_from_slice(&piece[..length]);
        if let Some(from) = sender(&begun) {
            break from;
        }
    };
    shared.pass(Some(from), to);
    // An attempt that was given up during a cut has never reached the node.
    client.set_nonblocking(true).ok()?;
    if matches!(client.peek(&mut [0]), Ok(0)) {
        return None;
    }
    client.set_nonblocking(false).ok()?;
    let mut server = TcpStream::connect(shared.target(to)).ok()?;
    for end in [&client, &server] {
        end.set_nodelay(true).ok()?;
    }
    server.write_all(&begun).ok()?;
    let (to_client, from_server) = (client.try_clone().ok()?, server.try_clone().ok()?);
    let answers = shared.clone();
    std::thread::spawn(move || pump(from_server, to_client, from, to, &answers));
    pump(client, server, from, to, shared);
    Some(())
}

/// Finds the sender's id. After the head of the first request comes the hello (docs/internals/peers.md): `RNDP`, three versions, the
/// purpose and the id.
fn sender(begun: &[u8]) -> Option<NodeId> {
    let magic = begun.windows(4).position(|four| four == b"RNDP")?;
    let id = begun.get(magic + 8..magic + 24)?;
    Some(NodeId(u128::from_le_bytes(id.try_into().ok()?)))
}

fn pump(mut source: TcpStream, mut sink: TcpStream, from: NodeId, to: usize, shared: &Shared) {
    let mut piece = [0; 64 << 10];
    while let Ok(length @ 1..) = source.read(&mut piece) {
        shared.pass(Some(from), to);
        if sink.write_all(&piece[..length]).is_err() {
            break;
        }
    }
    // A cut also hides that one side has closed the connection.
    shared.pass(Some(from), to);
    let _ = sink.shutdown(Shutdown::Both);
    let _ = source.shutdown(Shutdown::Both);
}
