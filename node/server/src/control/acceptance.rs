//! Tracks whether other nodes accept this one in their cluster.
//!
//! `control.rs` notes the outcome of every membership request here. A node that is trying to join (`lifecycle/join.rs`)
//! reads the result, to tell a refusal or a wrong seed address from a cluster that has not responded yet.

use bytes::Bytes;
use rondo_peers::{Cause, PeerError};
use rondo_ring::NodeId;

use crate::error::JoinRefusal;

/// Whether other nodes accept this one in their cluster, according to their responses so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Acceptance {
    /// No node has responded yet.
    #[default]
    Unknown,
    /// No node has responded yet, but another HTTP server has, at this address. It is most likely a client port.
    WrongPort(String),
    /// Every node that has responded refused this one.
    Refused(JoinRefusal),
    /// At least one node accepted this one. Later refusals are ignored, because they come from nodes outside this
    /// cluster.
    Accepted,
}

impl Acceptance {
    /// Notes the outcome of a request that the node `this` has sent to `address`.
    pub(super) fn note(&mut self, this: NodeId, address: &str, outcome: &Result<(NodeId, Bytes), PeerError>) {
        match outcome {
            // A seed may be this node's own address.
            Ok((from, _)) if *from == this => {}
            Ok(_) => *self = Self::Accepted,
            Err(error) => self.note_error(address, error),
        }
    }

    fn note_error(&mut self, address: &str, error: &PeerError) {
        if *self == Self::Accepted {
            return;
        }

        if let Some(cause @ (Cause::Secret | Cause::OtherCluster | Cause::Tls)) = error.refusal() {
            *self = Self::Refused(JoinRefusal { address: address.into(), cause });
            return;
        }

        // A peer port answers a handshake with a challenge or a refusal, and never with a bare status.
        if matches!(error, PeerError::Status(_)) && *self == Self::Unknown {
            *self = Self::WrongPort(address.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use rondo_peers::Refused;

    use super::*;

    #[test]
    fn a_node_that_somebody_took_is_not_the_stranger() {
        let (this, other) = (NodeId(1), NodeId(2));
        let refused = || Err(PeerError::Refused(Refused { cause: Cause::Secret, node: None }));
        let mut acceptance = Acceptance::default();
        acceptance.note(this, "a:1", &Err(PeerError::TimedOut));
        acceptance.note(this, "me:1", &Ok((this, Bytes::new())));
        assert_eq!(acceptance, Acceptance::Unknown);
        acceptance.note(this, "b:1", &refused());
        assert_eq!(acceptance, Acceptance::Refused(JoinRefusal { address: "b:1".into(), cause: Cause::Secret }));
        acceptance.note(this, "c:1", &Ok((other, Bytes::new())));
        acceptance.note(this, "b:1", &refused());
        assert_eq!(acceptance, Acceptance::Accepted);
    }
}
