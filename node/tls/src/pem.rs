//! Files in PEM format. Each error names the file.

use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, RootCertStore};

use crate::fields::Fields;
use crate::{TlsError, provider};

/// The keys that `ring` can use.
pub(crate) const SUPPORTED: &str = "use ECDSA with P-256 or P-384 (not P-521), Ed25519, or RSA with 2048 to 4096 bits";

/// Reads the chain that a node presents.
pub(crate) fn own_chain(file: &Path) -> Result<(Vec<CertificateDer<'static>>, Vec<Fields>), TlsError> {
    let chain = chain(file)?;
    let fields = Fields::of(file, &chain)?;
    if fields[0].is_version_1 {
        let why = "this certificate is X.509 version 1, but version 3 is required: sign it with a subjectAltName \
            (openssl x509 -extfile)";
        return Err(TlsError::new(file, why));
    }
    Ok((chain, fields))
}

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
    let text = read(file)?;
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match text.contains("ENCRYPTED") {
        true => TlsError::new(file, "the key has a passphrase: remove it with openssl pkey"),
        false => TlsError::new(file, format!("not a private key in PEM format: {error}")),
    })?;
    let loaded = provider().key_provider.load_private_key(key.clone_key());
    loaded.map(|_| key).map_err(|_| TlsError::new(file, format!("this kind of key is not supported: {SUPPORTED}")))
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
    let what =
        if matches!(error, rustls::Error::InconsistentKeys(_)) { "does not match the key" } else { "cannot be used" };
    TlsError::new(certificate, format!("{what}: {error}"))
}
