//! Encodes and decodes the *trailer* of a message between nodes: the bytes after its postcard encoding.
//!
//! The postcard encoding of topologies and of *bootstrap records*, which describe a cluster as it was formed, must stay
//! as in release 0.1.0. That release ignores any bytes after it. The fields that later releases added therefore travel
//! in the trailer, in this order:
//!
//! 1. One byte for the cluster version in an `Introduce`, a `Join` or a bootstrap record, if the message has one.
//! 2. One byte for the cluster version of the topology, if there is one.
//! 3. The later parts of that topology, each encoded with postcard. Empty parts at the end are left out.
//!
//! The later parts are:
//!
//! - the *former members*, which have left or were removed;
//! - the replica slots (`places`);
//! - the *losses*, which record the recoveries that gave up a majority of a partition's replicas;
//! - the *compatibility*, which says whether clients still get the results of an earlier release after an upgrade.
//!
//! For example, an `Admitted` has both a bootstrap record and a topology. If the cluster was formed at version 8, is
//! now at 9, and has replica slots but no other later part, the trailer is `8, 9, <empty list>, <replica slots>`.
//!
//! If all versions in the message are the first cluster version, that of release 0.1.0, the trailer is empty. A
//! topology of that version has no later parts.

use rondo_ring::regions::region_of;
use rondo_ring::{ClusterVersion, Topology};
use serde::de::DeserializeOwned;

use super::{Message, MessageError};
use crate::consensus::decisions::{DecisionRequest, DecisionResponse};

impl Message {
    /// Whether release 0.1.0 may read this message and ignore its trailer. A node needs these messages to find its
    /// cluster, and stores nothing of them. Any other message with a trailer gets a format byte that 0.1.0 refuses.
    pub(super) fn is_for_every_release(&self) -> bool {
        matches!(self, Self::Introduce(_) | Self::Formed(_) | Self::Join(..))
    }

    /// Whether a node with a region asks to join. `Message::encode` gives such a request a format byte of its own, so
    /// that releases without regions refuse it.
    pub(super) fn joins_a_region(&self) -> bool {
        matches!(self, Self::Join(info, _) if region_of(&info.zone).is_some())
    }

    /// Encodes the trailer.
    pub(super) fn trailer(&self) -> Vec<u8> {
        let topology = self.topology();
        let versions = [self.bootstrap_version(), topology.map(Topology::cluster_version)];
        if versions.iter().flatten().all(|version| version.is_first()) {
            return Vec::new();
        }

        let mut bytes: Vec<u8> = versions.iter().flatten().map(|version| version.0).collect();
        if let Some(topology) = topology {
            append_later_parts(topology, &mut bytes);
        }
        bytes
    }

    /// Decodes a [`trailer`](Self::trailer), and fills in the fields that it carries.
    pub(super) fn apply_trailer(&mut self, mut trailer: &[u8]) -> Result<(), MessageError> {
        if let Some(version) = self.bootstrap_version_mut() {
            *version = take_version(&mut trailer);
        }

        if let Some(topology) = self.topology_mut() {
            topology.set_cluster_version(take_version(&mut trailer));
            read_later_parts(topology, trailer)?;
        }
        Ok(())
    }

    /// The cluster version in an `Introduce`, a `Join` or a bootstrap record.
    fn bootstrap_version(&self) -> Option<ClusterVersion> {
        match self {
            Self::Introduce(candidates) => Some(candidates.version),
            Self::Formed(record) | Self::Propose(record) | Self::Commit(record) => Some(record.version),
            Self::Join(_, version) => Some(*version),
            Self::Admitted(admission) => Some(admission.bootstrap_record.version),
            _ => None,
        }
    }

    fn bootstrap_version_mut(&mut self) -> Option<&mut ClusterVersion> {
        match self {
            Self::Introduce(candidates) => Some(&mut candidates.version),
            Self::Formed(record) | Self::Propose(record) | Self::Commit(record) => Some(&mut record.version),
            Self::Join(_, version) => Some(version),
            Self::Admitted(admission) => Some(&mut admission.bootstrap_record.version),
            _ => None,
        }
    }

    /// The topology that the message carries, if any.
    fn topology(&self) -> Option<&Topology> {
        match self {
            Self::Admitted(admission) => Some(&admission.topology),
            Self::Decision(request) => match &**request {
                DecisionRequest::Learn(value) | DecisionRequest::Accept { value, .. } => Some(value),
                _ => None,
            },
            Self::DecisionAnswer(answer) => match &**answer {
                DecisionResponse::Known(value) | DecisionResponse::Promised(Some((_, value))) => Some(value),
                _ => None,
            },
            _ => None,
        }
    }

    fn topology_mut(&mut self) -> Option<&mut Topology> {
        match self {
            Self::Admitted(admission) => Some(&mut admission.topology),
            Self::Decision(request) => match &mut **request {
                DecisionRequest::Learn(value) | DecisionRequest::Accept { value, .. } => Some(value),
                _ => None,
            },
            Self::DecisionAnswer(answer) => match &mut **answer {
                DecisionResponse::Known(value) | DecisionResponse::Promised(Some((_, value))) => Some(value),
                _ => None,
            },
            _ => None,
        }
    }
}

/// Appends the former members, the replica slots, the losses and the compatibility, up to the last that is not empty.
fn append_later_parts(topology: &Topology, bytes: &mut Vec<u8>) {
    let former = topology.former_members();
    let places = topology.places();
    let losses = topology.losses();
    let compatibility = topology.compatibility();

    // `is_current` means that clients get no results of an earlier release, which counts as empty. Below the cluster
    // version `COMPATIBILITY`, this part is never sent, because the version itself implies it.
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

/// Decodes what [`append_later_parts`] has encoded, as far as the topology's cluster version has these parts.
fn read_later_parts(topology: &mut Topology, bytes: &[u8]) -> Result<(), MessageError> {
    let version = topology.cluster_version();
    // Former members and replica slots came with the same cluster version. Below it, every part is read as empty.
    let mut rest = if version >= ClusterVersion::FORMER_MEMBERS { bytes } else { &[] };

    topology.set_former_members(take_part(&mut rest)?);
    topology.set_places(take_part(&mut rest)?).map_err(|_| MessageError::Malformed)?;

    if version >= ClusterVersion::LOSSES {
        topology.set_losses(take_part(&mut rest)?);
    }
    if version >= ClusterVersion::COMPATIBILITY {
        topology.set_compatibility(take_part(&mut rest)?);
    }
    Ok(())
}

/// Takes a cluster version from the front of `rest`. A version that was left out is the first one.
fn take_version(rest: &mut &[u8]) -> ClusterVersion {
    match rest.split_off_first() {
        Some(&byte) => ClusterVersion(byte),
        None => ClusterVersion::default(),
    }
}

/// Takes a part of a topology from the front of `rest`. A part that was left out is empty.
fn take_part<T: DeserializeOwned + Default>(rest: &mut &[u8]) -> Result<T, MessageError> {
    if rest.is_empty() {
        return Ok(T::default());
    }

    let (part, remainder) = postcard::take_from_bytes(rest).map_err(|_| MessageError::Malformed)?;
    *rest = remainder;
    Ok(part)
}
