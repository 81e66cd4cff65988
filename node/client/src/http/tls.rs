//! The certificate authorities that a client trusts.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::credentials::ca_file::CaFile;
use crate::{Error, Result};

/// The certificate authorities to trust for `https://` endpoints. The default has none.
#[derive(Clone, Debug)]
pub struct Authorities(Source);

#[derive(Clone, Debug)]
enum Source {
    Fixed(Arc<RootCertStore>),
    File(Arc<CaFile>),
}

impl Default for Authorities {
    fn default() -> Self {
        Self(Source::Fixed(Arc::new(RootCertStore::empty())))
    }
}

impl Authorities {
    /// Reads the certificates in a PEM file. If the file is replaced later, new connections use its new content.
    pub fn of_file(file: impl AsRef<Path>) -> Result<Self> {
        let file = CaFile::open(file.as_ref())?;
        Ok(Self(Source::File(Arc::new(file))))
    }

    /// Reads the certificates in a text in PEM format.
    pub fn of_pem(text: &str) -> Result<Self> {
        let roots = parse_roots(text)?;
        Ok(Self(Source::Fixed(roots)))
    }

    /// Returns the system's authorities, which are read once per process. Certificates that cannot be read are skipped.
    pub fn of_system() -> Self {
        static SYSTEM: LazyLock<Authorities> = LazyLock::new(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            Authorities(Source::Fixed(Arc::new(roots)))
        });

        SYSTEM.clone()
    }

    /// Returns the TLS settings for a connection that trusts these authorities.
    pub fn config(&self) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().expect("invariant: `ring` has these versions");

        let builder = match &self.0 {
            Source::Fixed(roots) => builder.with_root_certificates(roots.clone()),
            Source::File(file) => builder.dangerous().with_custom_certificate_verifier(file.clone()),
        };

        builder.with_no_client_auth()
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(&self.0, Source::Fixed(roots) if roots.is_empty())
    }
}

/// Reads one or more certificates in PEM format.
pub(crate) fn parse_roots(text: &str) -> Result<Arc<RootCertStore>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let certificate = certificate.map_err(Error::invalid)?;
        roots.add(certificate).map_err(Error::invalid)?;
    }

    if roots.is_empty() {
        return Err(Error::invalid("there is no certificate in PEM format"));
    }
    Ok(Arc::new(roots))
}

#[allow(deprecated, reason = "the provider `ring` lacks post-quantum algorithms, but has far less C code to compile")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
