//! TLS for the connections of the command line.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// The authorities of `--ca-file`.
static AUTHORITIES: OnceLock<RootCertStore> = OnceLock::new();

/// A connection, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + fmt::Debug {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + fmt::Debug> Stream for S {}

/// Parses `--ca-file`: from now on, all connections of this process trust the authorities in the file, instead of those of
/// the system.
pub(super) fn trust(file: &str) -> Result<PathBuf, String> {
    let mut authorities = RootCertStore::empty();
    let text = rondo_text::read_pem(rondo_config::typed_path(file).as_ref()).map_err(|error| error.to_string())?;
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        let added = certificate.map_err(|error| error.to_string())?;
        authorities.add(added).map_err(|error| error.to_string())?;
    }
    if authorities.is_empty() {
        return Err("there is no certificate in PEM format".into());
    }
    // The arguments name one file.
    let _ = AUTHORITIES.set(authorities);
    Ok(file.into())
}

/// Begins TLS with a node that has a certificate for this host.
pub(super) async fn begin(host: &str, stream: TcpStream) -> Result<Box<dyn Stream>, String> {
    static CONNECTOR: OnceLock<Result<TlsConnector, String>> = OnceLock::new();
    let connector = CONNECTOR.get_or_init(connector).clone()?;
    let name = ServerName::try_from(host.to_string()).map_err(|error| error.to_string())?;
    Ok(Box::new(connector.connect(name, stream).await.map_err(|error| error.to_string())?))
}

#[allow(deprecated, reason = "the provider `ring` lacks post-quantum algorithms, but has far less C code to compile")]
fn connector() -> Result<TlsConnector, String> {
    let roots = AUTHORITIES.get().cloned().unwrap_or_else(|| {
        let mut roots = RootCertStore::empty();
        // An authority that cannot be read is not trusted.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots
    });
    if roots.is_empty() {
        return Err("no certificate authority is trusted: name a file with --ca-file".into());
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(TlsConnector::from(Arc::new(builder.with_root_certificates(roots).with_no_client_auth())))
}
