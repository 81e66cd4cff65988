//! Decides which buckets have a gap in their kept changes after a loss of data.
//!
//! A follower gets a state only once a [quorum](Bucket::follower_quorum) of the key's replicas has it. So its copy can only be
//! ahead of the bucket if all of such a quorum have lost data together. The node that finds this notes it on its own disk at once.
//! It may be away or gone when a follower asks, so `background/gaps.rs` then puts the gap into the bucket's entry in the catalogue.

use std::ops::RangeInclusive;

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::site;
use rondo_coordinator::{Bucket, LevelUse};
use rondo_ring::topology::Role;
use rondo_ring::{NodeId, PartitionId, Topology};
use rondo_simulation::mutant;
use rondo_storage::store::Store;

use super::buckets::Buckets;

/// What a partition has lost.
pub(crate) struct Loss {
    pub(crate) partition: PartitionId,
    /// The nodes whose disks have lost writes. Members that were declared lost count without being named.
    pub(crate) disks: Vec<NodeId>,
    /// Only buckets with so many replicas are judged. A refill can end earlier for those with few.
    pub(crate) replicas: RangeInclusive<usize>,
}

impl Loss {
    /// The loss of no more than the members that were declared lost.
    pub(super) fn of_members(partition: PartitionId) -> Self {
        Self { partition, disks: Vec::new(), replicas: 1..=usize::MAX }
    }
}

impl Buckets {
    /// Notes a gap in each bucket that these losses may have set back. May wait for the disk.
    pub(crate) fn note_losses(&self, topology: &Topology, losses: &[Loss], store: &Store) {
        let mut hit = self.all();
        hit.retain(|(name, bucket)| {
            bucket.keep_changes.is_some() && losses.iter().any(|loss| may_set_back(topology, name, bucket, loss))
        });
        if !hit.is_empty() && !mutant("notes no gaps") {
            store.change_feed().note_gaps(hit.into_iter().map(|(name, _)| name).collect());
            self.gaps_noted.notify_one();
        }
    }
}

fn may_set_back(topology: &Topology, name: &str, bucket: &Bucket, loss: &Loss) -> bool {
    let Loss { partition, disks, replicas } = loss;
    let placement = topology.placement(*partition, topology.replication(name, bucket.first_n()));
    let has_lost = |node: NodeId| disks.contains(&node) || topology.member(node).is_none_or(|it| it.role == Role::Lost);
    let quorum_at =
        |node| Quorum::of(topology, &placement, (LevelUse::Read, bucket.follower_quorum()), site(topology, node));
    replicas.contains(&placement.read_set().len())
        && placement.read_set().iter().any(|&replica| has_lost(replica) && quorum_at(replica).is_met_by(has_lost))
}
