//! TLS between nodes, for both ends of a connection.
//!
//! Both ends present a certificate that the same CA has signed. TLS does not establish which node is at the other end,
//! or that it knows the cluster's secret. The two nodes prove that in the handshake that follows (`handshake.rs`).
//! Their proofs include the [`Exporter`], a secret of this TLS connection, so they are valid on no other one (P6).

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rondo_host::workers::MovingStream;
use rondo_tls::{PeerCertificates, Reloaded, is_handshake};
use tokio::io::{AsyncWriteExt, Interest, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::{self, ConnectionCommon};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// Keying material of a TLS connection (RFC 8446, section 7.5), which only its two ends know. A certificate holder
/// that sits between two nodes has two connections with different material, so it cannot relay their proofs.
pub(super) type Exporter = [u8; 32];
const EXPORTER_LABEL: &[u8] = b"EXPORTER-rondo-peer-handshake";

/// How long a refused connection stays open, so that the other node can read the reason.
const LINGER: Duration = Duration::from_secs(1);

/// How this node speaks TLS with other nodes.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// This node's certificate, and the CAs that it trusts. `Reloaded` reads them again when their files change.
    pub certificates: Arc<Reloaded<PeerCertificates>>,
    /// Whether it also talks to nodes without TLS, until all nodes have certificates.
    pub is_optional: bool,
}

/// Why two nodes could not begin TLS. Nothing was sent.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum TlsFailure {
    /// The other node's answer is not TLS.
    #[error("the other node does not use TLS")]
    Plain,
    /// This node does not accept the other one's certificate.
    #[error("the certificate of the other node is not accepted: {0}")]
    Certificate(String),
    /// The other node does not accept this one's certificate.
    #[error("the other node does not accept the certificate of this node: {0}")]
    OwnCertificate(String),
    /// TLS failed in another way.
    #[error("TLS with the other node failed: {0}")]
    Other(String),
}

impl TlsFailure {
    /// Returns the failure if an I/O error comes from TLS, and not from the network.
    pub(super) fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        let io_error = error.downcast_ref::<io::Error>()?;
        let error = io_error.get_ref()?.downcast_ref::<rustls::Error>()?;

        Some(match error {
            rustls::Error::InvalidMessage(_) => Self::Plain,
            rustls::Error::InvalidCertificate(why) => Self::Certificate(why.to_string()),
            rustls::Error::NoCertificatesPresented => Self::Certificate("there is none".into()),
            rustls::Error::AlertReceived(alert) => Self::OwnCertificate(format!("{alert:?}")),
            other => Self::Other(other.to_string()),
        })
    }
}

impl PeerTls {
    /// Begins TLS on a connection that this node has opened.
    pub(super) async fn connect(&self, stream: TcpStream) -> io::Result<(client::TlsStream<TcpStream>, Exporter)> {
        // The certificate is valid for any name.
        let name = stream.peer_addr()?.ip().into();
        let connector = TlsConnector::from(self.certificates.current().client.clone());
        let stream = connector.connect(name, stream).await?;
        let exporter = exporter(stream.get_ref().1)?;
        Ok((stream, exporter))
    }

    /// Begins TLS on an accepted connection.
    pub(super) async fn accept(&self, stream: MovingStream) -> io::Result<(server::TlsStream<MovingStream>, Exporter)> {
        let acceptor = TlsAcceptor::from(self.certificates.current().server.clone());
        match acceptor.accept(stream).into_fallible().await {
            Ok(stream) => {
                let exporter = exporter(stream.get_ref().1)?;
                Ok((stream, exporter))
            }
            Err((error, stream)) => {
                linger(stream).await;
                Err(error)
            }
        }
    }
}

/// What the first bytes of an accepted connection say about it.
pub(super) enum FirstBytes {
    Plain,
    Tls,
    /// The peer has asked for TLS, but has already closed the connection. A key exchange with it would be wasted, and
    /// would delay the handshakes of other nodes (P9).
    Abandoned,
}

impl FirstBytes {
    /// Waits for the first byte, without consuming it.
    pub(super) async fn peek(stream: &mut MovingStream) -> io::Result<Self> {
        // A `MovingStream` follows its task between worker threads. This returns its socket, for use on this thread.
        let stream = stream.here()?;
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 || !is_handshake(first[0]) {
            return Ok(Self::Plain);
        }

        let is_closed = stream.ready(Interest::READABLE).await?.is_read_closed();
        Ok(if is_closed { Self::Abandoned } else { Self::Tls })
    }
}

/// Closes a refused connection. The other node may have sent its first request. If the socket were closed with
/// unread bytes, the system would reset the connection, and the other node would not learn the reason.
async fn linger(mut stream: MovingStream) {
    let reading = async {
        stream.shutdown().await?;
        copy(&mut stream, &mut sink()).await
    };

    // The connection is closed in any case.
    let _ = timeout(LINGER, reading).await;
}

fn exporter<Side>(connection: &ConnectionCommon<Side>) -> io::Result<Exporter> {
    connection.export_keying_material([0; 32], EXPORTER_LABEL, None).map_err(io::Error::other)
}
