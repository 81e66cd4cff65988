//! Decides whether reads already show a write that only some of its replicas have.
//!
//! A watch learns of a write from each replica separately. It holds back its event until the write is visible, so that
//! a client that reads the key in response to the event finds the write. A read can miss a write exactly if the
//! replicas that lack the write make up a read quorum by themselves. With N=3 and R=2, a read can miss a write that one
//! replica has, but not a write that two have.

use rondo_ring::{Liveness, NodeId, ReplicationFactor, View};
use rondo_storage::Key;

use crate::bucket::Bucket;
use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::quorum::Quorum;
use crate::sites::site;

/// Whether a read with the bucket's default R shows a write, whichever node coordinates the read. In a cluster with
/// regions, only coordinators in this node's region are considered. The variants are ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Visibility {
    /// A read can miss the write.
    Partial,
    /// A read can miss the write, but every replica that is up has it. No further replica is expected to report it, so
    /// a watch sends its event, and repeats it when another replica gets the write.
    AmongThoseUp,
    /// Every read shows the write, because the replicas that lack it are not a read quorum.
    Everywhere,
}

impl Visibility {
    /// Returns the visibility of a write that the replicas in `holders` have.
    pub fn of(view: &View, bucket: &Bucket, key: &Key, holders: &[NodeId]) -> Self {
        // The view derives the bucket's current N from the N with which it was created. While the bucket is being
        // resized, this is a pair: the N before and the N after.
        let replication = view.replication(key.bucket(), bucket.first_n());
        let placement = view.placement(key.token(), replication);

        // If the bucket has a change feed, the feed must not report a write that the loss of one disk could undo. So
        // the holders must make up `follower_quorum`: a majority of all replicas, or of this site if the bucket's
        // requests stay in it.
        if bucket.keep_changes.is_some() {
            let topology = view.topology();
            let level = (LevelUse::Read, bucket.follower_quorum());
            let quorum = Quorum::of(topology, &placement, level, site(topology, view.this()));
            if !quorum.is_met_by(|replica| holders.contains(&replica)) {
                return Self::Partial;
            }
        }

        // `placement.n` is that pair, and `bucket.n.into()` is a pair of equal numbers. They differ during a resize.
        let is_resizing = placement.n != bucket.n.into();
        let r = if bucket.is_linearizable() {
            ConsistencyLevel::Quorum
        } else if is_resizing {
            // Reads then use an R that suits both sizes. For example, R=2 with N=3 becomes `quorum`.
            bucket.r.for_any_n(bucket.n)
        } else {
            bucket.r
        };

        // While the partition moves, it has two sets of replicas, and reads switch from the old to the new one at some
        // moment. So the worse set decides. `read_set` serves reads now, and `in_phase` returns the N of each set.
        // Without a move the other set is empty, which yields `Everywhere`.
        let (read_n, other_n) = placement.n.in_phase(placement.phase);
        let in_read_set = Self::among(view, placement.read_set(), read_n, r, holders);
        let in_other_set = Self::among(view, placement.other_set().unwrap_or_default(), other_n, r, holders);
        in_read_set.min(in_other_set)
    }

    /// Returns the visibility for reads that go to one set of replicas.
    fn among(view: &View, replicas: &[NodeId], n: ReplicationFactor, r: ConsistencyLevel, holders: &[NodeId]) -> Self {
        let site_of = |node| site(view.topology(), node);
        // The read quorum that a given coordinator would need. With `local-quorum`, it counts only the replicas in that
        // coordinator's site.
        let quorum_at = |coordinator| Quorum::new(n, r, replicas, site_of, site_of(coordinator));

        // With regions, only reads from this node's region matter, and so only the replicas whose votes they count.
        let has_regions = view.region(view.this()).is_some();
        let regional_quorum = if has_regions { Some(quorum_at(view.this())) } else { None };
        let is_counted = |replica| regional_quorum.as_ref().is_none_or(|quorum| quorum.counts(replica));

        let lacks_write = |replica| !holders.contains(&replica) && is_counted(replica);
        let stale_replicas = || replicas.iter().copied().filter(|&replica| lacks_write(replica));

        // `is_met_by` tells whether the replicas for which the closure is true are a quorum by themselves.
        let can_miss = match &regional_quorum {
            Some(quorum) => quorum.is_met_by(lacks_write),
            // With `local-quorum`, the quorum depends on the coordinator's zone, so try the zone of each stale replica.
            // A coordinator in a zone without replicas uses a majority of N, and needs no check: if the stale replicas
            // are a majority of N, they are also a majority in some zone.
            None => stale_replicas().any(|coordinator| quorum_at(coordinator).is_met_by(lacks_write)),
        };

        if !can_miss {
            Self::Everywhere
        } else if stale_replicas().all(|replica| view.liveness(replica) != Liveness::Up) {
            Self::AmongThoseUp
        } else {
            Self::Partial
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Visibility::{AmongThoseUp, Everywhere, Partial};
    use super::*;
    use rondo_ring::{Layout, Member, PartitionCount, Topology};

    #[test]
    fn a_write_is_visible_once_the_other_replicas_are_no_read_quorum() {
        let members =
            (1..).zip(["a", "a", "b"]).map(|(id, zone)| Member { id: NodeId(id), zone: zone.into(), weight: 1 });
        let layout =
            Layout::bootstrap(members.collect(), PartitionCount::new(8).unwrap(), Bucket::default().n).unwrap();
        let liveness = |node| if node == NodeId(2) { Liveness::Down } else { Liveness::Up };
        let topology = crate::at_highest_version(Topology::fixed(layout.into()));
        let (view, key) = (View::new(NodeId(1), topology, liveness), Key::new("b", "k").unwrap());
        for (r, holders, expected) in [
            ("quorum", &[1, 9][..], Partial),
            ("quorum", &[1, 2], Everywhere),
            ("all", &[3], Everywhere),
            ("one", &[1, 2], Partial),
            ("one", &[1, 3], AmongThoseUp),
            ("one", &[1, 2, 3], Everywhere),
            ("local-quorum", &[1, 2], Partial),
            ("local-quorum", &[1, 3], Everywhere),
        ] {
            let bucket = Bucket { r: r.parse().unwrap(), ..Bucket::default() };
            let holders: Vec<_> = holders.iter().copied().map(NodeId).collect();
            assert_eq!(Visibility::of(&view, &bucket, &key, &holders), expected, "{r} {holders:?}");
        }
    }
}
