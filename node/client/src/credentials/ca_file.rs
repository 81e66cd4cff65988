//! Verifies the certificates of nodes against the CAs that a file has at the time of the handshake.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{DigitallySignedStruct, Error as TlsError, SignatureScheme};

use super::{ReloadingFile, WRITTEN_WITHIN};
use crate::http::tls::{parse_roots, provider};
use crate::{Error, Result};

/// Delegates to the standard verifier of rustls, built from the file's CAs. `current` rereads the file at most once a
/// second, `reread` does so at once, and `fallback` is the verifier that last accepted a certificate.
#[derive(Debug)]
pub(crate) struct CaFile(ReloadingFile<Arc<WebPkiServerVerifier>>);

impl CaFile {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        ReloadingFile::open(path, read_verifier).map(Self)
    }

    /// Whether the file has changed so recently that another program may still be writing it.
    fn may_be_incomplete(&self) -> bool {
        let Ok(modified) = self.0.path.metadata().and_then(|file| file.modified()) else { return false };
        modified.elapsed().is_ok_and(|age| age < WRITTEN_WITHIN)
    }
}

fn read_verifier(path: &Path) -> Result<Arc<WebPkiServerVerifier>> {
    let pem = rondo_text::read_pem(path).map_err(Error::invalid)?;
    let roots = parse_roots(&pem)?;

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
            let verified = verifier.verify_server_cert(certificate, intermediates, name, ocsp, now)?;
            self.0.record_success(&verifier);
            Ok(verified)
        };

        if let Ok(verified) = verify(self.0.current()) {
            return Ok(verified);
        }

        // The file may have got a new CA since it was last read.
        match verify(self.0.reread()) {
            // The roots that last worked count only while the file is being written, because a CA that was removed
            // from it must not stay trusted.
            Err(_) if self.may_be_incomplete() => verify(self.0.fallback()),
            result => result,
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
