//! Whether reads show a write that only some of its replicas have.

use rondo_ring::{Liveness, NodeId, ReplicationFactor, View};
use rondo_storage::Key;

use crate::bucket::Bucket;
use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::quorum::Quorum;
use crate::sites::site;

/// Whether a read with the bucket's own R shows a write, whichever node coordinates it. In a cluster with regions, these
/// are the nodes of this node's region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Visibility {
    /// A read can miss it.
    Partial,
    /// A read can miss it, but only replicas that are not up lack it.
    AmongThoseUp,
    /// The replicas that lack it cannot answer a read by themselves.
    Everywhere,
}

impl Visibility {
    /// The visibility of a write that the `holders` have. While the partition moves, it is the lower one of its old and its
    /// new replicas, because reads change from these to those. If the bucket keeps its changes, a write that one lost disk could
    /// take back stays partial.
    pub fn of(view: &View, bucket: &Bucket, key: &Key, holders: &[NodeId]) -> Self {
        let placement = view.placement(key.token(), view.replication(key.bucket(), bucket.first_n()));
        let r = match bucket.r {
            _ if bucket.is_linearizable() => ConsistencyLevel::Quorum,
            r if placement.n == bucket.n.into() => r,
            r => r.for_any_n(bucket.n),
        };
        let (read_n, other_n) = placement.n.in_phase(placement.phase);
        let settled = || {
            let (topology, level) = (view.topology(), (LevelUse::Read, bucket.follower_quorum()));
            Quorum::of(topology, &placement, level, site(topology, view.this()))
        };
        if bucket.keep_changes.is_some() && !settled().is_met_by(|replica| holders.contains(&replica)) {
            return Self::Partial;
        }
        let among = |n, replicas| Self::among(view, (n, r), replicas, holders);
        among(read_n, placement.read_set()).min(among(other_n, placement.other_set().unwrap_or_default()))
    }

    fn among(
        view: &View,
        (n, r): (ReplicationFactor, ConsistencyLevel),
        replicas: &[NodeId],
        holders: &[NodeId],
    ) -> Self {
        let site_of = |node| site(view.topology(), node);
        let votes_at = |reader| Quorum::new(n, r, replicas, site_of, site_of(reader));
        let own = view.region(view.this()).map(|_| votes_at(view.this()));
        let lacks = |replica| !holders.contains(&replica) && own.as_ref().is_none_or(|votes| votes.counts(replica));
        let lacking = || replicas.iter().copied().filter(|&replica| lacks(replica));
        let can_miss = match &own {
            Some(votes) => votes.is_met_by(lacks),
            // If these are a majority of N, they are also one in some zone. So zones without replicas need no check.
            None => lacking().any(|reader| votes_at(reader).is_met_by(lacks)),
        };
        if !can_miss {
            Self::Everywhere
        } else if lacking().all(|replica| view.liveness(replica) != Liveness::Up) {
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
