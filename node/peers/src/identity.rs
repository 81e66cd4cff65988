//! What this node presents to its peers: its id and cluster, its secrets and certificates, and its versions.
//!
//! Each connection between nodes begins with a handshake, in which each end presents its [`Identity`]. The server
//! updates the identity while the node runs, for example when the node joins a cluster.
//!
//! Nodes send replica operations to each other in *batches*. A *wire version* is a version of their format, and the
//! handshake picks the highest that both ends offer. Wire versions have the same numbers as cluster versions.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use rondo_ring::{ClusterVersion, Epoch, NodeId};

use super::handshake::WireVersions;
use super::tls::PeerTls;

/// The cluster's shared secret. It is hashed into a key at once. The secret itself is never shown, sent or stored.
#[derive(Clone)]
pub struct Secret {
    key: [u8; blake3::KEY_LEN],
}

impl Secret {
    /// Derives the key from a secret of any length. A node without a configured secret uses the empty one.
    pub fn new(secret: &[u8]) -> Self {
        Self { key: blake3::derive_key("rondo 2026-11 peer handshake v1", secret) }
    }

    pub(super) fn key(&self) -> &[u8; blake3::KEY_LEN] {
        &self.key
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

/// The identity that this node presents in handshakes. All workers share it. Secrets, cluster and epoch can change at
/// run time.
#[derive(Debug)]
pub struct Identity {
    node: NodeId,
    secrets: ArcSwap<Vec<Secret>>,
    tls: Option<PeerTls>,
    cluster: ArcSwapOption<u128>,
    epoch: AtomicU64,
    wire: WireVersions,
    cluster_version: AtomicU8,
}

impl Identity {
    /// Creates the identity of a node without a cluster. There are two `secrets` while a cluster changes its secret,
    /// and otherwise one.
    pub fn new(node: NodeId, secrets: Vec<Secret>) -> Self {
        Self {
            node,
            secrets: ArcSwap::from_pointee(secrets),
            tls: None,
            cluster: ArcSwapOption::empty(),
            epoch: AtomicU64::new(0),
            wire: WireVersions::KNOWN,
            cluster_version: AtomicU8::new(0),
        }
    }

    /// Lets this node speak TLS with other nodes.
    #[must_use]
    pub fn with_tls(self, tls: Option<PeerTls>) -> Self {
        Self { tls, ..self }
    }

    pub(super) fn tls(&self) -> Option<&PeerTls> {
        self.tls.as_ref()
    }

    /// Replaces the wire versions that this node offers, for tests with nodes of other releases.
    #[must_use]
    pub fn with_wire(self, wire: WireVersions) -> Self {
        Self { wire, ..self }
    }

    /// All wire versions that this node knows, whatever the cluster version.
    pub(super) fn wire(&self) -> WireVersions {
        self.wire
    }

    /// The wire versions that members may use with each other: none below the cluster version. If this release knows 2
    /// to 9 and the cluster version is 7, they are 7 to 9.
    pub(super) fn wire_of_members(&self) -> WireVersions {
        let lowest = self.wire.lowest.max(self.cluster_version().0);
        WireVersions { lowest, ..self.wire }
    }

    /// Sets the cluster version. A member whose release does not know this version gets no new connection.
    pub fn set_cluster_version(&self, version: ClusterVersion) {
        self.cluster_version.store(version.0, Ordering::Relaxed);
    }

    /// The cluster version. 0 before it is set.
    pub(super) fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion(self.cluster_version.load(Ordering::Relaxed))
    }

    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The cluster that this node belongs to. `None` until it has formed or joined one.
    pub fn cluster(&self) -> Option<u128> {
        self.cluster.load().as_deref().copied()
    }

    /// Sets the cluster of this node. New connections can then carry replica operations.
    pub fn set_cluster(&self, cluster: u128) {
        self.cluster.store(Some(Arc::new(cluster)));
    }

    /// Epoch of the layout in force, which every batch carries. 0: no layout yet.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Relaxed))
    }

    /// Sets the epoch of the layout in force.
    pub fn set_epoch(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Relaxed);
    }

    /// Replaces the secrets, for new connections. While a cluster changes its secret, there are two. This node proves
    /// that it knows all of them, and accepts nodes that know any.
    pub fn set_secrets(&self, secrets: Vec<Secret>) {
        self.secrets.store(Arc::new(secrets));
    }

    pub(super) fn secrets(&self) -> Arc<Vec<Secret>> {
        self.secrets.load_full()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_shows_neither_the_secret_nor_its_key() {
        let secret = Secret::new(b"correct horse");
        let identity = Identity::new(NodeId(1), vec![secret.clone()]);
        let shown = format!("{identity:?}");
        assert!(shown.contains("Secret(hidden)"));
        assert!(!shown.contains("horse"));
        assert!(!shown.contains(&format!("{:?}", secret.key())));
    }
}
