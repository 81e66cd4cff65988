//! Whether the pages of some members have every acknowledged write of a bucket.
//!
//! A write is on W replicas of its partition, so N − W + 1 of them must vouch for their pages. A replica that has copied rows
//! of the partition without their origins can do so only together with the entries of these copies. They cost as much as the
//! partition holds, so they are read only if the other replicas are too few.
//!
//! A write that was not acknowledged can be on an absent replica alone. A reader learns of it when one of the replicas that it has
//! read gets it. So an id moves only with a majority, and copies are read once a majority may have got the write as a copy.

use std::collections::BTreeMap;

use rondo_ring::{NodeId, PartitionId};
use rondo_simulation::mutant;
use rondo_storage::store::feed::FeedPage;

use super::super::Witnesses;

/// The replicas that a write needs.
pub(super) struct Quorums {
    /// Those of this node's reads. Only these must answer.
    pub(super) near: Witnesses,
    /// How many replicas have every acknowledged write, in whichever site it was made.
    pub(super) writes_min: usize,
}

/// What the pages of one round are good for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Coverage {
    /// So many replicas have lost entries that a write may be missing for good.
    pub(super) has_gap: bool,
    /// A read here could show a write that the pages lack.
    pub(super) is_too_small: bool,
    /// The pages may lack an acknowledged write, so the id must stand still.
    pub(super) may_lack_writes: bool,
    /// A replica has not answered.
    pub(super) lacks_replica: bool,
    /// The partitions whose copies are needed, sorted.
    pub(super) copies: Vec<PartitionId>,
}

impl Coverage {
    /// `stamp` is the one up to which everything was reported before. `replicas` has each partition once, in order.
    pub(super) fn of<'a>(
        replicas: impl Iterator<Item = (PartitionId, &'a [NodeId])>,
        quorums: &Quorums,
        pages: &BTreeMap<NodeId, FeedPage>,
        stamp: u64,
    ) -> Self {
        // A disk whose stamps stay below this one has a wrong clock, and its entries come too late.
        let has_lost = |page: &FeedPage| page.since > stamp || page.upto < stamp;
        let mut all = Self::default();
        for (partition, replicas) in replicas {
            let has = |partitions: &[PartitionId]| partitions.binary_search(&partition).is_ok();
            let count = |counts: &dyn Fn(NodeId, &FeedPage) -> bool| {
                replicas.iter().filter(|replica| pages.get(replica).is_some_and(|page| counts(**replica, page))).count()
            };
            let vouches = |page: &FeedPage| !has_lost(page) && !has(&page.untrusted);
            let needed = |replicas: usize, writes_min: usize| replicas + 1 - writes_min.min(replicas).max(1);
            let near = replicas.iter().filter(|replica| quorums.near.has(**replica)).count();
            let (of_all, of_near) = (needed(replicas.len(), quorums.writes_min), needed(near, quorums.near.writes_min));

            all.has_gap |= replicas.len() - count(&|_, page| has_lost(page)) < of_all;
            all.is_too_small |=
                count(&|replica, page| quorums.near.has(replica) && vouches(page)) < of_near.min(near / 2 + 1);
            let (majority, trusted) = (replicas.len() / 2 + 1, count(&|_, page| !has(&page.untrusted)));
            all.may_lack_writes |= count(&|_, page| vouches(page)) < of_all || trusted < majority;
            all.lacks_replica |= count(&|_, _| true) < replicas.len();
            let needs_copies =
                count(&|_, page| vouches(page) && !has(&page.copied)) < of_all.max(needed(replicas.len(), majority));
            if needs_copies && pages.values().any(|page| has(&page.copied)) && !mutant("reads no copies") {
                all.copies.push(partition);
            }
        }
        all
    }

    /// The stamp up to which everything is reported, if the members that have answered were read up to `read_upto`.
    ///
    /// An absent replica may have stored a write shortly before a second one does. A later reading that lacks the second one
    /// must still find the entry of the first. So the stamp stays behind by the time that a write can take.
    pub(super) fn reported_upto(&self, read_upto: u64, write_span_us: u64) -> u64 {
        match self {
            Self { may_lack_writes: true, .. } => 0,
            Self { lacks_replica: true, .. } => read_upto.saturating_sub(write_span_us),
            Self { .. } => read_upto,
        }
    }
}

#[cfg(test)]
mod tests;
