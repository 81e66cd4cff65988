//! Maps the name of an environment variable to a setting: `RONDO_STORAGE__CACHE_BYTES` is `storage.cache_bytes`.
//!
//! An unknown setting keeps a node from starting (invariant F1 in `lib.rs`). So this file also recognises the variables
//! that begin with `RONDO_` but are not meant as settings.

/// The prefix of all of Rondo's variables.
const PREFIX: &str = "RONDO_";
/// Variables with this prefix that are not settings of a node. The command line and the tests use them.
const NOT_SETTINGS: [&str; 13] = [
    "RONDO_ENDPOINT",
    "RONDO_CA_FILE",
    "RONDO_TOKEN",
    "RONDO_TOKEN_FILE",
    "RONDO_CONFIG",
    "RONDO_FENCE",
    "RONDO_EVENT",
    "RONDO_EVENT_ID",
    "RONDO_BUCKET",
    "RONDO_KEY",
    "RONDO_KILL_ROUNDS",
    "RONDO_LOAD_ALL",
    "RONDO_DATA",
];

/// Returns the path of the setting that a variable sets, or `None` if it does not set one.
pub(crate) fn path(variable: &str, value: &str) -> Option<String> {
    let name = variable.strip_prefix(PREFIX)?;
    if NOT_SETTINGS.contains(&variable) || is_service_link(name, value) {
        return None;
    }
    Some(name.to_ascii_lowercase().replace("__", "."))
}

/// Whether this is one of the variables that Kubernetes adds to every pod if there is a Service called `rondo`. `name`
/// is the variable's name without the prefix.
fn is_service_link(name: &str, value: &str) -> bool {
    // For example, `RONDO_SERVICE_HOST`.
    if name.contains("SERVICE_HOST") || name.contains("SERVICE_PORT") {
        return true;
    }

    // For example, `RONDO_PORT_7700_TCP_ADDR`.
    let has_port_number = name.split("PORT_").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    if has_port_number {
        return true;
    }

    // For example, `RONDO_PORT=tcp://10.0.0.1:7700`. In contrast, `RONDO_PORT=7700` is a mistake that must be reported.
    let is_url = value.starts_with("tcp://") || value.starts_with("udp://");
    is_url && name.ends_with("PORT")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_underscores_separate_a_section() {
        assert_eq!(path("RONDO_GOSSIP__HEARTBEAT_MS", "1").as_deref(), Some("gossip.heartbeat_ms"));
        assert_eq!(path("RONDO_DATA_DIR", "d").as_deref(), Some("data_dir"));
        assert_eq!(path("HOME", "/"), None);
        assert_eq!(path("RONDO_ENDPOINT", "http://a"), None);
        assert_eq!(path("RONDO_CA_FILE", "/ca.pem"), None);
    }

    #[test]
    fn service_links_are_no_settings() {
        let links = [
            ("RONDO_SERVICE_HOST", "10.0.0.1"),
            ("RONDO_SERVICE_PORT_CLIENT", "7700"),
            ("RONDO_PORT", "tcp://10.0.0.1:7700"),
            ("RONDO_PEERS_PORT_7701_TCP_ADDR", "10.0.0.1"),
        ];
        for (name, value) in links {
            assert_eq!(path(name, value), None, "{name}");
        }
        assert_eq!(
            path("RONDO_PORT", "7700").as_deref(),
            Some("port"),
            "a mistake, which is reported as an unknown setting"
        );
    }
}
