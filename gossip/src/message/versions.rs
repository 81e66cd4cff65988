//! What is encoded at the end of a message: its cluster versions, and the parts of its topology that later releases added.

use rondo_ring::regions::region_of;
use rondo_ring::{ClusterVersion, Topology};
use serde::de::DeserializeOwned;

use super::{Message, MessageError};
use crate::consensus::decisions::{Answer, Request};

impl Message {
    /// Whether a node may ignore the versions. It needs these messages to find its cluster, and stores nothing of them.
    pub(super) fn is_for_every_release(&self) -> bool {
        matches!(self, Self::Introduce(_) | Self::Formed(_) | Self::Join(..))
    }

    /// Whether a node with a region asks to join.
    pub(super) fn joins_a_region(&self) -> bool {
        matches!(self, Self::Join(info, _) if region_of(&info.zone).is_some())
    }

    /// The versions in the order of the fields, and then the [later parts](append_later_parts) of a topology.
    /// Empty in the first version.
    pub(super) fn trailer(&self) -> Vec<u8> {
        let own = match self {
            Self::Introduce(candidates) => Some(candidates.version),
            Self::Formed(bootstrap_record) | Self::Propose(bootstrap_record) | Self::Commit(bootstrap_record) => {
                Some(bootstrap_record.version)
            }
            Self::Join(_, version) => Some(*version),
            Self::Admitted(admission) => Some(admission.bootstrap_record.version),
            _ => None,
        };
        let versions = own.into_iter().chain(self.topology().map(Topology::cluster_version));
        if versions.clone().all(|version| version.is_first()) {
            return Vec::new();
        }
        let mut bytes = Vec::from_iter(versions.map(|version| version.0));
        if let Some(topology) = self.topology() {
            append_later_parts(topology, &mut bytes);
        }
        bytes
    }

    /// Sets what [`trailer`](Self::trailer) has returned.
    pub(super) fn take_trailer(&mut self, trailer: &[u8]) -> Result<(), MessageError> {
        let mut rest = trailer.iter();
        let mut next = || rest.next().copied().map(ClusterVersion).unwrap_or_default();
        match self {
            Self::Introduce(candidates) => candidates.version = next(),
            Self::Formed(bootstrap_record) | Self::Propose(bootstrap_record) | Self::Commit(bootstrap_record) => {
                bootstrap_record.version = next()
            }
            Self::Join(_, version) => *version = next(),
            Self::Admitted(admission) => admission.bootstrap_record.version = next(),
            _ => {}
        }
        let Some(topology) = self.topology_mut() else { return Ok(()) };
        topology.set_cluster_version(next());
        let mut rest = if topology.cluster_version() >= ClusterVersion::FORMER_MEMBERS { rest.as_slice() } else { &[] };
        topology.set_former_members(take_part(&mut rest)?);
        topology.set_places(take_part(&mut rest)?).map_err(|_| MessageError::Malformed)?;
        if topology.cluster_version() >= ClusterVersion::LOSSES {
            topology.set_losses(take_part(&mut rest)?);
        }
        if topology.cluster_version() >= ClusterVersion::COMPATIBILITY {
            topology.set_compatibility(take_part(&mut rest)?);
        }
        Ok(())
    }

    fn topology(&self) -> Option<&Topology> {
        match self {
            Self::Admitted(admission) => Some(&admission.topology),
            Self::Decision(request) => match &**request {
                Request::Learn(value) | Request::Accept { value, .. } => Some(value),
                _ => None,
            },
            Self::DecisionAnswer(answer) => match &**answer {
                Answer::Known(value) | Answer::Promised(Some((_, value))) => Some(value),
                _ => None,
            },
            _ => None,
        }
    }

    fn topology_mut(&mut self) -> Option<&mut Topology> {
        match self {
            Self::Admitted(admission) => Some(&mut admission.topology),
            Self::Decision(request) => match &mut **request {
                Request::Learn(value) | Request::Accept { value, .. } => Some(value),
                _ => None,
            },
            Self::DecisionAnswer(answer) => match &mut **answer {
                Answer::Known(value) | Answer::Promised(Some((_, value))) => Some(value),
                _ => None,
            },
            _ => None,
        }
    }
}

/// Appends the former members, the places, the losses and the compatibility. Empty parts at the end are left out.
fn append_later_parts(topology: &Topology, bytes: &mut Vec<u8>) {
    let former = topology.former_members();
    let places = topology.places();
    let losses = topology.losses();
    let compatibility = topology.compatibility();

    // In earlier versions, the version itself implies the compatibility.
    let has_compatibility = topology.cluster_version() >= ClusterVersion::COMPATIBILITY && !compatibility.is_current();

    let written = if has_compatibility {
        postcard::to_extend(&(former, places, losses, compatibility), bytes)
    } else if !losses.is_empty() {
        postcard::to_extend(&(former, places, losses), bytes)
    } else if !places.is_empty() {
        postcard::to_extend(&(former, places), bytes)
    } else if !former.is_empty() {
        postcard::to_extend(former, bytes)
    } else {
        Ok(())
    };
    written.expect("writing to a vector cannot fail");
}

/// Takes the next part of a trailer. Empty parts at its end are left out.
fn take_part<T: DeserializeOwned + Default>(rest: &mut &[u8]) -> Result<T, MessageError> {
    if rest.is_empty() {
        return Ok(T::default());
    }
    let part;
    (part, *rest) = postcard::take_from_bytes(rest).map_err(|_| MessageError::Malformed)?;
    Ok(part)
}
