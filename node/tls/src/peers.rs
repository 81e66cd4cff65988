//! Builds the configurations for mutual TLS between nodes.
//!
//! Each side presents a certificate, which an authority that the other side trusts must have signed. The names in the
//! certificates are not checked, because pods and addresses change. Instead, Rondo's own *peer handshake*, which
//! follows the TLS handshake, checks which node is at the other end.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme, SupportedProtocolVersion,
};

use crate::fields::{CertificateFields, chain_expiry, latest_issuer_expiry};
use crate::{Reloaded, TlsError, pem, provider};

/// Nodes use only TLS 1.3.
///
/// In the peer handshake, each node proves that it knows the cluster's secret. The proof includes keying material
/// exported from the TLS connection, so that a man in the middle cannot forward it on another connection. In TLS 1.2,
/// two connections may export the same material.
const VERSIONS: [&SupportedProtocolVersion; 1] = [&TLS13];

/// What a node needs for TLS with other nodes.
#[derive(Debug)]
pub struct PeerCertificates {
    /// For connections that it accepts.
    pub server: Arc<ServerConfig>,

    /// For connections that it opens.
    pub client: Arc<ClientConfig>,

    /// When the certificate chain expires, in seconds since 1970.
    pub expires_s: i64,

    /// When the trusted authority that has signed the chain expires, in seconds since 1970.
    pub authority_expires_s: i64,
}

/// Reads a certificate chain, its key, and the certificates of the authorities that this node trusts, in PEM format.
pub fn for_peers(
    certificate: &Path,
    key: &Path,
    authorities: &Path,
) -> Result<Arc<Reloaded<PeerCertificates>>, TlsError> {
    Reloaded::load("peer certificate", [certificate, key, authorities], PeerCertificates::read)
}

impl PeerCertificates {
    fn read([certificate_file, key_file, authorities_file]: [&Path; 3]) -> Result<Self, TlsError> {
        let provider = provider();
        let roots = Arc::new(pem::read_authorities(authorities_file)?);
        let chain = pem::read_own_chain(certificate_file)?;
        let key = pem::read_key(key_file)?;

        let client_verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| TlsError::new(authorities_file, error))?;
        let server_verifier =
            Arc::new(AnyNameVerifier { roots, algorithms: provider.signature_verification_algorithms });

        // Reject an invalid chain now. Otherwise, the error would show only when peers refuse this node's connections.
        if let Err(error) = verify_own_chain(&chain.certificates, &server_verifier, &*client_verifier) {
            let error = describe_verification_error(&error);
            let why = format!("not valid for the CA in {}: {error}", authorities_file.display());
            return Err(TlsError::new(certificate_file, why));
        }

        // The fields of the authorities are only needed for the expiry date, so it is no error if they do not parse.
        let authorities = pem::read_certificates(authorities_file)?;
        let authorities = CertificateFields::parse_all(authorities_file, &authorities).unwrap_or_default();

        let server = server_config(&provider, client_verifier, &chain.certificates, key.clone_key())
            .map_err(|error| pem::key_pair_error(certificate_file, error))?;
        let client = client_config(&provider, server_verifier, &chain.certificates, key)
            .map_err(|error| pem::key_pair_error(certificate_file, error))?;

        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            expires_s: chain_expiry(&chain.fields),
            authority_expires_s: latest_issuer_expiry(&chain.fields, &authorities).unwrap_or(i64::MAX),
        })
    }
}

/// Verifies this node's chain as its peers will, for both roles: as the server and as the client of a connection.
fn verify_own_chain(
    chain: &[CertificateDer<'_>],
    server_verifier: &AnyNameVerifier,
    client_verifier: &dyn ClientCertVerifier,
) -> Result<(), Error> {
    let leaf = &chain[0];
    let intermediates = &chain[1..];
    let now = UnixTime::now();

    server_verifier.verify(leaf, intermediates, now)?;
    client_verifier.verify_client_cert(leaf, intermediates, now)?;
    Ok(())
}

fn describe_verification_error(error: &Error) -> String {
    let text = error.to_string();

    // rustls has several variants for an unsupported algorithm, and their messages list algorithms as raw bytes.
    if text.contains("UnsupportedSignatureAlgorithm") {
        return format!("its signature algorithm is not supported: {}", pem::SUPPORTED);
    }
    text
}

/// The configuration for connections that this node accepts.
fn server_config(
    provider: &Arc<CryptoProvider>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&VERSIONS)?
        .with_client_cert_verifier(client_verifier)
        .with_single_cert(chain.to_vec(), key)?;

    // Every connection must present a certificate that is still valid. A resumed session would skip that check.
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The configuration for connections that this node opens.
fn client_config(
    provider: &Arc<CryptoProvider>,
    server_verifier: Arc<AnyNameVerifier>,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&VERSIONS)?
        .dangerous()
        .with_custom_certificate_verifier(server_verifier)
        .with_client_auth_cert(chain.to_vec(), key)?;

    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Accepts a server certificate that a trusted authority has signed, whatever names it has.
#[derive(Debug)]
struct AnyNameVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AnyNameVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for AnyNameVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    /// Writes the certificate of a new authority, and a certificate that it has signed, with its key.
    fn certify(folder: &Path, name: &str) -> [PathBuf; 3] {
        let (authority_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = rcgen::CertifiedIssuer::self_signed(params, authority_key).unwrap();
        let params = CertificateParams::new([name.to_string()]).unwrap();
        let certificate = params.signed_by(&key, &authority).unwrap();
        let write = |part: &str, text: String| {
            let file = folder.join(format!("{name}{part}.pem"));
            fs::write(&file, text).unwrap();
            file
        };
        [write("", certificate.pem()), write("-key", key.serialize_pem()), write("-ca", authority.pem())]
    }

    #[test]
    fn files_that_do_not_fit_together_are_named() {
        let folder = tempfile::tempdir().unwrap();
        let [certificate, key, authority] = certify(folder.path(), "n1");
        let [_, other_key, other_authority] = certify(folder.path(), "n2");
        let why = |certificate: &Path, key: &Path, authority: &Path| {
            for_peers(certificate, key, authority).map(drop).unwrap_err().to_string()
        };
        assert!(for_peers(&certificate, &key, &authority).is_ok());
        let unfit = why(&certificate, &other_key, &authority);
        assert!(unfit.contains("n1.pem: does not match the key"), "{unfit}");
        let foreign = why(&certificate, &key, &other_authority);
        assert!(foreign.contains("n1.pem: not valid for the CA in"), "{foreign}");
        assert!(foreign.contains("n2-ca.pem"), "{foreign}");
        let no_authority = why(&certificate, &key, &key);
        assert!(no_authority.contains("n1-key.pem: there is no certificate"), "{no_authority}");
        let missing = why(&folder.path().join("n3.pem"), &key, &authority);
        assert!(missing.contains("n3.pem: the file cannot be read"), "{missing}");
    }
}
