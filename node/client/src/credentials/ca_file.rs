//! Verifies the certificates of nodes with the CAs that a file has at the time of the handshake.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{DigitallySignedStruct, Error as TlsError, SignatureScheme};

use super::{Followed, WRITTEN_WITHIN};
use crate::http::tls::{provider, roots};
use crate::{Error, Result};

/// Leaves every decision to the standard verifier of rustls, and only chooses its roots.
#[derive(Debug)]
pub(crate) struct CaFile(Followed<Arc<WebPkiServerVerifier>>);

impl CaFile {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        Followed::open(path, read).map(Self)
    }

    fn may_be_incomplete(&self) -> bool {
        let modified = self.0.path.metadata().and_then(|file| file.modified());
        modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < WRITTEN_WITHIN))
    }
}

fn read(path: &Path) -> Result<Arc<WebPkiServerVerifier>> {
    let roots = roots(&rondo_text::read_pem(path).map_err(Error::invalid)?)?;
    WebPkiServerVerifier::builder_with_provider(roots, provider()).build().map_err(Error::invalid)
}

impl ServerCertVerifier for CaFile {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        let verify = |verifier: Arc<WebPkiServerVerifier>| {
            let verified = verifier.verify_server_cert(certificate, intermediates, name, ocsp, now);
            verified.inspect(|_| self.0.has_worked(&verifier))
        };
        match verify(self.0.current()).or_else(|_| verify(self.0.reread())) {
            // Only while the file is being written. A CA that was removed from it must not stay trusted.
            Err(_) if self.may_be_incomplete() => verify(self.0.fallback()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.0.current().verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.0.current().verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.current().supported_verify_schemes()
    }
}
