//! The reasons for which a handshake is refused, and the log of refusals.
//!
//! The refusing node sends the [`Cause`] to the other node. Every refusal is counted for the metrics. A refused peer
//! keeps trying to connect, so [`RefusalLog`] logs each cause only once for each peer.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rondo_ring::NodeId;

/// Why a handshake was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Cause {
    /// The other side speaks another version of the peer protocol.
    Version = 1,
    /// The node at this address is not the one expected.
    WrongNode = 2,
    /// The other side belongs to another cluster.
    OtherCluster = 3,
    /// Replica operations were requested, but one of the two nodes is in no cluster yet.
    NotMember = 4,
    /// The other side does not know the cluster's secret.
    Secret = 5,
    /// The message is not a valid handshake.
    Malformed = 6,
    /// Only one of the two nodes speaks TLS, or one does not accept the certificate of the other.
    Tls = 7,
}

impl Cause {
    /// Every cause, for metrics.
    pub const ALL: [Self; 7] =
        [Self::Version, Self::WrongNode, Self::OtherCluster, Self::NotMember, Self::Secret, Self::Malformed, Self::Tls];

    /// Short name, for metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Version => "version",
            Self::WrongNode => "wrong_node",
            Self::OtherCluster => "other_cluster",
            Self::NotMember => "not_member",
            Self::Secret => "secret",
            Self::Malformed => "malformed",
            Self::Tls => "tls",
        }
    }

    pub(super) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|&cause| cause as u8 == code)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Version => "the two nodes speak different versions of the peer protocol",
            Self::WrongNode => "the node at this address is not the one expected",
            Self::OtherCluster => "the two nodes belong to different clusters",
            Self::NotMember => "one of the two nodes is in no cluster yet; only control messages are allowed",
            Self::Secret => "the two nodes have different cluster secrets",
            Self::Malformed => "the message is not a handshake of this protocol",
            Self::Tls => "one of the two nodes does not use TLS, or its certificate is from another CA",
        })
    }
}

/// A refused handshake. Both sides close the connection. Nothing was sent over it.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
#[error("{cause} (the other node: {})", node.map_or("unknown".into(), |node| node.to_string()))]
pub struct Refused {
    /// The reason.
    pub cause: Cause,
    /// The node on the other side, if it has sent its id.
    pub node: Option<NodeId>,
}

/// Maximum number of refusals that are remembered as logged. Further ones are only counted.
const LOGGED_MAX: usize = 1_024;

/// Counts refusals. Logs each pair of peer and cause once, until that peer succeeds.
#[derive(Debug, Default)]
pub(super) struct RefusalLog {
    counts: [AtomicU64; Cause::ALL.len()],
    logged: Mutex<BTreeSet<(String, Cause)>>,
}

impl RefusalLog {
    /// Counts a refusal, and logs it if it is new. Returns whether it was logged. `subject` names the peer: its
    /// address, and its id if that is known.
    pub(super) fn note(&self, subject: &str, cause: Cause, reason: &dyn fmt::Display) -> bool {
        self.counter(cause).fetch_add(1, Ordering::Relaxed);

        let is_new = {
            let mut logged = self.logged.lock();
            logged.len() < LOGGED_MAX && logged.insert((subject.to_owned(), cause))
        };
        if is_new {
            tracing::warn!(peer = subject, cause = cause.name(), "peer refused: {reason}");
        }
        is_new
    }

    /// Forgets the refusals of a peer whose handshake has succeeded, so that later ones are logged again. `sought` is
    /// the node that the connection expected, if it expected a particular one.
    pub(super) fn forget(&self, subject: &str, sought: Option<NodeId>) {
        let mut logged = self.logged.lock();
        if logged.is_empty() {
            return;
        }

        // `WrongNode` is kept after a connection that accepts any node, which does not show that the expected node is
        // back. For example, a pod that has lost its volume is a new node with the host name of a member. Several times
        // a second, connections that expect the member are refused, and connections that accept any node succeed. If
        // those successes cleared the entry, each refusal would be logged.
        let keeps_wrong_node = sought.is_none();
        logged.retain(|(peer, cause)| peer != subject || (keeps_wrong_node && *cause == Cause::WrongNode));
    }

    pub(super) fn count(&self, cause: Cause) -> u64 {
        self.counter(cause).load(Ordering::Relaxed)
    }

    fn counter(&self, cause: Cause) -> &AtomicU64 {
        // The codes of the causes begin at 1.
        &self.counts[cause as usize - 1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_counts_and_only_news_is_logged() {
        let log = RefusalLog::default();
        let note = |subject: &str, cause| log.note(subject, cause, &cause);
        assert!(note("a", Cause::Secret));
        assert!(!note("a", Cause::Secret));
        assert!(note("a", Cause::Version));
        assert!(note("b", Cause::Secret));
        log.forget("a", None);
        assert!(note("a", Cause::Secret));
        assert!(!note("b", Cause::Secret));
        assert_eq!((log.count(Cause::Secret), log.count(Cause::Version)), (5, 1));
    }

    #[test]
    fn another_node_at_an_address_is_no_news_until_the_one_that_is_sought_is_there() {
        let log = RefusalLog::default();
        let note = || log.note("a", Cause::WrongNode, &Cause::WrongNode);
        assert!(note());
        log.forget("a", None);
        assert!(!note(), "any node may answer a connection that seeks no particular one");
        log.forget("a", Some(NodeId(7)));
        assert!(note());
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let log = RefusalLog::default();
        let logged =
            (0..2 * LOGGED_MAX).filter(|n| log.note(&n.to_string(), Cause::Malformed, &Cause::Malformed)).count();
        assert_eq!(logged, LOGGED_MAX);
    }
}
