//! The TLS settings: which files a node uses with other nodes, and which settings must be given together.
//!
//! `tls_cert_file` and `tls_key_file` turn on TLS for clients. `tls_ca_file` turns on TLS between nodes, which uses the
//! same certificate unless `peer_cert_file` and `peer_key_file` name another.

use std::path::Path;

use crate::settings::{InvalidSetting, Settings, add_invalid};

impl Settings {
    /// Returns the files for TLS between nodes: the certificate, its key and the trusted CA certificates, in this
    /// order. Returns `None` if this node does not use TLS with other nodes.
    pub fn peer_certificate(&self) -> Option<[&Path; 3]> {
        let ca_file = self.tls_ca_file.as_deref()?;
        let for_peers = self.peer_cert_file.as_deref().zip(self.peer_key_file.as_deref());
        let for_clients = self.tls_cert_file.as_deref().zip(self.tls_key_file.as_deref());
        let (certificate, key) = for_peers.or(for_clients)?;
        Some([certificate, key, ca_file])
    }

    /// Checks the settings for TLS with clients and with other nodes.
    pub(crate) fn check_certificates(&self, invalid: &mut Vec<InvalidSetting>) {
        let pairs = [
            ("tls_cert_file", &self.tls_cert_file, "tls_key_file", &self.tls_key_file),
            ("peer_cert_file", &self.peer_cert_file, "peer_key_file", &self.peer_key_file),
        ];
        for (certificate_setting, certificate, key_setting, key) in pairs {
            let missing = match (certificate, key) {
                (Some(_), None) => key_setting,
                (None, Some(_)) => certificate_setting,
                _ => continue,
            };
            add_invalid(invalid, missing, "TLS needs both the certificate and its key");
        }

        let has_certificate = self.tls_cert_file.is_some() || self.peer_cert_file.is_some();
        if self.tls_ca_file.is_some() && !has_certificate {
            let why = "TLS between nodes needs a certificate: set tls_cert_file and tls_key_file, or peer_cert_file and \
                       peer_key_file";
            add_invalid(invalid, "tls_ca_file", why);
        }

        let has_peer_tls_settings = self.peer_cert_file.is_some() || self.peer_tls_optional;
        if has_peer_tls_settings && self.tls_ca_file.is_none() {
            let why = "TLS between nodes needs the CA certificate that signed the node certificates";
            add_invalid(invalid, "tls_ca_file", why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns settings with these files, of which each has the name of its setting.
    fn with(given: &[&str]) -> Settings {
        let file = |name: &str| given.contains(&name).then(|| name.into());
        Settings {
            tls_cert_file: file("tls_cert_file"),
            tls_key_file: file("tls_key_file"),
            tls_ca_file: file("tls_ca_file"),
            peer_cert_file: file("peer_cert_file"),
            peer_key_file: file("peer_key_file"),
            ..Settings::default()
        }
    }

    #[test]
    fn other_nodes_get_a_certificate_of_their_own_or_that_of_the_clients() {
        let chosen = |given: &[&str]| {
            let settings = with(given);
            assert_eq!(settings.validate(), [], "{given:?}");
            settings.peer_certificate().map(|files| files.map(|file| file.to_str().unwrap().to_string()))
        };
        let clients = ["tls_cert_file", "tls_key_file", "tls_ca_file"];
        let peers = ["peer_cert_file", "peer_key_file", "tls_ca_file"];
        assert_eq!(chosen(&clients[..2]), None);
        assert_eq!(chosen(&clients).unwrap(), clients);
        assert_eq!(chosen(&peers).unwrap(), peers);
        assert_eq!(chosen(&[&clients[..2], &peers[..]].concat()).unwrap(), peers);
    }

    #[test]
    fn what_is_missing_is_named() {
        let missing = |settings: &Settings| settings.validate().into_iter().map(|one| one.key).collect::<Vec<_>>();
        assert_eq!(missing(&with(&["tls_cert_file"])), ["tls_key_file"]);
        assert_eq!(missing(&with(&["peer_key_file", "tls_ca_file"])), ["peer_cert_file", "tls_ca_file"]);
        assert_eq!(missing(&with(&["tls_ca_file"])), ["tls_ca_file"]);
        assert_eq!(missing(&with(&["peer_cert_file", "peer_key_file"])), ["tls_ca_file"]);
        assert_eq!(missing(&Settings { peer_tls_optional: true, ..with(&[]) }), ["tls_ca_file"]);
    }
}
