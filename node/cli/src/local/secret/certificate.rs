//! Issues, reissues and renews the chart's certificate. The CA key is in a second secret, which no node mounts.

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

use crate::local::cert::{AUTHORITY_DAYS, Authority, generate_key};
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// Annotations with what the certificate was issued for. The chart runs no job while they match its values.
const NAMES: &str = "rondo/names";
const RENEWAL: &str = "rondo/renewal";
/// Annotation with the time at which a new CA was added to `ca.crt`.
const CA_ADDED: &str = "rondo/ca-added";
/// With default settings, a kubelet takes up to two minutes to update a mounted secret.
const PROPAGATION: Duration = Duration::from_secs(150);

/// The certificate that the values ask for.
#[derive(Clone, Debug, Args)]
pub(super) struct Wanted {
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

impl Wanted {
    /// Brings the secret up to date, and says in a word what became of it.
    pub(super) async fn ensure(&self, api: &ApiServer, name: &str) -> Result<&'static str, Failure> {
        match api.get(Kind::Secret, name).await {
            Ok(Some(secret)) => self.update(api, name, &secret).await,
            Ok(None) => self.create(api, name, &stored_authority(api, name).await?).await,
            // Charts before 0.5.0 only allow creating secrets.
            Err(KubernetesError::Forbidden { .. }) => self.create(api, name, &Authority::of(new_key()?)?).await,
            Err(error) => Err(error.into()),
        }
    }

    async fn create(&self, api: &ApiServer, name: &str, authority: &Authority) -> Result<&'static str, Failure> {
        let is_new = api.create(Kind::Secret, name, self.issue(authority, "")?).await?;
        Ok(if is_new { "created" } else { "kept" })
    }

    async fn update(&self, api: &ApiServer, name: &str, secret: &Value) -> Result<&'static str, Failure> {
        let issued = &secret["metadata"]["annotations"];
        let must_renew = self.renewal.as_ref().is_some_and(|label| issued[RENEWAL] != *label);
        if !must_renew && issued[NAMES] == self.names.join(",") {
            return Ok("kept");
        }
        let certificate = entry(secret, name, "tls.crt")?;
        let authority = stored_authority(api, name).await?;
        if !refers_to(&certificate, &authority) {
            if !must_renew && self.names.iter().all(|host| covers(&certificate, host)) {
                api.ensure(Kind::Secret, name, &json!({"metadata": self.metadata()})).await?;
                return Ok("kept");
            }
            self.introduce(api, name, secret, &authority).await?;
        }
        let mut reissued = self.issue(&authority, &entry(secret, name, "ca.crt")?)?;
        // The type is immutable, and a secret that was made by hand may have another.
        reissued["type"] = secret["type"].clone();
        api.ensure(Kind::Secret, name, &reissued).await?;
        Ok("reissued")
    }

    /// Adds a new CA to the bundle. Succeeds once nodes and clients can be expected to trust it.
    async fn introduce(&self, api: &ApiServer, name: &str, secret: &Value, new: &Authority) -> Result<(), Failure> {
        let trusted = entry(secret, name, "ca.crt")?;
        let noted = secret["metadata"]["annotations"][CA_ADDED].as_str().and_then(|time| time.parse().ok());
        let added = noted.filter(|_| refers_to(&trusted, new)).unwrap_or_else(Timestamp::now);
        let both = json!({
            "metadata": {"annotations": {CA_ADDED: added.to_string()}},
            "data": {"ca.crt": STANDARD.encode(bundle(new, &trusted))},
        });
        api.ensure(Kind::Secret, name, &both).await?;
        if !self.replace_ca {
            return Err(Failure::Conflict(format!(
                "the certificate is unchanged: reissuing it needs a new CA, because the key of the old one was not kept\n\
                 ca.crt in the secret {name} now has both CAs, and the ConfigMap for clients follows within two minutes\n\
                 give that bundle to all clients and other regions, then repeat the upgrade with --set tls.replaceCA=true"
            )));
        }
        let elapsed = Duration::try_from(Timestamp::now().duration_since(added)).unwrap_or_default();
        if let Some(rest) = PROPAGATION.checked_sub(elapsed) {
            say(&format!("waiting {} s for the new CA to reach all pods", rest.as_secs()));
            tokio::time::sleep(rest).await;
        }
        Ok(())
    }

    fn issue(&self, authority: &Authority, trusted: &str) -> Result<Value, Failure> {
        let (certificate, key) = authority.sign(&self.names, AUTHORITY_DAYS)?;
        Ok(json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": self.metadata(),
            "data": {
                "ca.crt": STANDARD.encode(bundle(authority, trusted)),
                "tls.crt": STANDARD.encode(certificate),
                "tls.key": STANDARD.encode(key),
            },
        }))
    }

    fn metadata(&self) -> Value {
        json!({"annotations": {NAMES: self.names.join(","), RENEWAL: self.renewal.as_deref().unwrap_or_default()}})
    }
}

/// The CA of the secret `tls`, with a fresh certificate. Its name and key stay, so clients can keep an earlier one.
async fn stored_authority(api: &ApiServer, tls: &str) -> Result<Authority, Failure> {
    let name = format!("{tls}-ca");
    let data = json!({"ca.key": STANDARD.encode(new_key()?.serialize_pem())});
    api.create(Kind::Secret, &name, json!({"apiVersion": "v1", "kind": "Secret", "data": data})).await?;
    let stored = api.get(Kind::Secret, &name).await?.unwrap_or_default();
    let key = KeyPair::from_pem(&entry(&stored, &name, "ca.key")?);
    Authority::of(key.map_err(|error| Failure::Failed(format!("ca.key in the secret {name}: {error}")))?)
}

fn new_key() -> Result<KeyPair, Failure> {
    generate_key().map_err(|error| Failure::Failed(format!("cannot generate a CA key: {error}")))
}

fn entry(secret: &Value, name: &str, key: &str) -> Result<String, Failure> {
    let bytes = secret["data"][key].as_str().and_then(|encoded| STANDARD.decode(encoded).ok());
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| Failure::Failed(format!("the secret {name} has no {key} in PEM format")))
}

/// Keeps the other CAs, because pods and regions may still present their certificates.
fn bundle(authority: &Authority, trusted: &str) -> String {
    let blocks = trusted.split_inclusive("-----END CERTIFICATE-----").map(str::trim);
    let others = blocks.filter(|block| !block.is_empty() && !refers_to(block, authority));
    others.map(|block| format!("{block}\n")).chain([authority.issuer.pem()]).collect()
}

/// Whether a certificate has the key identifier of this CA, as its subject or issuer. Unlike verification, this works after expiry.
fn refers_to(certificates: &str, authority: &Authority) -> bool {
    let id = rcgen::CertificateParams::default().key_identifier(authority.issuer.key());
    let mut all = CertificateDer::pem_slice_iter(certificates.as_bytes()).flatten();
    all.any(|certificate| certificate.windows(id.len()).any(|bytes| bytes == id))
}

fn covers(certificate: &str, host: &str) -> bool {
    let Ok(der) = CertificateDer::from_pem_slice(certificate.as_bytes()) else { return false };
    let Ok(host) = ServerName::try_from(host.replace('*', "any-host")) else { return false };
    ParsedCertificate::try_from(&der).is_ok_and(|parsed| verify_server_name(&parsed, &host).is_ok())
}
