//! Clusters of several `rondo` processes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::ops::{Index, IndexMut};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rondo_relay::Relay;
use tempfile::TempDir;

use crate::disk::Disk;
use crate::http::request;
use crate::names::Names;
use crate::node::Node;
use crate::wait::{eventually, holds};

/// Failure detection takes about three seconds, or seven for a lone survivor. The rest allows for a busy machine.
const SETTLED: Duration = Duration::from_secs(30);
/// The voters wait for further changes for 2 to 10 s. A small cluster then moves its partitions within seconds.
const MOVED: Duration = Duration::from_secs(120);
/// Settings with which a node that waits for the CPU does not look faulty (J5).
const PATIENT: [(&str, &str); 8] = [
    ("RONDO_PEER_TIMEOUT_MIN_MS", "60000"),
    ("RONDO_GOSSIP__SUSPICION_MIN_MS", "60000"),
    ("RONDO_GOSSIP__SUSPICION_MAX_MS", "60000"),
    ("RONDO_LIMITS__TIMEOUT_DEFAULT_MS", "60000"),
    ("RONDO_LIMITS__HEAD_TIMEOUT_MS", "60000"),
    ("RONDO_STORAGE__STALL_LIMIT_MS", "60000"),
    ("RONDO_COORDINATOR__BACKGROUND_MS", "60000"),
    // A longer wait would weaken a guarantee (docs/start/guarantees.md).
    ("RONDO_COORDINATOR__FORWARD_PATIENCE_MS", "2000"),
];
/// Settings that save time.
const QUICKER: [(&str, &str); 2] = [
    // Backups and moves have fewer partitions to visit.
    ("RONDO_PARTITIONS", "16"),
    // Most of the CPU time of a start goes into filling the log's files with zeros.
    ("RONDO_STORAGE__LOG_SEGMENT_BYTES", "1048576"),
];

/// Running nodes and their data directory. Dropping the cluster kills the nodes and removes the directory.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    environment: Vec<(String, String)>,
    relay: Option<Relay>,
    directory: TempDir,
}

/// Options of a cluster that is not started yet.
#[derive(Debug, Default)]
pub struct Builder {
    nodes: usize,
    environment: Vec<(String, String)>,
    zones: Vec<String>,
    regions: Vec<String>,
    sites: Vec<String>,
    relay: Option<Relay>,
    configurations: Vec<PathBuf>,
    arguments: Vec<String>,
    expect: Option<usize>,
    advertised: Vec<SocketAddr>,
    disks: Vec<(usize, Disk)>,
    names: Option<Names>,
    binary: Option<PathBuf>,
    ip: Option<IpAddr>,
}

impl Builder {
    /// Sets an environment variable of every node, such as `RONDO_LIMITS__IDLE_MS`.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl ToString) -> Self {
        self.environment.push((name.into(), value.to_string()));
        self
    }

    fn envs(self, variables: &[(&str, &str)]) -> Self {
        variables.iter().fold(self, |builder, (name, value)| builder.env(name, value))
    }

    /// Sets the zone of each node, in node order.
    #[must_use]
    pub fn zones(mut self, zones: &[&str]) -> Self {
        self.zones = zones.iter().map(ToString::to_string).collect();
        self
    }

    /// Sets the region of each node, in node order.
    #[must_use]
    pub fn regions(mut self, regions: &[&str]) -> Self {
        self.regions = regions.iter().map(ToString::to_string).collect();
        self
    }

    /// Puts the nodes at these sites, in node order. [`Cluster::relay`] delays what crosses between two sites. The nodes are
    /// not told: they need `--region` or `--zone` for that.
    #[must_use]
    pub fn apart(mut self, sites: &[&str], round_trip: Duration) -> Self {
        self.sites = sites.iter().map(ToString::to_string).collect();
        self.relay = Some(Relay::new(round_trip));
        self
    }

    /// Gives each node a configuration file, in node order.
    #[must_use]
    pub fn configurations(mut self, files: &[PathBuf]) -> Self {
        self.configurations = files.to_vec();
        self
    }

    /// Adds command-line flags to every node.
    #[must_use]
    pub fn arguments(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }

    /// Sets `--bootstrap-expect`. The default is the number of nodes started.
    #[must_use]
    pub fn expect(mut self, initial_members: usize) -> Self {
        self.expect = Some(initial_members);
        self
    }

    /// Sets the address that each node advertises to the other nodes, in node order. The default is its own peer port.
    #[must_use]
    pub fn advertise(mut self, addresses: &[SocketAddr]) -> Self {
        self.advertised = addresses.to_vec();
        self
    }

    /// Gives one node a disk that fails or hangs on request.
    #[must_use]
    pub fn disk(mut self, node: usize, disk: &Disk) -> Self {
        self.disks.push((node, disk.clone()));
        self
    }

    /// Gives the nodes host names (`n1.test`, `n2.test`, …), which they advertise and use as seeds. The test must enter
    /// the addresses in the name server. [`Node::move_away`] changes a node's address.
    #[must_use]
    pub fn names(mut self, names: &Names) -> Self {
        self.names = Some(names.clone());
        self
    }

    /// Starts another binary than the one under test, until [`Node::binary`] changes it.
    #[must_use]
    pub fn binary(mut self, binary: &Path) -> Self {
        self.binary = Some(binary.into());
        self
    }

    /// Starts the nodes and waits until all of them are ready.
    #[track_caller]
    pub fn start(self) -> Cluster {
        let mut cluster = self.bind();
        cluster.nodes.iter_mut().for_each(Node::wait_ready);
        cluster
    }

    /// Sets the address of all nodes, which [`own_ip`] has returned.
    pub fn at(mut self, ip: IpAddr) -> Self {
        self.ip = Some(ip);
        self
    }

    /// Starts the nodes and waits only until their ports are bound.
    #[track_caller]
    pub fn bind(self) -> Cluster {
        crate::share::admit();
        let directory = tempfile::Builder::new().prefix("rondo-test-").tempdir_in(crate::scratch_directory());
        let directory = directory.expect("a temporary directory can be created");
        let ip = self.ip.unwrap_or_else(own_ip);
        let names = (1..=self.nodes).map(|number| format!("n{number}"));
        let make = |name: String| Node::new(directory.path(), &name, ip, self.environment.clone());
        let mut nodes: Vec<Node> = names.map(make).collect();
        let mut seeds = Vec::new();
        for (index, disk) in &self.disks {
            nodes[*index].disk(disk);
        }
        if let Some(names) = &self.names {
            let [client, peer] = free_ports(ip);
            let all: Vec<_> = nodes.iter().map(|node| format!("{}.test:{peer}", node.name())).collect();
            for (node, own) in nodes.iter_mut().zip(&all) {
                node.named(names, own, &all.join(","), (client, peer));
            }
        }
        for (index, node) in nodes.iter_mut().enumerate() {
            node.binary(self.binary.as_deref());
            node.arguments(["--bootstrap-expect".into(), self.expect.unwrap_or(self.nodes).to_string()]);
            node.arguments(seeds.iter().cloned());
            node.arguments(self.arguments.iter().cloned());
            let zone = self.zones.get(index).map(|zone| ["--zone".into(), zone.clone()]);
            let region = self.regions.get(index).map(|region| ["--region".into(), region.clone()]);
            node.arguments(zone.into_iter().chain(region).flatten());
            let configuration = self.configurations.get(index);
            node.arguments(configuration.into_iter().flat_map(|file| ["--config".into(), file.display().to_string()]));
            let front = self.relay.as_ref().map(|relay| front(relay, &self.sites[index], node.data_dir()));
            let advertised = self.advertised.get(index).or(front.as_ref());
            node.arguments(advertised.into_iter().flat_map(|address| ["--advertise".into(), address.to_string()]));
            node.start();
            if index == 0 && self.names.is_none() {
                let first = advertised.copied().unwrap_or_else(|| node.peer_addr());
                seeds = vec!["--seeds".to_string(), first.to_string()];
            }
        }
        Cluster { nodes, environment: self.environment, relay: self.relay, directory }
    }
}

fn front(relay: &Relay, site: &str, directory: &Path) -> SocketAddr {
    relay.front(site, directory, 0).expect("there is a free port")
}

impl Cluster {
    /// Starts `nodes` nodes with the settings of [`Self::builder`], and waits until all of them are ready.
    #[track_caller]
    pub fn start(nodes: usize) -> Self {
        Self::builder(nodes).start()
    }

    /// Prepares a cluster whose timeouts are a minute long, so that it works on a busy machine (J5). It takes as long to
    /// declare a node down.
    pub fn builder(nodes: usize) -> Builder {
        Self::with_default_settings(nodes).envs(&QUICKER).envs(&PATIENT)
    }

    /// Prepares a cluster with the product's timeouts, for a test in which the nodes must detect a fault.
    pub fn for_faults(nodes: usize) -> Builder {
        // A lone survivor gives up on the others after half of the default time.
        Self::with_default_settings(nodes).envs(&QUICKER).env("RONDO_GOSSIP__SUSPICION_MAX_MS", 3_000)
    }

    /// Prepares a cluster with all settings as a user has them.
    pub fn with_default_settings(nodes: usize) -> Builder {
        Builder { nodes, ..Builder::default() }
    }

    /// The nodes, in order.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The nodes, in order, for changes.
    pub fn nodes_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// The temporary directory of the cluster. A test can put its own files there.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The client URLs of all nodes, separated by commas, as the command line takes them.
    pub fn endpoints(&self) -> String {
        let all: Vec<String> = self.nodes.iter().map(|node| node.url("")).collect();
        all.join(",")
    }

    /// Makes an empty bucket linearizable.
    #[track_caller]
    pub fn make_linearizable(&self, bucket: &str) {
        let url = self.nodes[0].url(&format!("/v1/buckets/{bucket}"));
        request("PUT", &url).body("{\"mode\":\"linearizable\"}").send().expect(200);
    }

    /// Starts each node that is not running, then waits until all nodes are ready.
    #[track_caller]
    pub fn start_missing(&mut self) {
        for node in &mut self.nodes {
            if !node.is_running() {
                node.kill();
                node.start();
            }
        }
        self.nodes.iter_mut().for_each(Node::wait_ready);
    }

    /// Adds an empty node that looks for the cluster through the other ones, and starts it.
    #[track_caller]
    pub fn add(&mut self, arguments: &[&str]) -> &mut Node {
        self.add_with(|node| node.arguments(arguments.iter().map(|argument| argument.to_string())))
    }

    /// Like [`add`](Self::add), at a site of a cluster whose nodes are [apart](Builder::apart).
    #[track_caller]
    pub fn add_at(&mut self, site: &str, arguments: &[&str]) -> &mut Node {
        let address = front(self.relay(), site, &self.directory().join(format!("n{}", self.nodes.len() + 1)));
        self.add(&[arguments, &["--advertise", &address.to_string()]].concat())
    }

    /// The links between nodes that are [apart](Builder::apart).
    pub fn relay(&self) -> &Relay {
        self.relay.as_ref().expect("the nodes are apart")
    }

    /// Like [`add`](Self::add). `prepare` gets the node before its start.
    #[track_caller]
    pub fn add_with(&mut self, prepare: impl FnOnce(&mut Node)) -> &mut Node {
        let name = format!("n{}", self.nodes.len() + 1);
        let seeds: Vec<String> = self.nodes.iter().map(|node| node.peer_addr().to_string()).collect();
        let mut node = Node::new(self.directory.path(), &name, own_ip(), self.environment.clone());
        node.arguments(["--seeds".into(), seeds.join(",")]);
        prepare(&mut node);
        node.start();
        self.nodes.push(node);
        self.nodes.last_mut().expect("invariant: a node was added")
    }

    /// Waits until all running nodes have the same topology, in which no partition moves and each member is up.
    #[track_caller]
    pub fn still(&self) {
        let running: Vec<_> = self.nodes.iter().filter(|node| node.has_process()).collect();
        eventually(MOVED, "partitions to stay where they are", || {
            let mut epochs = std::collections::BTreeSet::new();
            for node in &running {
                let cluster = crate::request("GET", &node.url("/v1/cluster")).try_send()?.json();
                let members = cluster["members"].as_array().cloned().unwrap_or_default();
                let is_still = cluster["moving"] == false && members.iter().all(|member| member["state"] == "up");
                holds(is_still, || format!("{} sees {cluster}", node.name()))?;
                epochs.insert(cluster["epoch"].as_u64());
            }
            holds(epochs.len() == 1, || format!("{epochs:?}"))
        });
    }

    /// Waits until nothing moves and nothing is left to remove. Then each of the keys "0", "1" and so on must be on exactly
    /// three nodes, at once: anti-entropy gets no time to make up for a copy.
    #[track_caller]
    pub fn check_holders(&self, bucket: &str, keys: usize) {
        self.still();
        let holders = |key: usize| {
            let has = |node: &&Node| node.local(bucket, &key.to_string())["versions"][0].is_object();
            self.nodes.iter().filter(has).map(Node::name).collect::<Vec<_>>()
        };
        for key in 0..keys {
            let holders = eventually(MOVED, "former owners to remove a key", || {
                let holders = holders(key);
                holds(holders.len() <= 3, || format!("{key} is on {holders:?}")).map(|()| holders)
            });
            assert_eq!(holders.len(), 3, "{key} is only on {holders:?}");
        }
        crate::rondo(["transfers", "--wait", "--endpoint", &self.nodes[0].url("")]).run().expect(0);
        (0..keys).for_each(|key| assert_eq!(holders(key).len(), 3, "{key} is on {:?}", holders(key)));
    }

    /// Waits until each node in `seen_by` reports this cluster health. A `healthy` cluster must have every member `up`.
    /// Otherwise each member must be `up` or `down`, not suspect.
    #[track_caller]
    pub fn settled(&self, seen_by: &[usize], health: &str) {
        for &index in seen_by {
            eventually(SETTLED, "a settled cluster", || {
                let cluster = crate::request("GET", &self.nodes[index].url("/v1/cluster")).try_send()?.json();
                let members = cluster["members"].as_array().cloned().unwrap_or_default();
                let is_known = |member: &serde_json::Value| {
                    member["state"] == "up" || member["state"] == "down" && health != "healthy"
                };
                holds(cluster["health"] == health && members.iter().all(is_known), || {
                    format!("n{} sees {cluster}", index + 1)
                })
            });
        }
    }
}

impl Index<usize> for Cluster {
    type Output = Node;

    fn index(&self, index: usize) -> &Node {
        &self.nodes[index]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, index: usize) -> &mut Node {
        &mut self.nodes[index]
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.nodes.iter().for_each(|node| eprintln!("{}", node.log_tail()));
        }
    }
}

/// Returns a loopback address that no other cluster of these tests uses. Systems other than Linux have only one. Nodes
/// keep their ports over restarts. On a shared address, an outgoing connection could take such a port meanwhile.
pub fn own_ip() -> IpAddr {
    /// A process claims a block of addresses by listening on this port of the first one.
    const CLAIM_PORT: u16 = 7699;
    const BLOCK: u32 = 250;
    static CLAIMED: Mutex<(Vec<TcpListener>, u32)> = Mutex::new((Vec::new(), 0));
    if !cfg!(target_os = "linux") {
        return Ipv4Addr::LOCALHOST.into();
    }
    let (claims, next) = &mut *CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    if !(1..=BLOCK).contains(&(*next % 256)) {
        let mut firsts = (0..1 << 15).map(|block| 0x7f40_0001 + ((std::process::id() + block) % (1 << 15)) * 256);
        let claim = |first| Some((TcpListener::bind((Ipv4Addr::from(first), CLAIM_PORT)).ok()?, first));
        let (listener, first) = firsts.find_map(claim).expect("a block of loopback addresses is free");
        claims.push(listener);
        *next = first;
    }
    *next += 1;
    Ipv4Addr::from(*next - 1).into()
}

/// Finds two different free ports. They stay free, because only this process uses the address.
fn free_ports(ip: IpAddr) -> [u16; 2] {
    let listeners = [(ip, 0); 2].map(|any| TcpListener::bind(any).expect("an unshared address has free ports"));
    listeners.map(|listener| listener.local_addr().expect("the listener is bound").port())
}
