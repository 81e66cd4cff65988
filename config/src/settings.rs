//! The settings of a node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::Duration;

use rondo_antientropy::AntiEntropyOptions;
use rondo_coordinator::CoordinatorOptions;
use rondo_gossip::GossipOptions;
use rondo_gossip::upgrade::UpgradeOptions;
use rondo_ring::{ClusterVersion, PartitionCount, ReplicationFactor};
use rondo_storage::engine::{EngineError, EngineOptions};
use rondo_storage::store::StoreOptions;
use serde::{Deserialize, Serialize};

use crate::http::HttpLimits;
use crate::secret::{ClusterSecret, SecretError};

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

impl LogOptions {
    /// What [`Self::is_level`] accepts.
    pub const LEVELS: &str = "off, error, warn, info, debug, trace, and part=level, separated by commas,";

    /// Whether a text can be the `level`.
    pub fn is_level(text: &str) -> bool {
        text.split(',').all(is_directive)
    }

    /// The time from which a request counts as slow. `None`: never.
    pub fn slow(&self) -> Option<Duration> {
        (self.slow_ms > 0).then(|| Duration::from_millis(self.slow_ms.into()))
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

impl TraceOptions {
    fn check(&self, invalid: &mut Vec<InvalidSetting>) {
        let endpoint = self.endpoint.as_deref().unwrap_or("http://collector");
        let (origin, path) = endpoint.split_at(endpoint.match_indices('/').nth(2).map_or(endpoint.len(), |(at, _)| at));
        if !is_origin(origin) || origin == "*" || !path.bytes().all(|b| b.is_ascii_graphic() && !b"?#".contains(&b)) {
            add_invalid(
                invalid,
                "traces.endpoint",
                "must be http://HOST:PORT or https://HOST:PORT, optionally with a path",
            );
        }
        if self.percent > 100 {
            add_invalid(invalid, "traces.percent", "must be from 0 to 100");
        }
    }
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { level: "info".into(), format: LogFormat::Text, slow_ms: 500 }
    }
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

/// A value that is not valid, or conflicts with another setting.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidSetting {
    /// Path of the setting, such as `gossip.heartbeat_ms`.
    pub key: String,
    /// What is wrong, and what is allowed.
    pub allowed: String,
}

impl Settings {
    /// Reads and checks the files with secrets.
    pub fn check_secrets(&self) -> Result<(), SecretError> {
        let files = [&self.cluster_secret_file, &self.admin_token_file];
        files.into_iter().flatten().try_for_each(|file| ClusterSecret::read(file).map(drop))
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

    /// What this node gives up although other machines reach it: TLS, access tokens, TLS between nodes, or nothing.
    pub fn given_up(&self) -> Vec<&'static str> {
        let (clients, nodes) = (!self.client_addr.ip().is_loopback(), !self.peer_addr.ip().is_loopback());
        let parts = [
            ("TLS", clients && self.tls_cert_file.is_none()),
            ("access tokens", clients && !self.requires_tokens()),
            ("TLS between nodes", nodes && (self.tls_ca_file.is_none() || self.peer_tls_optional)),
        ];
        parts.into_iter().filter(|(_, is_missing)| *is_missing).map(|(name, _)| name).collect()
    }

    /// Checks all settings and returns the errors.
    pub fn validate(&self) -> Vec<InvalidSetting> {
        let mut invalid = Vec::new();
        self.check_names(&mut invalid);
        self.check_numbers(&mut invalid);
        self.check_addresses(&mut invalid);
        self.check_certificates(&mut invalid);
        self.check_exposure(&mut invalid);
        self.traces.check(&mut invalid);
        section(&mut invalid, "limits", self.limits.validate().map_err(|e| e.to_string()));
        section(&mut invalid, "coordinator", self.coordinator.validate().map_err(|e| e.to_string()));
        section(&mut invalid, "gossip", self.gossip.validate());
        section(&mut invalid, "anti_entropy", self.anti_entropy.validate().map_err(|e| e.to_string()));
        section(&mut invalid, "storage", self.engine.validate().map_err(engine_option));
        section(&mut invalid, "disk", self.store.validate());
        invalid
    }

    fn check_names(&self, invalid: &mut Vec<InvalidSetting>) {
        let region = self.region.iter().map(|region| ("region", region));
        for (key, value) in [("name", &self.name), ("zone", &self.zone)].into_iter().chain(region) {
            if !is_name(value) {
                add_invalid(invalid, key, "must be 1 to 64 characters from A-Z a-z 0-9 . _ -");
            }
        }
        let is_valid = |entry: &str| entry.split_once(':').is_some_and(|(name, label)| is_name(name) && is_name(label));
        if !self.restored.iter().all(|entry| is_valid(entry)) {
            add_invalid(invalid, "restored", "expected a member name and a label, such as n2:2026-05-17");
        }
        if self.data_dir.as_os_str().is_empty() {
            add_invalid(invalid, "data_dir", "expected a directory");
        }
        if !LogOptions::is_level(&self.log.level) {
            add_invalid(invalid, "log.level", &format!("{} are allowed", LogOptions::LEVELS));
        }
    }

    fn check_numbers(&self, invalid: &mut Vec<InvalidSetting>) {
        if !(1..=1_000).contains(&self.weight) {
            add_invalid(invalid, "weight", "must be from 1 to 1,000");
        }
        if !(1..=256).contains(&self.worker_threads) {
            add_invalid(invalid, "worker_threads", "must be from 1 to 256");
        }
        if self.peer_timeout_min_ms > 60_000 {
            add_invalid(invalid, "peer_timeout_min_ms", "must be from 0 to 60,000");
        }
        if self.bootstrap_expect.is_some_and(|k| !(1..=64).contains(&k)) {
            add_invalid(invalid, "bootstrap_expect", "must be from 1 to 64");
        }
        let (lowest, highest) = (ClusterVersion::LOWEST.0, ClusterVersion::HIGHEST.0);
        if !(lowest..=highest).contains(&self.upgrade.founding_version) {
            add_invalid(invalid, "upgrade.founding_version", &format!("must be from {lowest} to {highest}"));
        }
        let lists = [
            ("seeds", &self.seeds),
            ("cors_origins", &self.cors_origins),
            ("allowed_hosts", &self.allowed_hosts),
            ("restored", &self.restored),
        ];
        for (key, list) in lists {
            if list.len() > 64 {
                add_invalid(invalid, key, "at most 64 are allowed");
            }
        }
        if let Some(origin) = self.cors_origins.iter().find(|origin| !is_origin(origin)) {
            let allowed = format!("{origin:?} is neither * nor an origin such as https://shop.example:8443");
            add_invalid(invalid, "cors_origins", &allowed);
        }
        if let Some(host) = self.allowed_hosts.iter().find(|host| !is_host_pattern(host)) {
            let allowed = format!("{host:?} is not a name such as db.example or *.example, without scheme and port");
            add_invalid(invalid, "allowed_hosts", &allowed);
        }
    }

    fn check_addresses(&self, invalid: &mut Vec<InvalidSetting>) {
        let named = [("advertise", &self.advertise), ("advertise_client", &self.advertise_client)];
        let named = named.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?)));
        for (key, value) in named.chain(self.seeds.iter().map(|seed| ("seeds", seed.as_str()))) {
            if !is_host_port(value) {
                add_invalid(invalid, key, &format!("{value:?} is not host:port with a port from 1 to 65,535"));
            }
        }
        let listeners = [
            ("peer_addr", self.peer_addr, "advertise", &self.advertise),
            ("client_addr", self.client_addr, "advertise_client", &self.advertise_client),
        ];
        for (key, addr, flag, advertised) in listeners {
            if addr.ip().is_unspecified() && advertised.is_none() {
                add_invalid(
                    invalid,
                    key,
                    &format!(
                        "this node listens on every address: set {flag} to the host:port at which others can reach it"
                    ),
                );
            }
        }
        if self.client_addr == self.peer_addr && self.client_addr.port() != 0 {
            add_invalid(invalid, "peer_addr", "client_addr and peer_addr must be two different addresses");
        }
    }

    /// Checks F4.
    fn check_exposure(&self, invalid: &mut Vec<InvalidSetting>) {
        if self.on_loopback() {
            if self.requires_tokens() && self.cluster_secret_file.is_none() {
                let why = "access tokens need cluster_secret_file, which is used to create the first token";
                add_invalid(invalid, "require_tokens", why);
            }
            return;
        }
        let key = if self.client_addr.ip().is_loopback() { "peer_addr" } else { "client_addr" };
        if self.cluster_secret_file.is_none() {
            add_invalid(invalid, key, "listening beyond loopback needs cluster_secret_file (--cluster-secret-file)");
        }
        if self.insecure {
            return;
        }
        if !self.client_addr.ip().is_loopback() && self.tls_cert_file.is_none() {
            let why = "listening beyond loopback needs tls_cert_file and tls_key_file (rondo cert creates them), or \
                insecure = true (--insecure), which runs without TLS and access tokens";
            add_invalid(invalid, "client_addr", why);
        }
        if !self.peer_addr.ip().is_loopback() && self.tls_ca_file.is_none() {
            let why =
                "listening beyond loopback needs tls_ca_file for TLS between nodes, or insecure = true (--insecure)";
            add_invalid(invalid, "peer_addr", why);
        }
        if self.require_tokens == Some(false) {
            add_invalid(invalid, "require_tokens", "listening beyond loopback without tokens needs insecure = true");
        }
    }
}

pub(crate) fn add_invalid(invalid: &mut Vec<InvalidSetting>, key: &str, allowed: &str) {
    invalid.push(InvalidSetting { key: key.into(), allowed: allowed.into() });
}

/// Adds the error of a section's own check, which has the form "setting = value: what is allowed".
fn section(invalid: &mut Vec<InvalidSetting>, name: &str, checked: Result<(), String>) {
    if let Err(text) = checked {
        let (setting, rest) = text.split_once(" = ").unwrap_or(("", &text));
        let allowed = rest.split_once(": ").map_or(rest, |(_, allowed)| allowed);
        let setting = setting.strip_prefix(&format!("{name}.")).unwrap_or(setting);
        let key = if setting.is_empty() { name.into() } else { format!("{name}.{setting}") };
        invalid.push(InvalidSetting { key, allowed: allowed.into() });
    }
}

/// Converts the engine's "engine option NAME is VALUE; what is allowed" to the form of the other sections.
fn engine_option(error: EngineError) -> String {
    let EngineError::Unopenable(text) = error else { return error.to_string() };
    let parts = text.strip_prefix("engine option ").and_then(|text| text.split_once("; "));
    parts.map_or(text.clone(), |(option, allowed)| format!("{}: {allowed}", option.replacen(" is ", " = ", 1)))
}

/// Whether a text can be the name of a node, a zone or a region.
pub fn is_name(text: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    (1..=64).contains(&text.len()) && text.bytes().all(allowed)
}

/// Returns true for a level, or a level for a part of the program. A misspelled level is refused: otherwise it would
/// count as the name of a part, and nothing would be logged.
fn is_directive(text: &str) -> bool {
    let levels = ["off", "error", "warn", "info", "debug", "trace"];
    let (part, level) = text.split_once('=').unwrap_or(("all", text));
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b':' | b'-');
    levels.iter().any(|known| known.eq_ignore_ascii_case(level)) && !part.is_empty() && part.bytes().all(allowed)
}

/// Returns true for `*`, or an origin as browsers send it: with nothing after the host and its port.
fn is_origin(text: &str) -> bool {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    text == "*"
        || host
            .is_some_and(|host| !host.is_empty() && host.bytes().all(|b| b.is_ascii_graphic() && !b"/?#@".contains(&b)))
}

fn is_host_pattern(text: &str) -> bool {
    let is_address = text.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok();
    text == "*" || is_address || text.strip_prefix("*.").unwrap_or(text).trim_end_matches('.').split('.').all(is_name)
}

fn is_host_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    let plain = |c: char| !c.is_whitespace() && !matches!(c, '/' | '@') && (bracketed || c != ':');
    let digits = port.bytes().all(|b| b.is_ascii_digit());
    !host.is_empty()
        && host.len() <= 255
        && host.chars().all(plain)
        && digits
        && port.parse::<u16>().is_ok_and(|p| p > 0)
}

/// Returns the host name, or `node` if the host name is not a valid node name. The cluster refuses a second node with
/// the same name.
fn host_name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_string_lossy().into_owned();
    if is_name(&name) { name } else { "node".into() }
}
