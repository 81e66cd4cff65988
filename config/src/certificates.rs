//! The settings for TLS: which of them belong together.

use std::path::Path;

use crate::settings::{InvalidSetting, Settings, add_invalid};

impl Settings {
    /// Returns the certificate for other nodes, its key, and the authorities that this node trusts. `None` if it does not
    /// speak TLS with other nodes.
    pub fn peer_certificate(&self) -> Option<[&Path; 3]> {
        let authority = self.tls_ca_file.as_deref()?;
        let own = self.peer_cert_file.as_deref().zip(self.peer_key_file.as_deref());
        let (certificate, key) = own.or(self.tls_cert_file.as_deref().zip(self.tls_key_file.as_deref()))?;
        Some([certificate, key, authority])
    }

    /// Checks the settings for TLS with clients and with other nodes.
    pub(crate) fn check_certificates(&self, invalid: &mut Vec<InvalidSetting>) {
        for files in [
            [("tls_cert_file", &self.tls_cert_file), ("tls_key_file", &self.tls_key_file)],
            [("peer_cert_file", &self.peer_cert_file), ("peer_key_file", &self.peer_key_file)],
        ] {
            if let [(_, Some(_)), (missing, None)] | [(missing, None), (_, Some(_))] = files {
                add_invalid(invalid, missing, "TLS needs both the certificate and its key");
            }
        }
        let has_certificate = self.tls_cert_file.is_some() || self.peer_cert_file.is_some();
        if self.tls_ca_file.is_some() && !has_certificate {
            let why = "TLS between nodes needs a certificate: set tls_cert_file and tls_key_file, or peer_cert_file and \
                       peer_key_file";
            add_invalid(invalid, "tls_ca_file", why);
        }
        if self.tls_ca_file.is_none() && (self.peer_cert_file.is_some() || self.peer_tls_optional) {
            add_invalid(
                invalid,
                "tls_ca_file",
                "TLS between nodes needs the CA certificate that signed the node certificates",
            );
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
