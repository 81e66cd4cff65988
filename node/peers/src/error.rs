//! Errors of connections and messages to a peer. Most variants say whether the peer may have acted on the message.

use std::io;
use std::sync::Arc;

use rondo_ring::NodeId;

use super::refusal::{Cause, Refused};
use super::tls::TlsFailure;

/// Why a connection or a control message failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The address book has no address for the node. Nothing was sent.
    #[error("no address is known for node {0}")]
    NoAddress(NodeId),
    /// The host name could not be resolved. Nothing was sent.
    #[error("{address} could not be resolved: {source}")]
    Resolve {
        /// The address whose host name was looked up.
        address: String,
        /// The resolver's error.
        source: Arc<io::Error>,
    },
    /// The host name has not been looked up yet ([`Resolver`](super::Resolver)). Nothing was sent.
    #[error("{0} has not been looked up yet")]
    TooEarly(String),
    /// None of the addresses accepted a connection. Nothing was sent.
    #[error("could not connect to {address}: {source}")]
    Connect {
        /// The address that was tried.
        address: String,
        /// The error of the last attempt.
        source: io::Error,
    },
    /// One of the two sides refused the handshake. Nothing was sent.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The TLS handshake failed. Nothing was sent.
    #[error(transparent)]
    Tls(#[from] TlsFailure),
    /// The handshake was not completed in time. Nothing was sent.
    #[error("the handshake timed out")]
    HandshakeTimedOut,
    /// The message was sent, and no response came in time. The peer may have acted on it.
    #[error("no response in time")]
    TimedOut,
    /// The connection was closed before the request was sent. Nothing was sent.
    #[error("the connection was closed before the request was sent")]
    NotSent,
    /// The connection broke after the message was sent. The peer may have acted on it.
    #[error("the connection broke: {0}")]
    Lost(#[from] hyper::Error),
    /// The message or its response is longer than allowed.
    #[error("a peer message is longer than {0} bytes")]
    TooLarge(usize),
    /// The peer responded with this HTTP status. It did not act on the message.
    #[error("the peer responded with status {0}")]
    Status(u16),
}

impl PeerError {
    /// Returns the cause if one of the two nodes refused the other one.
    pub fn refusal(&self) -> Option<Cause> {
        match self {
            Self::Refused(refused) => Some(refused.cause),
            Self::Tls(_) => Some(Cause::Tls),
            _ => None,
        }
    }
}
