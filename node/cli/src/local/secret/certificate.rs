//! Issues, reissues and renews the TLS certificate of the Helm chart, for `rondo secret kubernetes --tls NAME`.
//!
//! Two Kubernetes secrets are involved. The nodes mount `NAME`, which holds the certificate (`tls.crt`), its key
//! (`tls.key`) and the *bundle* of trusted CA certificates (`ca.crt`). The CA's key is in `NAME-ca`, which no node
//! mounts.
//!
//! Normally, a reissue signs a new certificate with that key, and clients notice nothing. But the key is missing if the
//! secret was made by hand or by a chart before 0.5.0. A reissue then needs a new CA. Nodes and clients must trust that
//! CA before any node presents the new certificate, so the change takes two runs:
//!
//! 1. The first run adds the new CA to the bundle and fails, telling the operator to distribute the bundle.
//! 2. A run with `--replace-ca` waits until all pods can have seen the bundle, and then replaces the certificate.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use jiff::Timestamp;
use rcgen::KeyPair;
use rondo_kubernetes::{ApiServer, Kind, KubernetesError};
use serde_json::{Value, json};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;

use crate::local::cert::{AUTHORITY_DAYS, Authority, IssuedCertificate, generate_key};
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// The secret's annotation with the `--names` for which the certificate was issued.
///
/// The chart runs this command in a job, which it skips while this annotation and `RENEWAL_ANNOTATION` match its
/// Helm values.
const NAMES_ANNOTATION: &str = "rondo/names";

/// The `--renewal` label with which the certificate was issued.
const RENEWAL_ANNOTATION: &str = "rondo/renewal";

/// The time at which a new CA was added to the bundle.
const CA_ADDED_ANNOTATION: &str = "rondo/ca-added";

/// How long a change of the secret may take to reach all pods. With default settings, a kubelet needs up to two minutes
/// to update a mounted secret.
const PROPAGATION_DELAY: Duration = Duration::from_secs(150);

/// The certificate that the values ask for.
#[derive(Clone, Debug, Args)]
pub(super) struct CertificateArgs {
    /// Host names for the TLS certificate. The certificate is reissued if they change
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', requires = "tls")]
    names: Vec<String>,

    /// Renew the certificate and its CA, unless the last renewal had this label
    #[arg(long, value_name = "LABEL", requires = "tls")]
    renewal: Option<String>,

    /// Switch to a new CA if the key of the current CA is missing. Clients must trust the new CA
    #[arg(long, requires = "tls")]
    replace_ca: bool,
}

impl CertificateArgs {
    /// Brings the secret `name` up to date. Returns the outcome for the user: `created`, `kept` or `reissued`.
    pub(super) async fn ensure(&self, api: &ApiServer, name: &str) -> Result<&'static str, Failure> {
        match api.get(Kind::Secret, name).await {
            Ok(Some(secret)) => self.update(api, name, &secret).await,
            Ok(None) => {
                let authority = stored_authority(api, name).await?;
                self.create(api, name, &authority).await
            }
            // Charts before 0.5.0 allow the job to create secrets, but not to read them. A stored CA key could not be
            // read back, so use a CA whose key is not kept.
            Err(KubernetesError::Forbidden { .. }) => {
                let authority = Authority::self_signed(new_ca_key()?)?;
                self.create(api, name, &authority).await
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn create(&self, api: &ApiServer, name: &str, authority: &Authority) -> Result<&'static str, Failure> {
        let secret = self.issue(authority, "")?;
        // If the secret exists already, this changes nothing and returns false.
        let is_new = api.create(Kind::Secret, name, secret).await?;
        Ok(if is_new { "created" } else { "kept" })
    }

    /// Reissues the certificate of an existing secret if the names or the renewal label have changed.
    async fn update(&self, api: &ApiServer, name: &str, secret: &Value) -> Result<&'static str, Failure> {
        let annotations = &secret["metadata"]["annotations"];
        let must_renew = self.renewal.as_ref().is_some_and(|label| annotations[RENEWAL_ANNOTATION] != *label);
        if !must_renew && annotations[NAMES_ANNOTATION] == self.names.join(",") {
            return Ok("kept");
        }

        let certificate = pem_entry(secret, name, "tls.crt")?;
        // If no CA key is stored, this stores a new one, and the certificate is then from another CA.
        let authority = stored_authority(api, name).await?;

        let is_from_another_ca = !refers_to(&certificate, &authority);
        if is_from_another_ca {
            // A change of CA affects every client. Avoid it if the certificate is already valid for all names, and only
            // update the annotations. `ensure` applies its argument to the secret as a merge patch.
            if !must_renew && self.names.iter().all(|host| is_valid_for(&certificate, host)) {
                api.ensure(Kind::Secret, name, &json!({"metadata": self.metadata()})).await?;
                return Ok("kept");
            }

            let added_at = add_to_bundle(api, name, secret, &authority).await?;
            if !self.replace_ca {
                return Err(Failure::Conflict(format!(
                    "the certificate is unchanged: reissuing it needs a new CA, because the key of the old one was not kept\n\
                 ca.crt in the secret {name} now has both CAs, and the ConfigMap for clients follows within two minutes\n\
                 give that bundle to all clients and other regions, then repeat the upgrade with --set tls.replaceCA=true"
                )));
            }
            wait_for_propagation(added_at).await;
        }

        let bundle = pem_entry(secret, name, "ca.crt")?;
        let mut reissued = self.issue(&authority, &bundle)?;

        // A secret's type is immutable, and one that was created by hand may have a different type.
        reissued["type"] = secret["type"].clone();

        api.ensure(Kind::Secret, name, &reissued).await?;
        Ok("reissued")
    }

    /// Returns a secret with a new certificate. Its bundle has `authority` and the other CAs of `old_bundle`.
    fn issue(&self, authority: &Authority, old_bundle: &str) -> Result<Value, Failure> {
        let IssuedCertificate { certificate, key } = authority.sign(&self.names, AUTHORITY_DAYS)?;
        Ok(json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": self.metadata(),
            "data": {
                "ca.crt": STANDARD.encode(bundle_with(authority, old_bundle)),
                "tls.crt": STANDARD.encode(certificate),
                "tls.key": STANDARD.encode(key),
            },
        }))
    }

    fn metadata(&self) -> Value {
        json!({
            "annotations": {
                NAMES_ANNOTATION: self.names.join(","),
                RENEWAL_ANNOTATION: self.renewal.as_deref().unwrap_or_default(),
            },
        })
    }
}

/// Adds a new CA to the secret's bundle. Returns when it was first added, which may have been in an earlier run.
async fn add_to_bundle(api: &ApiServer, name: &str, secret: &Value, new_ca: &Authority) -> Result<Timestamp, Failure> {
    let bundle = pem_entry(secret, name, "ca.crt")?;

    // The recorded time counts only if the bundle already has this CA. Otherwise it belongs to an earlier one.
    let annotation = secret["metadata"]["annotations"][CA_ADDED_ANNOTATION].as_str();
    let added_at: Timestamp = match annotation.and_then(|time| time.parse().ok()) {
        Some(recorded) if refers_to(&bundle, new_ca) => recorded,
        _ => Timestamp::now(),
    };

    let change = json!({
        "metadata": {"annotations": {CA_ADDED_ANNOTATION: added_at.to_string()}},
        "data": {"ca.crt": STANDARD.encode(bundle_with(new_ca, &bundle))},
    });
    api.ensure(Kind::Secret, name, &change).await?;
    Ok(added_at)
}

/// Waits until all pods can be expected to trust a CA that was added to the bundle at this time.
async fn wait_for_propagation(added_at: Timestamp) {
    let elapsed = Duration::try_from(Timestamp::now().duration_since(added_at)).unwrap_or_default();
    if let Some(remaining) = PROPAGATION_DELAY.checked_sub(elapsed) {
        say(&format!("waiting {} s for the new CA to reach all pods", remaining.as_secs()));
        tokio::time::sleep(remaining).await;
    }
}

/// Returns the CA whose key is in the secret `{tls}-ca`. If there is no such secret, first creates it with a new key.
///
/// The CA gets a fresh certificate each time. Its name and key stay the same, so clients can keep an earlier one.
async fn stored_authority(api: &ApiServer, tls: &str) -> Result<Authority, Failure> {
    let name = format!("{tls}-ca");

    // This has no effect if the secret exists, so the key to use is the one that is read back.
    let data = json!({"ca.key": STANDARD.encode(new_ca_key()?.serialize_pem())});
    api.create(Kind::Secret, &name, json!({"apiVersion": "v1", "kind": "Secret", "data": data})).await?;

    let stored = api.get(Kind::Secret, &name).await?.unwrap_or_default();
    let pem = pem_entry(&stored, &name, "ca.key")?;
    let key =
        KeyPair::from_pem(&pem).map_err(|error| Failure::Failed(format!("ca.key in the secret {name}: {error}")))?;
    Authority::self_signed(key)
}

fn new_ca_key() -> Result<KeyPair, Failure> {
    generate_key().map_err(|error| Failure::Failed(format!("cannot generate a CA key: {error}")))
}

/// Returns the decoded text of one entry in a secret. `name` is only for the error message.
fn pem_entry(secret: &Value, name: &str, key: &str) -> Result<String, Failure> {
    let bytes = secret["data"][key].as_str().and_then(|encoded| STANDARD.decode(encoded).ok());
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| Failure::Failed(format!("the secret {name} has no {key} in PEM format")))
}

/// Returns the bundle with this CA's current certificate in place of any earlier one. The other CAs stay, because pods
/// and other regions may still present certificates that they signed.
fn bundle_with(authority: &Authority, old_bundle: &str) -> String {
    let mut bundle = String::new();
    for block in old_bundle.split_inclusive("-----END CERTIFICATE-----") {
        let block = block.trim();
        if !block.is_empty() && !refers_to(block, authority) {
            bundle.push_str(&format!("{block}\n"));
        }
    }

    bundle.push_str(&authority.issuer.pem());
    bundle
}

/// Whether any of these certificates is the CA's own, or was signed by it.
///
/// Both kinds contain the CA's key identifier. Unlike a verification, a search for it also works after expiry.
fn refers_to(certificates: &str, authority: &Authority) -> bool {
    let key_id = rcgen::CertificateParams::default().key_identifier(authority.issuer.key());
    let mut certificates = CertificateDer::pem_slice_iter(certificates.as_bytes()).flatten();
    certificates.any(|der| der.windows(key_id.len()).any(|bytes| bytes == key_id))
}

/// Whether the certificate covers this host name, which may have a wildcard.
fn is_valid_for(certificate: &str, host: &str) -> bool {
    let Ok(der) = CertificateDer::from_pem_slice(certificate.as_bytes()) else { return false };

    // Only a concrete name can be verified, so an arbitrary label stands in for the wildcard.
    let Ok(host) = ServerName::try_from(host.replace('*', "any-host")) else { return false };

    ParsedCertificate::try_from(&der).is_ok_and(|parsed| verify_server_name(&parsed, &host).is_ok())
}
