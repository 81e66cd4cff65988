//! Checks the settings once all layers are combined: their ranges, their syntax and the rules between them.
//!
//! The types of the values have been checked already. Each check here adds its errors to a list, so that the operator
//! sees all of them at once (F2). A section that another crate defines is checked by that crate.

use rondo_ring::ClusterVersion;
use rondo_storage::engine::EngineError;

use super::syntax::{is_collector_url, is_host_pattern, is_host_port, is_name, is_name_and_label, is_origin};
use super::{LogOptions, Settings};

/// The most entries that a setting with a list may have.
const LIST_LENGTH_MAX: usize = 64;

/// A value that is not valid, or conflicts with another setting.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidSetting {
    /// Path of the setting, such as `gossip.heartbeat_ms`.
    pub key: String,
    /// What is wrong, and what is allowed.
    pub allowed: String,
}

impl Settings {
    /// Checks all settings and returns the errors.
    pub fn validate(&self) -> Vec<InvalidSetting> {
        let mut invalid = Vec::new();
        self.check_texts(&mut invalid);
        self.check_numbers(&mut invalid);
        self.check_lists(&mut invalid);
        self.check_addresses(&mut invalid);
        // Checks that the TLS settings which need each other are given together (`certificates.rs`).
        self.check_certificates(&mut invalid);
        self.check_exposure(&mut invalid);
        self.check_traces(&mut invalid);

        let sections = [
            ("limits", self.limits.validate().map_err(|e| e.to_string())),
            ("coordinator", self.coordinator.validate().map_err(|e| e.to_string())),
            ("gossip", self.gossip.validate()),
            ("anti_entropy", self.anti_entropy.validate().map_err(|e| e.to_string())),
            ("storage", self.engine.validate().map_err(reword_engine_error)),
            ("disk", self.store.validate()),
        ];
        for (name, result) in sections {
            if let Err(message) = result {
                invalid.push(parse_section_error(name, &message));
            }
        }
        invalid
    }

    fn check_texts(&self, invalid: &mut Vec<InvalidSetting>) {
        let names = [("name", Some(&self.name)), ("zone", Some(&self.zone)), ("region", self.region.as_ref())];
        for (key, name) in names {
            if name.is_some_and(|name| !is_name(name)) {
                add_invalid(invalid, key, "must be 1 to 64 characters from A-Z a-z 0-9 . _ -");
            }
        }

        if !self.restored.iter().all(|entry| is_name_and_label(entry)) {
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
        if self.bootstrap_expect.is_some_and(|nodes| !(1..=64).contains(&nodes)) {
            add_invalid(invalid, "bootstrap_expect", "must be from 1 to 64");
        }

        // The founding version is the highest cluster version with which a new cluster begins.
        let lowest = ClusterVersion::LOWEST.0;
        let highest = ClusterVersion::HIGHEST.0;
        if !(lowest..=highest).contains(&self.upgrade.founding_version) {
            add_invalid(invalid, "upgrade.founding_version", &format!("must be from {lowest} to {highest}"));
        }
    }

    fn check_lists(&self, invalid: &mut Vec<InvalidSetting>) {
        let lists = [
            ("seeds", &self.seeds),
            ("cors_origins", &self.cors_origins),
            ("allowed_hosts", &self.allowed_hosts),
            ("restored", &self.restored),
        ];
        for (key, list) in lists {
            if list.len() > LIST_LENGTH_MAX {
                add_invalid(invalid, key, "at most 64 are allowed");
            }
        }

        if let Some(origin) = self.cors_origins.iter().find(|origin| *origin != "*" && !is_origin(origin)) {
            let allowed = format!("{origin:?} is neither * nor an origin such as https://shop.example:8443");
            add_invalid(invalid, "cors_origins", &allowed);
        }
        if let Some(host) = self.allowed_hosts.iter().find(|host| !is_host_pattern(host)) {
            let allowed = format!("{host:?} is not a name such as db.example or *.example, without scheme and port");
            add_invalid(invalid, "allowed_hosts", &allowed);
        }
    }

    fn check_addresses(&self, invalid: &mut Vec<InvalidSetting>) {
        if let Some(address) = &self.advertise {
            check_host_port(invalid, "advertise", address);
        }
        if let Some(address) = &self.advertise_client {
            check_host_port(invalid, "advertise_client", address);
        }
        for seed in &self.seeds {
            check_host_port(invalid, "seeds", seed);
        }

        let listeners = [
            ("peer_addr", self.peer_addr, "advertise", &self.advertise),
            ("client_addr", self.client_addr, "advertise_client", &self.advertise_client),
        ];
        for (key, address, flag, advertised) in listeners {
            if address.ip().is_unspecified() && advertised.is_none() {
                let why = format!(
                    "this node listens on every address: set {flag} to the host:port at which others can reach it"
                );
                add_invalid(invalid, key, &why);
            }
        }

        // Port 0 stands for any free port, so each listener then gets a different one.
        if self.client_addr == self.peer_addr && self.client_addr.port() != 0 {
            add_invalid(invalid, "peer_addr", "client_addr and peer_addr must be two different addresses");
        }
    }

    /// Checks that a node that other machines can reach has a cluster secret, and that it uses TLS and access tokens
    /// unless `insecure` is set (F4).
    fn check_exposure(&self, invalid: &mut Vec<InvalidSetting>) {
        if self.on_loopback() {
            if self.requires_tokens() && self.cluster_secret_file.is_none() {
                let why = "access tokens need cluster_secret_file, which is used to create the first token";
                add_invalid(invalid, "require_tokens", why);
            }
            return;
        }

        let is_client_port_exposed = !self.client_addr.ip().is_loopback();
        let is_peer_port_exposed = !self.peer_addr.ip().is_loopback();
        if self.cluster_secret_file.is_none() {
            let key = if is_client_port_exposed { "client_addr" } else { "peer_addr" };
            add_invalid(invalid, key, "listening beyond loopback needs cluster_secret_file (--cluster-secret-file)");
        }
        if self.insecure {
            return;
        }

        if is_client_port_exposed && self.tls_cert_file.is_none() {
            let why = "listening beyond loopback needs tls_cert_file and tls_key_file (rondo cert creates them), or \
                insecure = true (--insecure), which runs without TLS and access tokens";
            add_invalid(invalid, "client_addr", why);
        }
        if is_peer_port_exposed && self.tls_ca_file.is_none() {
            let why =
                "listening beyond loopback needs tls_ca_file for TLS between nodes, or insecure = true (--insecure)";
            add_invalid(invalid, "peer_addr", why);
        }
        if self.require_tokens == Some(false) {
            add_invalid(invalid, "require_tokens", "listening beyond loopback without tokens needs insecure = true");
        }
    }

    fn check_traces(&self, invalid: &mut Vec<InvalidSetting>) {
        if let Some(endpoint) = &self.traces.endpoint
            && !is_collector_url(endpoint)
        {
            let allowed = "must be http://HOST:PORT or https://HOST:PORT, optionally with a path";
            add_invalid(invalid, "traces.endpoint", allowed);
        }
        if self.traces.percent > 100 {
            add_invalid(invalid, "traces.percent", "must be from 0 to 100");
        }
    }
}

pub(crate) fn add_invalid(invalid: &mut Vec<InvalidSetting>, key: &str, allowed: &str) {
    invalid.push(InvalidSetting { key: key.into(), allowed: allowed.into() });
}

fn check_host_port(invalid: &mut Vec<InvalidSetting>, key: &str, value: &str) {
    if !is_host_port(value) {
        add_invalid(invalid, key, &format!("{value:?} is not host:port with a port from 1 to 65,535"));
    }
}

/// Parses the error from the check of the section `name`. The message has the form "SETTING = VALUE: what is allowed".
/// If it names no setting, the error is attributed to the whole section.
fn parse_section_error(name: &str, message: &str) -> InvalidSetting {
    let (setting, rest) = message.split_once(" = ").unwrap_or(("", message));
    let allowed = rest.split_once(": ").map_or(rest, |(_value, allowed)| allowed);

    // Some sections put their own name before the setting, and some do not.
    let setting = setting.strip_prefix(&format!("{name}.")).unwrap_or(setting);
    let key = if setting.is_empty() { name.into() } else { format!("{name}.{setting}") };

    InvalidSetting { key, allowed: allowed.into() }
}

/// Converts the engine's "engine option NAME is VALUE; what is allowed" to the form that [`parse_section_error`] reads.
fn reword_engine_error(error: EngineError) -> String {
    let EngineError::Unopenable(message) = error else { return error.to_string() };

    if let Some(rest) = message.strip_prefix("engine option ")
        && let Some((option, allowed)) = rest.split_once("; ")
    {
        return format!("{}: {allowed}", option.replacen(" is ", " = ", 1));
    }
    message
}
