//! Reads a node's certificates and keys, and builds the rustls configurations for its ports.
//!
//! Start with [`for_clients`] for the client port, or [`for_peers`] for connections between nodes. Both return a
//! [`Reloaded`] value, which is reloaded when its files change. Open connections keep the certificate with which they
//! began. [`read_authority`] loads a certificate authority, with which `rondo cert` signs certificates.

mod authority;
mod fields;
mod followed;
mod peers;
mod pem;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

pub use authority::read_authority;
pub use followed::Reloaded;
pub use peers::{PeerCertificates, for_peers};

/// The name of HTTP/2 in ALPN, the TLS extension in which a client offers its protocols.
pub const HTTP2: &[u8] = b"h2";

/// The name of HTTP/1.1 in ALPN.
const HTTP1: &[u8] = b"http/1.1";

/// The first byte of a TLS connection: a handshake record.
const HANDSHAKE_RECORD: u8 = 0x16;

/// A certificate, key or authority that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", file.display())]
pub struct TlsError {
    file: PathBuf,
    why: String,
}

impl TlsError {
    fn new(file: &Path, why: impl ToString) -> Self {
        Self { file: file.into(), why: why.to_string() }
    }
}

/// The TLS configuration of the client port, which is reloaded when its certificate or key changes.
pub type TlsIdentity = Reloaded<ClientPort>;

/// What a node needs for TLS with clients.
#[derive(Debug)]
pub struct ClientPort {
    /// For connections that may use HTTP/2.
    pub server: Arc<ServerConfig>,

    /// For connections that use HTTP/1.1.
    http1: Arc<ServerConfig>,

    /// When the certificate chain expires, in seconds since 1970.
    pub expires_s: i64,
}

impl ClientPort {
    /// Returns the configuration for a client that offers these protocols in ALPN. The client gets the first protocol
    /// in its own list that the node speaks.
    ///
    /// - Node.js lists HTTP/1.1 first, and needs it: with HTTP/2, its `fetch` never gives up the connection to a frozen
    ///   node.
    /// - Browsers list HTTP/2 first, and need it: with HTTP/1.1, they open at most six connections to a host, and each
    ///   watch occupies one.
    pub fn for_offer<'a>(&self, mut protocols: impl Iterator<Item = &'a [u8]>) -> Arc<ServerConfig> {
        match protocols.find(|protocol| [HTTP1, HTTP2].contains(protocol)) {
            Some(HTTP1) => self.http1.clone(),
            _ => self.server.clone(),
        }
    }
}

/// Reads the certificate chain and the key of the client port, both in PEM format.
pub fn for_clients(certificate: &Path, key: &Path) -> Result<Arc<TlsIdentity>, TlsError> {
    Reloaded::load("TLS certificate", [certificate, key], |[certificate, key]| read_client_port(certificate, key))
}

fn read_client_port(certificate_file: &Path, key_file: &Path) -> Result<ClientPort, TlsError> {
    let chain = pem::read_own_chain(certificate_file)?;
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::new(certificate_file, error))?
        .with_no_client_auth();

    let key = pem::read_key(key_file)?;
    let mut config = builder
        .with_single_cert(chain.certificates, key)
        .map_err(|error| pem::key_pair_error(certificate_file, error))?;

    // rustls chooses the protocol by the server's order of preference, so a client that prefers HTTP/1.1 needs a
    // configuration of its own.
    let mut http1 = config.clone();
    http1.alpn_protocols = vec![HTTP1.to_vec()];
    config.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec()];

    let expires_s = fields::chain_expiry(&chain.fields);
    Ok(ClientPort { server: Arc::new(config), http1: Arc::new(http1), expires_s })
}

/// Whether the first byte of a connection can begin a TLS handshake.
pub fn is_handshake(first: u8) -> bool {
    first == HANDSHAKE_RECORD
}

#[allow(deprecated, reason = "the provider `ring` lacks post-quantum algorithms, but has far less C code to compile")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
