//! Certificates for connections between nodes. Each side presents one that the other one's authority has signed. The
//! names in them are not checked, because pods and addresses change. The peer protocol checks which node it is.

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

use crate::fields::{Fields, end_of, end_of_issuers};
use crate::{Followed, TlsError, pem, provider};

/// Both ends are of this release or a later one. In TLS 1.2, keying material may be the same on two connections.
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
    /// The same for its authority.
    pub authority_expires_s: i64,
}

/// Reads a certificate chain, its key, and the certificates of the authorities that this node trusts, in PEM format.
pub fn for_peers(
    certificate: &Path,
    key: &Path,
    authorities: &Path,
) -> Result<Arc<Followed<PeerCertificates>>, TlsError> {
    Followed::load("peer certificate", [certificate, key, authorities], PeerCertificates::read)
}

impl PeerCertificates {
    fn read([certificate, key, authorities]: [&Path; 3]) -> Result<Self, TlsError> {
        let (provider, roots) = (provider(), Arc::new(pem::authorities(authorities)?));
        let ((chain, fields), key) = (pem::own_chain(certificate)?, pem::key(key)?);
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let clients = clients.map_err(|error| TlsError::new(authorities, error))?;
        let servers = Arc::new(AnyName { roots, algorithms: provider.signature_verification_algorithms });
        // Nodes with the same authorities would refuse this one otherwise, one after the other.
        let (own, others, now) = (&chain[0], &chain[1..], UnixTime::now());
        let accepted = servers.verify(own, others, now).and_then(|()| clients.verify_client_cert(own, others, now));
        accepted.map_err(|error| {
            // rustls has several variants for this, which list algorithms as bytes.
            let error = match error.to_string() {
                text if text.contains("UnsupportedSignatureAlgorithm") => {
                    format!("its signature algorithm is not supported: {}", pem::SUPPORTED)
                }
                text => text,
            };
            TlsError::new(certificate, format!("not valid for the CA in {}: {error}", authorities.display()))
        })?;
        let unfit = |error| pem::unfit(certificate, error);
        let trusted = Fields::of(authorities, &pem::chain(authorities)?).unwrap_or_default();
        Ok(Self {
            expires_s: end_of(&fields),
            authority_expires_s: end_of_issuers(&fields, &trusted).unwrap_or(i64::MAX),
            server: Arc::new(server(&provider, clients, &chain, key.clone_key()).map_err(unfit)?),
            client: Arc::new(client(&provider, servers, &chain, key).map_err(unfit)?),
        })
    }
}

fn server(
    provider: &Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, Error> {
    let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&VERSIONS)?;
    let mut config = builder.with_client_cert_verifier(clients).with_single_cert(chain.to_vec(), key)?;
    // Every connection presents a certificate that is valid today. A resumed one would not.
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn client(
    provider: &Arc<CryptoProvider>,
    servers: Arc<AnyName>,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&VERSIONS)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(servers);
    let mut config = builder.with_client_auth_cert(chain.to_vec(), key)?;
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Accepts a certificate that an authority has signed, whatever its names are.
#[derive(Debug)]
struct AnyName {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AnyName {
    fn verify(&self, own: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &self.roots, others, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(own, others, now).map(|()| ServerCertVerified::assertion())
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
