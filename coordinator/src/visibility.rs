//! Decides whether reads already show a write that only some of its replicas have.
//!
//! A watch learns of a write from each replica separately. It holds back its event until the write is visible, so that
//! a client that reads the key in response to the event finds the write. A read can miss a write exactly if the
//! replicas that lack the write make up a read quorum by themselves. With N=3 and R=2, a read can miss a write that one
//! replica has, but not a write that two have.
//!
//! That is the whole rule, and `among` applies it. The rest of the file works out which replicas and which quorum are
//! meant in the rarer cases: a bucket with a change feed, a change of N, a moving partition, and `local-quorum` reads.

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
        // `bucket.n` is the N that the operator has asked for. The N in force comes from the topology, which records
        // the changes since the bucket's creation (`first_n`). It is a pair, before and after: (3, 3) usually, and (3,
        // 5) during a *resize* from 3 to 5.
        let replication = view.replication(key.bucket(), bucket.first_n());
        let placement = view.placement(key.token(), replication);

        // A change feed must not report a write that the loss of one disk could undo. So in a bucket with a feed, the
        // holders must also be a majority, whatever R is. `follower_quorum` is that level: a majority of all replicas,
        // or of those in this node's site (its region or zone) if the bucket's requests stay there.
        if bucket.keep_changes.is_some() {
            let topology = view.topology();
            let level = (LevelUse::Read, bucket.follower_quorum());
            let quorum = Quorum::of(topology, &placement, level, site(topology, view.this()));
            if !quorum.is_met_by(|replica| holders.contains(&replica)) {
                return Self::Partial;
            }
        }

        // `placement.n` is the pair in force. For `bucket.n` = 5, `into` gives (5, 5), so they differ until the resize
        // has ended.
        let is_resizing = placement.n != bucket.n.into();
        let r = if bucket.is_linearizable() {
            ConsistencyLevel::Quorum
        } else if is_resizing {
            // Reads then use an R that suits both sizes. For example, R=2 with N=3 becomes `quorum`.
            bucket.r.for_any_n(bucket.n)
        } else {
            bucket.r
        };

        // While the partition moves, it has an old and a new set of replicas. Reads switch from one to the other at
        // some moment, so the write must be visible in both. `read_set` is the one that serves reads now, and
        // `in_phase` returns its N first.
        //
        // Usually nothing moves. The other set is then empty, which yields `Everywhere`, and `min` ignores it.
        let (read_n, other_n) = placement.n.in_phase(placement.phase);
        let in_read_set = Self::among(view, placement.read_set(), read_n, r, holders);
        let in_other_set = Self::among(view, placement.other_set().unwrap_or_default(), other_n, r, holders);
        in_read_set.min(in_other_set)
    }

    /// Returns the visibility for reads that go to one set of replicas.
    fn among(view: &View, replicas: &[NodeId], n: ReplicationFactor, r: ConsistencyLevel, holders: &[NodeId]) -> Self {
        let site_of = |node| site(view.topology(), node);
        // The read quorum that a given coordinator would need. It is the same for all coordinators, except with
        // `local-quorum`, which counts only the replicas in the coordinator's site (its region, or its zone if there
        // are no regions).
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
            // Without regions, a read from any zone matters. It is enough to try each stale replica as the coordinator,
            // because with `local-quorum` the other coordinators add nothing:
            //
            // - One in a zone whose replicas all have the write finds it.
            // - One in a zone without replicas reads a majority of all N. If the stale replicas are such a majority,
            //   they are also a majority in some zone, which is tried here.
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
