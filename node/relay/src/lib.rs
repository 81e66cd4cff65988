//! A TCP proxy that simulates the distance between regions on one machine, without root privileges. `rondo dev`,
//! benchmarks and tests use it.
//!
//! Each node advertises a port of the [`Relay`] in place of its own peer port. The relay delays and counts the bytes
//! that cross from one region to another. It can also make a *cut*: a network partition between some regions or nodes
//! and all others. A new connection costs a round trip, as in TCP. There is no slow start and no packet loss, so a real
//! link is worse.
//!
//! The relay learns from the peer handshake which node has opened a connection. TLS hides the handshake, so a TLS
//! connection always counts as one between regions.
//!
//! Start with [`Relay`]. `connection.rs` forwards one connection, and `site.rs` describes one server behind the relay.

mod connection;
mod site;

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::watch;

use site::{Cut, Server, Site};

/// The limit of file descriptors that the process asks for. Each connection takes two.
const DESCRIPTORS_WANTED: u64 = 10_240;

/// Pause after a failed attempt to accept a connection.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A proxy with one port for each node. Dropping it closes all ports and connections.
#[derive(Debug)]
pub struct Relay {
    network: Arc<Network>,

    /// Nothing is sent on this channel. Dropping the sender ends the thread of each port.
    stop: watch::Sender<()>,
}

/// The simulated network, which all connections share.
#[derive(Debug)]
struct Network {
    /// The round-trip time between any two regions.
    round_trip: Duration,

    /// The servers behind the relay.
    sites: Mutex<Vec<Site>>,

    /// The cuts that are in force. Connections watch this to learn when a cut is healed.
    cuts: watch::Sender<BTreeSet<Cut>>,

    /// The bytes that have crossed between regions.
    bytes_between_regions: AtomicU64,
}

impl Relay {
    /// Creates a relay with this round-trip time between any two regions.
    pub fn new(round_trip: Duration) -> Self {
        raise_descriptor_limit();

        let network = Network {
            round_trip,
            sites: Mutex::default(),
            cuts: watch::Sender::new(BTreeSet::new()),
            bytes_between_regions: AtomicU64::new(0),
        };
        Self { network: Arc::new(network), stop: watch::Sender::new(()) }
    }

    /// Opens a port that forwards to whichever node runs in this data directory. Returns the address that the node must
    /// advertise. With port 0, the system chooses one.
    pub fn front(&self, region: &str, directory: &Path, port: u16) -> io::Result<SocketAddr> {
        let server = Server::Node(directory.into());
        self.open_port(Site { region: region.into(), server }, port)
    }

    /// Like [`Self::front`], for a server of another system than Rondo that listens at `address`. The relay recognises
    /// the connections that this server opens by the text `mark` in their first packet.
    pub fn front_other(&self, region: &str, address: SocketAddr, mark: &str, port: u16) -> io::Result<SocketAddr> {
        let server = Server::Other { address, mark: mark.into() };
        self.open_port(Site { region: region.into(), server }, port)
    }

    fn open_port(&self, site: Site, port: u16) -> io::Result<SocketAddr> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;

        self.network.sites.lock().push(site.clone());

        // Each port has its own thread. On a busy machine, one thread for all ports would get too little CPU time, and
        // healthy nodes would seem to be down.
        let mut stopped = self.stop.subscribe();
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.spawn(accept_connections(listener, site, self.network.clone()));
        std::thread::Builder::new().name("relay".into()).spawn(move || runtime.block_on(stopped.changed()))?;

        Ok(address)
    }

    /// Cuts a region off from all others. As with lost packets, the bytes wait, and neither side gets an error.
    pub fn cut(&self, region: &str) {
        self.cut_together(&[region.into()]);
    }

    /// Cuts these regions and nodes off from all others, but not from each other. The name of a node is that of its
    /// data directory.
    pub fn cut_together(&self, names: &[String]) {
        let cut: Cut = names.iter().cloned().collect();
        self.network.cuts.send_if_modified(|cuts| cuts.insert(cut));
    }

    /// Whether a cut names this region or node.
    pub fn is_cut_off(&self, name: &str) -> bool {
        self.network.cuts.borrow().iter().any(|cut| cut.contains(name))
    }

    /// Ends all cuts.
    pub fn heal(&self) {
        self.network.cuts.send_modify(BTreeSet::clear);
    }

    /// The bytes that have crossed between regions so far, in both directions.
    pub fn bytes(&self) -> u64 {
        self.network.bytes_between_regions.load(Relaxed)
    }
}

/// Forwards each connection to this port to the server at `site`.
async fn accept_connections(listener: std::net::TcpListener, site: Site, network: Arc<Network>) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };

        // The task's result is ignored. An error closes the connection, which both nodes notice.
        tokio::spawn(connection::serve(stream, site.clone(), network.clone()));
    }
}

/// Raises the soft limit of file descriptors to [`DESCRIPTORS_WANTED`], as far as the hard limit allows.
fn raise_descriptor_limit() {
    // `None` means unlimited.
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = DESCRIPTORS_WANTED.min(maximum.unwrap_or(u64::MAX));
    let raised = current.map(|current| current.max(wanted));

    // A sandbox may refuse this. The limit then stays as it was.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: raised, maximum });
}
