//! Puts a distance between nodes on one machine, without root: for `rondo dev`, benchmarks and tests.
//!
//! Each node advertises a port of the [`Relay`] in place of its own. The relay delays and counts what crosses from one
//! region to another, and can cut off any set of regions and nodes. A new connection costs a round trip, as in TCP. There is no slow
//! start and no loss, so a real link is worse.
//!
//! The handshake tells which node has opened a connection. TLS hides it, so such a connection always counts as one between regions.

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

use site::{Server, Side, Site};

/// The file descriptors that the process asks for. Each connection takes two.
const DESCRIPTORS: u64 = 10_240;
/// Pause after a failed attempt to accept a connection.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The links between nodes. They end when this is dropped.
#[derive(Debug)]
pub struct Relay {
    links: Arc<Links>,
    stop: watch::Sender<()>,
}

/// What all connections share.
#[derive(Debug)]
struct Links {
    round_trip: Duration,
    sites: Mutex<Vec<Site>>,
    cuts: watch::Sender<BTreeSet<Side>>,
    bytes: AtomicU64,
}

impl Relay {
    /// Creates a relay with this round trip between any two regions.
    pub fn new(round_trip: Duration) -> Self {
        provide_descriptors();
        let cuts = watch::Sender::new(BTreeSet::new());
        let links = Links { round_trip, sites: Mutex::default(), cuts, bytes: AtomicU64::new(0) };
        Self { links: Arc::new(links), stop: watch::Sender::new(()) }
    }

    /// Opens a port in front of whichever node runs in this data directory. Returns the address that the node must advertise.
    /// With port 0, the system chooses one.
    pub fn front(&self, region: &str, directory: &Path, port: u16) -> io::Result<SocketAddr> {
        self.open(Site { region: region.into(), server: Server::Node(directory.into()) }, port)
    }

    /// Like [`Self::front`], for a server of another system that listens at `address`. The relay recognises the connections
    /// that this server opens by `mark` in their first packet.
    pub fn front_other(&self, region: &str, address: SocketAddr, mark: &str, port: u16) -> io::Result<SocketAddr> {
        self.open(Site { region: region.into(), server: Server::Other { address, mark: mark.into() } }, port)
    }

    fn open(&self, site: Site, port: u16) -> io::Result<SocketAddr> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        self.links.sites.lock().push(site.clone());
        let (links, mut stopped) = (self.links.clone(), self.stop.subscribe());
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.spawn(accept(listener, site, links));
        // On a busy machine, one thread for all ports would get too little time, and healthy nodes would seem down.
        std::thread::Builder::new().name("relay".into()).spawn(move || runtime.block_on(stopped.changed()))?;
        Ok(address)
    }

    /// Cuts a region off from all others. As with lost packets, bytes wait, and neither side gets an error.
    pub fn cut(&self, region: &str) {
        self.cut_together(&[region.into()]);
    }

    /// Cuts these regions and nodes off from all others, but not from each other. A node has the name of its data directory.
    pub fn cut_together(&self, names: &[String]) {
        self.links.cuts.send_if_modified(|cuts| cuts.insert(names.iter().cloned().collect()));
    }

    /// Whether a cut names this region or node.
    pub fn is_cut_off(&self, name: &str) -> bool {
        self.links.cuts.borrow().iter().any(|side| side.contains(name))
    }

    /// Ends all cuts.
    pub fn heal(&self) {
        self.links.cuts.send_modify(BTreeSet::clear);
    }

    /// The bytes that have crossed between regions so far, in both directions.
    pub fn bytes(&self) -> u64 {
        self.links.bytes.load(Relaxed)
    }
}

async fn accept(listener: std::net::TcpListener, site: Site, links: Arc<Links>) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            // An error ends the connection, which both nodes notice.
            Ok((stream, _)) => drop(tokio::spawn(connection::carry(stream, site.clone(), links.clone()))),
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

/// A sandbox may refuse this. The limit then stays as it was.
fn provide_descriptors() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = DESCRIPTORS.min(maximum.unwrap_or(u64::MAX));
    let _ = setrlimit(Resource::Nofile, Rlimit { current: current.map(|current| current.max(wanted)), maximum });
}
