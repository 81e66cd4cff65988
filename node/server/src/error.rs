//! The errors that keep a node from starting, or that end a running one. Their messages are for the operator.

use std::net::SocketAddr;

use rondo_peers::Cause;
use rondo_storage::store::DirectoryError;

/// Why a node could not start, or had to end.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A port is in use, or an address does not belong to this machine.
    #[error("cannot listen for {what} on {address}: {source}")]
    Listen {
        /// `clients` or `peers`.
        what: &'static str,
        /// The configured address.
        address: SocketAddr,
        /// The system's error.
        source: std::io::Error,
    },
    /// The cluster's secret cannot be read.
    #[error(transparent)]
    Secret(#[from] rondo_config::SecretError),
    /// The certificate for other nodes cannot be used.
    #[error(transparent)]
    Certificate(#[from] rondo_tls::TlsError),
    /// Every node that responded has refused this one. The data directory belongs to another cluster, the secret
    /// differs, or the nodes cannot agree on TLS.
    #[error("{0}; nothing was written, and no node of its own cluster responded")]
    Refused(#[from] JoinRefusal),
    /// This node was removed from its cluster while it was away, and could not restart as a new one.
    #[error("this node was removed from its cluster; the restart as a new node failed: {0}; start it again")]
    Removed(std::io::Error),
    /// Two processes have the same node id. The one that started last continues, the other one ends.
    #[error(
        "another process, at {address}, has been running as this node since start {start}; this process is older and \
         must exit. Two nodes must never share a data directory, a copy of it, or a name. If that process has exited, \
         this directory is an old copy: start the node again"
    )]
    /// A later process has taken over this node's id. That process continues, and this one ends.
    Succeeded {
        /// Address of the other process.
        address: String,
        /// The other process's start number, which counts the starts of this node.
        start: u64,
    },
    /// The data directory is a copy of a member's directory, or seems to be one.
    #[error("{0}. To turn copies into a separate cluster, run `rondo fork NAME DIR` on each")]
    Copy(String),
    /// The system refused a thread, a signal or a file.
    #[error("cannot start: {0}")]
    System(#[from] std::io::Error),
}

/// A node has refused this one, because their secrets, clusters or CAs differ.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("refused by the node at {address}: {cause}")]
pub struct JoinRefusal {
    /// Address of the node that refused.
    pub address: String,
    /// The reason: the secret, the cluster or TLS.
    pub cause: Cause,
}
