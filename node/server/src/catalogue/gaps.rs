//! Decides which buckets have a gap in their change feed after a loss of data.
//!
//! A *follower* is a client that reads the change feed, to keep its own copy of a bucket. If the bucket loses a write
//! that the follower has seen, the copy is wrong, and the follower must be told so by a gap. A follower sees a write
//! only once a [quorum](Bucket::follower_quorum) of the key's replicas has it. So a gap is needed only if all replicas
//! of such a quorum have lost data together.
//!
//! The node that finds such a loss notes the gap on its own disk at once. That node may be down or gone when a follower
//! asks, so `background/gaps.rs` then puts the gap into the bucket's entry in the catalogue.

use std::ops::RangeInclusive;

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::site;
use rondo_coordinator::{Bucket, LevelUse};
use rondo_ring::topology::Role;
use rondo_ring::{NodeId, PartitionId, Topology};
use rondo_simulation::mutant;
use rondo_storage::store::Store;

use super::buckets::Buckets;

/// A loss of data in one partition.
pub(crate) struct Loss {
    pub(crate) partition: PartitionId,
    /// The nodes whose disks have lost writes. Members that were declared lost need not be listed, because the topology
    /// shows them.
    pub(crate) disks: Vec<NodeId>,
    /// The loss concerns only buckets whose number of replicas is in this range. A loss can be reported in parts,
    /// because a refill can end earlier for buckets with few replicas than for the others.
    pub(crate) replicas: RangeInclusive<usize>,
}

impl Loss {
    /// A loss that consists only of the members that were declared lost.
    pub(super) fn of_members(partition: PartitionId) -> Self {
        Self { partition, disks: Vec::new(), replicas: 1..=usize::MAX }
    }
}

impl Buckets {
    /// Notes a gap in each bucket that these losses may have set back to an earlier state, and wakes the worker that
    /// puts the gaps into the catalogue. May wait for the disk.
    pub(crate) fn note_losses(&self, topology: &Topology, losses: &[Loss], store: &Store) {
        let mut affected = self.all();
        affected.retain(|(name, bucket)| {
            let has_feed = bucket.keep_changes.is_some();
            has_feed && losses.iter().any(|loss| may_set_back(topology, name, bucket, loss))
        });
        if affected.is_empty() {
            return;
        }

        if mutant("notes no gaps") {
            return;
        }

        store.change_feed().note_gaps(affected.into_iter().map(|(name, _)| name).collect());
        self.gaps_noted.notify_one();
    }
}

/// Whether the loss may have taken a write from this bucket that a follower has already seen.
fn may_set_back(topology: &Topology, name: &str, bucket: &Bucket, loss: &Loss) -> bool {
    // The topology turns the N with which the bucket began into its present N. The read set is the replicas that a read
    // asks.
    let n = topology.replication(name, bucket.first_n());
    let placement = topology.placement(loss.partition, n);
    if !loss.replicas.contains(&placement.read_set().len()) {
        return false;
    }

    let has_lost_data = |node: NodeId| {
        let is_gone = topology.member(node).is_none_or(|member| member.role == Role::Lost);
        loss.disks.contains(&node) || is_gone
    };

    // Check whether the replicas that have lost data make up a quorum by themselves. A quorum can be local to a site,
    // so try the site of each such replica.
    for &replica in placement.read_set() {
        if !has_lost_data(replica) {
            continue;
        }

        let level = (LevelUse::Read, bucket.follower_quorum());
        let quorum = Quorum::of(topology, &placement, level, site(topology, replica));
        if quorum.is_met_by(has_lost_data) {
            return true;
        }
    }

    false
}
