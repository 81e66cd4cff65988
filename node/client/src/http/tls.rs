//! The certificate authorities that a client trusts.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::{Error, Result};

/// The certificate authorities to trust for `https://` endpoints. The default has none.
#[derive(Clone, Debug)]
pub struct Authorities(Arc<RootCertStore>);

impl Default for Authorities {
    fn default() -> Self {
        Self(Arc::new(RootCertStore::empty()))
    }
}

impl Authorities {
    /// Reads the certificates in a PEM file.
    pub fn of_file(file: impl AsRef<Path>) -> Result<Self> {
        Self::of_pem(&rondo_text::read_pem(file.as_ref()).map_err(Error::invalid)?)
    }

    /// Reads the certificates in a text in PEM format.
    pub fn of_pem(text: &str) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
            roots.add(certificate.map_err(Error::invalid)?).map_err(Error::invalid)?;
        }
        if roots.is_empty() {
            return Err(Error::invalid("there is no certificate in PEM format"));
        }
        Ok(Self(Arc::new(roots)))
    }

    /// Those of the system, which are read once. One that cannot be read is not trusted.
    pub fn of_system() -> Self {
        static SYSTEM: LazyLock<Authorities> = LazyLock::new(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            Authorities(Arc::new(roots))
        });
        SYSTEM.clone()
    }

    /// The settings of a connection that trusts these authorities.
    #[allow(
        deprecated,
        reason = "the provider `ring` lacks post-quantum algorithms, but has far less C code to compile"
    )]
    pub fn config(&self) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("invariant: `ring` has these versions");
        builder.with_root_certificates(self.0.clone()).with_no_client_auth()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
