//! Reads certificates and private keys from files in PEM format. Each error names the file.

use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, RootCertStore};

use crate::fields::CertificateFields;
use crate::{TlsError, provider};

/// Tells the user which keys `ring`, the crypto provider, can use.
pub(crate) const SUPPORTED: &str = "use ECDSA with P-256 or P-384 (not P-521), Ed25519, or RSA with 2048 to 4096 bits";

/// The chain that a node presents: its own certificate, followed by those of intermediate authorities.
pub(crate) struct OwnChain {
    /// The certificates. There is at least one.
    pub(crate) certificates: Vec<CertificateDer<'static>>,

    /// The parsed fields of each certificate, in the same order.
    pub(crate) fields: Vec<CertificateFields>,
}

/// Reads the chain that a node presents.
pub(crate) fn read_own_chain(file: &Path) -> Result<OwnChain, TlsError> {
    let certificates = read_certificates(file)?;
    let fields = CertificateFields::parse_all(file, &certificates)?;

    if fields[0].is_version_1 {
        let why = "this certificate is X.509 version 1, but version 3 is required: sign it with a subjectAltName \
            (openssl x509 -extfile)";
        return Err(TlsError::new(file, why));
    }
    Ok(OwnChain { certificates, fields })
}

/// Reads all certificates in a file. Returns at least one.
pub(crate) fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read_text(file)?;
    let certificates = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| TlsError::new(file, format!("not a certificate in PEM format: {error}")))?;

    if certificates.is_empty() {
        return Err(TlsError::new(file, "there is no certificate in PEM format"));
    }
    Ok(certificates)
}

/// Reads a private key, and checks that the crypto provider can use it.
pub(crate) fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = read_text(file)?;
    let key = match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        Ok(key) => key,
        Err(_) if text.contains("ENCRYPTED") => {
            return Err(TlsError::new(file, "the key has a passphrase: remove it with openssl pkey"));
        }
        Err(error) => return Err(TlsError::new(file, format!("not a private key in PEM format: {error}"))),
    };

    if provider().key_provider.load_private_key(key.clone_key()).is_err() {
        return Err(TlsError::new(file, format!("this kind of key is not supported: {SUPPORTED}")));
    }
    Ok(key)
}

/// Reads the certificates of one or more authorities.
pub(crate) fn read_authorities(file: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(file)? {
        roots.add(certificate).map_err(|error| TlsError::new(file, error))?;
    }
    Ok(roots)
}

fn read_text(file: &Path) -> Result<String, TlsError> {
    rondo_text::read_pem(file).map_err(|error| TlsError::new(file, format!("the file cannot be read: {error}")))
}

/// Describes the error with which rustls has refused the combination of a certificate and a key.
pub(crate) fn key_pair_error(certificate_file: &Path, error: rustls::Error) -> TlsError {
    let what = match error {
        rustls::Error::InconsistentKeys(_) => "does not match the key",
        _ => "cannot be used",
    };
    TlsError::new(certificate_file, format!("{what}: {error}"))
}
