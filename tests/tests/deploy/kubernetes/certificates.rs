//! Certificates like those of a cluster. Each test makes its own.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

/// The certificate authority of a cluster. All have the same name, as in Kubernetes.
pub(crate) struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let (mut itself, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        itself.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self { issuer: CertifiedIssuer::self_signed(itself, key).unwrap() }
    }

    /// Returns the content of `ca.crt`.
    pub(crate) fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Returns the TLS of a server of this cluster at 127.0.0.1.
    #[allow(deprecated, reason = "as in the crate")]
    pub(crate) fn server(&self) -> TlsAcceptor {
        let key = KeyPair::generate().unwrap();
        let itself = CertificateParams::new(["127.0.0.1".into()]).unwrap();
        let certificate = itself.signed_by(&key, &self.issuer).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.into()], PrivatePkcs8KeyDer::from(key.serialize_der()).into())
            .unwrap();
        Arc::new(config).into()
    }
}
