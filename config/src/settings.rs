//! The settings of a node, their defaults, and values that are derived from them.
//!
//! [`Settings`] has the top-level settings, and one field for each section of the configuration file. Most sections are
//! defined by the crate that uses them. `settings/validation.rs` checks the ranges, and the rules between settings.

mod syntax;
mod validation;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::Duration;

use rondo_antientropy::AntiEntropyOptions;
use rondo_coordinator::CoordinatorOptions;
use rondo_gossip::GossipOptions;
use rondo_gossip::upgrade::UpgradeOptions;
use rondo_ring::{PartitionCount, ReplicationFactor};
use rondo_storage::engine::EngineOptions;
use rondo_storage::store::StoreOptions;
use serde::{Deserialize, Serialize};

use crate::http::HttpLimits;
use crate::secret::{ClusterSecret, SecretError};

pub use syntax::is_name;
pub use validation::InvalidSetting;
pub(crate) use validation::add_invalid;

/// Format of the log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Options of the log, which goes to stderr.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogOptions {
    /// `off`, `error`, `warn`, `info`, `debug` or `trace`. A part of the program can have another level, as in
    /// `info,rondo_peers=debug`.
    pub level: String,
    /// `text` or `json`.
    pub format: LogFormat,
    /// Milliseconds from which a request on a single key is logged as slow, with what took the time. 0: never.
    pub slow_ms: u32,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { level: "info".into(), format: LogFormat::Text, slow_ms: 500 }
    }
}

impl LogOptions {
    /// What [`Self::is_level`] accepts.
    pub const LEVELS: &str = "off, error, warn, info, debug, trace, and part=level, separated by commas,";

    /// Whether a text can be the `level`.
    pub fn is_level(text: &str) -> bool {
        text.split(',').all(syntax::is_log_directive)
    }

    /// The time from which a request counts as slow. `None`: never.
    pub fn slow(&self) -> Option<Duration> {
        if self.slow_ms == 0 { None } else { Some(Duration::from_millis(self.slow_ms.into())) }
    }
}

/// Where traces of requests go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TraceOptions {
    /// `http://` or `https://` address of a collector that takes OTLP over HTTP. It may have a path.
    pub endpoint: Option<String>,
    /// Percentage of the requests without `traceparent` to trace.
    pub percent: u8,
}

/// All settings of a node. [`crate::Sources::load`] creates them and checks them with [`Settings::validate`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    /// Name of the node, unique in the cluster, 1 to 64 bytes of `[A-Za-z0-9._-]`. Default: the host name.
    pub name: String,
    /// Directory for all durable data. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// Address to listen on for clients. Port 0 stands for any free port.
    pub client_addr: SocketAddr,
    /// Address to listen on for the other nodes. Port 0 stands for any free port.
    pub peer_addr: SocketAddr,
    /// `host:port` at which the other nodes reach `peer_addr`. Required if the node listens on all addresses (0.0.0.0).
    pub advertise: Option<String>,
    /// `host:port` at which clients reach `client_addr`. Required if the node listens on all addresses.
    pub advertise_client: Option<String>,
    /// Peer addresses (`host:port`) used to find the cluster, 64 at most. They may include this node.
    pub seeds: Vec<String>,
    /// Number of nodes that form a new cluster together, this one included, 1 to 64. Not used if there is a cluster.
    pub bootstrap_expect: Option<u8>,
    /// Data centre, named like a zone. Zones lie within it, and `local-quorum` waits for no other one.
    pub region: Option<String>,
    /// Failure domain, 1 to 64 bytes of `[A-Za-z0-9._-]`. The replicas of a key are in different zones if possible.
    pub zone: String,
    /// Share of the keys relative to the other nodes, 1 to 1,000.
    pub weight: u32,
    /// File with the secret that all nodes of the cluster share ([`ClusterSecret::read`]).
    pub cluster_secret_file: Option<PathBuf>,
    /// File with an access token that allows everything, at least 16 bytes of text ([`ClusterSecret::read`]). It is read
    /// again when it changes.
    pub admin_token_file: Option<PathBuf>,
    /// Certificate chain for clients, in PEM format. With it, the client port speaks TLS. It is read again when it changes.
    pub tls_cert_file: Option<PathBuf>,
    /// Private key of the certificate, in PEM format.
    pub tls_key_file: Option<PathBuf>,
    /// Certificates of the authorities that sign those of the nodes, in PEM format. With it, nodes speak TLS with each
    /// other.
    pub tls_ca_file: Option<PathBuf>,
    /// Certificate chain for the other nodes, if that for clients is of another authority.
    pub peer_cert_file: Option<PathBuf>,
    /// Private key of the certificate for the other nodes.
    pub peer_key_file: Option<PathBuf>,
    /// Allows connections with nodes that do not speak TLS yet.
    pub peer_tls_optional: bool,
    /// Days before the end of a certificate from which `rondo status` and an alert say so.
    pub certificate_warning_days: u16,
    /// Whether clients need access tokens. Default: if other machines reach this node, unless it is `insecure`.
    pub require_tokens: Option<bool>,
    /// Whether `/metrics` needs no access token.
    pub public_metrics: bool,
    /// Folder or `s3://BUCKET/PREFIX` for the backups that this node writes when it is asked to.
    pub backup_target: Option<String>,
    /// Public keys of age, separated by commas, to which this node encrypts these backups.
    pub backup_encrypt_to: Option<String>,
    /// Hours without a complete backup after which `rondo status` and an alert say so. 0: the cluster needs no backups.
    pub backup_age_hours: u32,
    /// Members whose disks were restored from snapshots, each as `NAME:LABEL`, 64 at most. Each restore needs a new label.
    pub restored: Vec<String>,
    /// Allows listening beyond loopback without TLS, and without access tokens.
    pub insecure: bool,
    /// Origins whose web pages may use this node from a browser, such as `https://shop.example`, 64 at most. `*` allows
    /// all.
    pub cors_origins: Vec<String>,
    /// Names under which a node without access tokens may be reached, such as `*.shop.example`, 64 at most. Addresses
    /// and names without a dot are always allowed. An empty list allows all.
    pub allowed_hosts: Vec<String>,
    /// Q, the number of partitions: a power of two up to 16,384. It is fixed when the cluster is formed.
    pub partitions: PartitionCount,
    /// N of the buckets whose properties were never set, 1 to 9. It must be the same on all nodes that form the
    /// cluster.
    pub n: ReplicationFactor,
    /// Threads that serve requests, 1 to 256. Default: one per core.
    pub worker_threads: u16,
    /// The shortest timeout for a connection or a message to another node, 0 to 60,000 ms. Longer ones stay as they are.
    pub peer_timeout_min_ms: u32,
    /// Level and format of the log.
    pub log: LogOptions,
    /// Where traces go: section `traces`.
    pub traces: TraceOptions,
    /// Limits for clients: section `limits`.
    pub limits: HttpLimits,
    /// Time limits of the coordinator: section `coordinator`.
    pub coordinator: CoordinatorOptions,
    /// Failure detection: section `gossip`.
    pub gossip: GossipOptions,
    /// When the cluster version rises: section `upgrade`.
    pub upgrade: UpgradeOptions,
    /// Comparison of replicas, and checks of the disk: section `anti_entropy`.
    pub anti_entropy: AntiEntropyOptions,
    /// Commit log, memtables and tables: section `storage`.
    #[serde(rename = "storage")]
    pub engine: EngineOptions,
    /// Free space, recent values and hints: section `disk`.
    #[serde(rename = "disk")]
    pub store: StoreOptions,
}

impl Default for Settings {
    fn default() -> Self {
        let loopback = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
        Self {
            name: host_name(),
            data_dir: "rondo-data".into(),
            client_addr: loopback(7700),
            peer_addr: loopback(7701),
            advertise: None,
            advertise_client: None,
            seeds: Vec::new(),
            bootstrap_expect: None,
            region: None,
            zone: "default".into(),
            weight: 1,
            cluster_secret_file: None,
            admin_token_file: None,
            tls_cert_file: None,
            tls_key_file: None,
            tls_ca_file: None,
            peer_cert_file: None,
            peer_key_file: None,
            peer_tls_optional: false,
            certificate_warning_days: 14,
            require_tokens: None,
            public_metrics: false,
            backup_target: None,
            backup_encrypt_to: None,
            backup_age_hours: 26,
            restored: Vec::new(),
            insecure: false,
            cors_origins: Vec::new(),
            allowed_hosts: Vec::new(),
            partitions: PartitionCount::new(1_024).expect("1,024 is a power of two in range"),
            n: ReplicationFactor::new(3).expect("3 is from 1 to 9"),
            worker_threads: available_parallelism().map_or(1, |cores| cores.get().min(256) as u16),
            peer_timeout_min_ms: 0,
            log: LogOptions::default(),
            traces: TraceOptions::default(),
            limits: HttpLimits::default(),
            coordinator: CoordinatorOptions::default(),
            gossip: GossipOptions::default(),
            upgrade: UpgradeOptions::default(),
            anti_entropy: AntiEntropyOptions::default(),
            engine: EngineOptions::default(),
            store: StoreOptions::default(),
        }
    }
}

impl Settings {
    /// Reads and checks the files with secrets.
    pub fn check_secrets(&self) -> Result<(), SecretError> {
        let files = [&self.cluster_secret_file, &self.admin_token_file];
        for file in files.into_iter().flatten() {
            ClusterSecret::read(file)?;
        }
        Ok(())
    }

    /// Returns the `host:port` for the other nodes, given the address that the peer listener is bound to.
    pub fn advertised_peer(&self, bound: SocketAddr) -> String {
        self.advertise.clone().unwrap_or_else(|| bound.to_string())
    }

    /// Returns the `host:port` for clients, given the address that the client listener is bound to.
    pub fn advertised_client(&self, bound: SocketAddr) -> String {
        self.advertise_client.clone().unwrap_or_else(|| bound.to_string())
    }

    /// The shortest timeout for a connection or a message to another node.
    pub fn peer_timeout_min(&self) -> Duration {
        Duration::from_millis(self.peer_timeout_min_ms.into())
    }

    /// Returns true if only this machine can reach the node.
    pub fn on_loopback(&self) -> bool {
        self.client_addr.ip().is_loopback() && self.peer_addr.ip().is_loopback()
    }

    /// Whether clients need access tokens.
    pub fn requires_tokens(&self) -> bool {
        self.require_tokens.unwrap_or(!self.on_loopback() && !self.insecure)
    }

    /// Names the protections that this node runs without, on a port that other machines can reach.
    pub fn given_up(&self) -> Vec<&'static str> {
        let is_client_port_exposed = !self.client_addr.ip().is_loopback();
        let is_peer_port_exposed = !self.peer_addr.ip().is_loopback();
        let requires_peer_tls = self.tls_ca_file.is_some() && !self.peer_tls_optional;

        let mut given_up = Vec::new();
        if is_client_port_exposed && self.tls_cert_file.is_none() {
            given_up.push("TLS");
        }
        if is_client_port_exposed && !self.requires_tokens() {
            given_up.push("access tokens");
        }
        if is_peer_port_exposed && !requires_peer_tls {
            given_up.push("TLS between nodes");
        }
        given_up
    }
}

/// Returns the host name, or `node` if the host name is not a valid node name. The cluster refuses a second node with
/// the same name.
fn host_name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_string_lossy().into_owned();
    if is_name(&name) { name } else { "node".into() }
}
