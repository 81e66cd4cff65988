//! Files in PEM format. Each error names the file.

use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, RootCertStore};

use crate::TlsError;

/// Reads a certificate, followed by those of intermediate authorities. Returns at least one.
pub(crate) fn chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain = CertificateDer::pem_slice_iter(read(file)?.as_bytes()).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| TlsError::new(file, format!("not a certificate in PEM format: {error}")))?;
    if chain.is_empty() {
        return Err(TlsError::new(file, "there is no certificate in PEM format"));
    }
    Ok(chain)
}

/// Reads a private key.
pub(crate) fn key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let key = PrivateKeyDer::from_pem_slice(read(file)?.as_bytes());
    key.map_err(|error| TlsError::new(file, format!("not a private key in PEM format: {error}")))
}

/// Reads the certificates of one or more authorities.
pub(crate) fn authorities(file: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in chain(file)? {
        roots.add(certificate).map_err(|error| TlsError::new(file, error))?;
    }
    Ok(roots)
}

fn read(file: &Path) -> Result<String, TlsError> {
    rondo_text::read_pem(file).map_err(|error| TlsError::new(file, format!("the file cannot be read: {error}")))
}

/// The error of a certificate that was combined with a key.
pub(crate) fn unfit(certificate: &Path, error: rustls::Error) -> TlsError {
    TlsError::new(certificate, format!("does not fit the key: {error}"))
}
