//! The cluster versions in a message, which are encoded at its end.

use rondo_ring::ClusterVersion;

use super::Message;
use crate::consensus::decisions::{Answer, Request};

impl Message {
    /// Whether a node may ignore the versions. It needs these messages to find its cluster, and stores nothing of them.
    pub(super) fn is_for_every_release(&self) -> bool {
        matches!(self, Self::Introduce(_) | Self::Formed(_) | Self::Join(..))
    }

    /// The versions, in the order of the fields.
    pub(super) fn versions(&self) -> Vec<ClusterVersion> {
        match self {
            Self::Introduce(candidates) => vec![candidates.version],
            Self::Formed(founding) | Self::Propose(founding) | Self::Commit(founding) => vec![founding.version],
            Self::Join(_, version) => vec![*version],
            Self::Admitted(admission) => vec![admission.founding.version, admission.topology.cluster_version()],
            Self::Decision(request) => match &**request {
                Request::Learn(value) | Request::Accept { value, .. } => vec![value.cluster_version()],
                _ => Vec::new(),
            },
            Self::DecisionAnswer(answer) => match &**answer {
                Answer::Known(value) | Answer::Promised(Some((_, value))) => vec![value.cluster_version()],
                _ => Vec::new(),
            },
            _ => Vec::new(),
        }
    }

    /// Sets what [`versions`](Self::versions) has returned.
    pub(super) fn set_versions(&mut self, mut versions: impl Iterator<Item = ClusterVersion>) {
        let mut next = || versions.next().unwrap_or_default();
        match self {
            Self::Introduce(candidates) => candidates.version = next(),
            Self::Formed(founding) | Self::Propose(founding) | Self::Commit(founding) => founding.version = next(),
            Self::Join(_, version) => *version = next(),
            Self::Admitted(admission) => {
                admission.founding.version = next();
                admission.topology.set_cluster_version(next());
            }
            Self::Decision(request) => {
                if let Request::Learn(value) | Request::Accept { value, .. } = &mut **request {
                    value.set_cluster_version(next());
                }
            }
            Self::DecisionAnswer(answer) => {
                if let Answer::Known(value) | Answer::Promised(Some((_, value))) = &mut **answer {
                    value.set_cluster_version(next());
                }
            }
            _ => {}
        }
    }
}
