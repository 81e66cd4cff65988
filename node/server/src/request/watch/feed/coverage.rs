//! Decides whether the change feed pages that some members have returned contain every acknowledged write of a bucket.
//!
//! The feed's reader requests one page from each member in a *round*, and then calls `Coverage::of`. A page has
//! *entries*: a replica's records of changes, each under a *stamp* that is close to its wall clock. The result decides
//! whether the *id*, the stamp from which a client can resume, may advance.
//!
//! A write is on W replicas of its partition, so any N − W + 1 of them include one that has it. That many must *vouch*
//! for their pages. A replica does so unless it has lost entries, or says that it may lack writes of the partition.
//!
//! A replica may have received rows from another replica as *copies*, without the stamps of their original changes. Its
//! ordinary pages leave those out, so it can vouch only if the entries of the copies are read too. That costs as much
//! as the partition holds, so it is done only if the other replicas are too few.
//!
//! A write that was not acknowledged can be on an absent replica alone. A reader learns of it when it reaches one of
//! the replicas that the reader has read. So an id advances only with a majority, and copies are read as soon as a
//! majority may have got the write as a copy.

use std::collections::BTreeMap;

use rondo_ring::{NodeId, PartitionId};
use rondo_simulation::mutant;
use rondo_storage::store::feed::FeedPage;

use super::super::Witnesses;

/// The quorums with which the pages must overlap.
pub(super) struct Quorums {
    /// The *near* members, on which this node's reads depend: with `local-quorum`, those of its site. Only these must
    /// respond.
    pub(super) near: Witnesses,
    /// The fewest replicas that an acknowledged write is on, in whichever site it was made.
    pub(super) writes_min: usize,
}

/// What the pages of one round are good for. Each flag is set if it holds for any partition.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Coverage {
    /// So many replicas have lost entries that a write may be missing for good.
    pub(super) has_gap: bool,
    /// A read on this node could show a write that the pages lack, so the round has failed.
    pub(super) is_too_small: bool,
    /// The pages may lack an acknowledged write, so the id must stand still.
    pub(super) may_lack_writes: bool,
    /// A replica has not responded.
    pub(super) lacks_replica: bool,
    /// The partitions whose copies are needed, sorted.
    pub(super) copies: Vec<PartitionId>,
}

/// Counts of the replicas of one partition, by what their pages say.
#[derive(Default)]
struct PageCounts {
    responded: usize,
    /// Those that have lost entries which the reader has yet to read.
    lost_entries: usize,
    /// Those that do not say that they may lack writes of the partition.
    trusted: usize,
    /// Those that are trusted and have lost no entries.
    vouching: usize,
    /// Those that vouch, and on which this node's reads depend.
    vouching_near: usize,
    /// Those that vouch without the need to read their copies.
    vouching_without_copies: usize,
}

impl PageCounts {
    fn of(
        partition: PartitionId,
        replicas: &[NodeId],
        near: &Witnesses,
        pages: &BTreeMap<NodeId, FeedPage>,
        stamp: u64,
    ) -> Self {
        let mut counts = Self::default();
        for replica in replicas {
            let Some(page) = pages.get(replica) else { continue };

            // `since > stamp` means that the disk no longer has all entries after `stamp`. `upto < stamp` means that
            // its clock is behind: its new entries get stamps that the reader has already passed.
            let has_lost_entries = page.since > stamp || page.upto < stamp;
            let is_trusted = page.untrusted.binary_search(&partition).is_err();

            counts.responded += 1;
            counts.lost_entries += usize::from(has_lost_entries);
            counts.trusted += usize::from(is_trusted);

            if is_trusted && !has_lost_entries {
                counts.vouching += 1;
                counts.vouching_near += usize::from(near.has(*replica));
                counts.vouching_without_copies += usize::from(!has_copies(page, partition));
            }
        }
        counts
    }
}

fn has_copies(page: &FeedPage, partition: PartitionId) -> bool {
    page.copied.binary_search(&partition).is_ok()
}

/// How many out of `replicas` must be read to find each write that is on `writes_min` of them: N − W + 1.
fn needed_to_overlap(replicas: usize, writes_min: usize) -> usize {
    replicas + 1 - writes_min.min(replicas).max(1)
}

impl Coverage {
    /// Evaluates the pages of one round. Everything up to `stamp` has been reported before. `partitions` has each
    /// partition once, in order, with its replicas.
    pub(super) fn of<'a>(
        partitions: impl Iterator<Item = (PartitionId, &'a [NodeId])>,
        quorums: &Quorums,
        pages: &BTreeMap<NodeId, FeedPage>,
        stamp: u64,
    ) -> Self {
        let skips_copies = mutant("reads no copies");
        let mut coverage = Self::default();

        for (partition, replicas) in partitions {
            let counts = PageCounts::of(partition, replicas, &quorums.near, pages, stamp);
            let majority = replicas.len() / 2 + 1;
            let needed = needed_to_overlap(replicas.len(), quorums.writes_min);

            // An absent replica may still have its entries, so it is no reason for a gap.
            coverage.has_gap |= replicas.len() - counts.lost_entries < needed;
            coverage.may_lack_writes |= counts.vouching < needed || counts.trusted < majority;
            coverage.lacks_replica |= counts.responded < replicas.len();

            // The round fails unless the near replicas that vouch overlap with each write, or are at least a majority.
            let near = replicas.iter().filter(|replica| quorums.near.has(**replica)).count();
            let needed_near = needed_to_overlap(near, quorums.near.writes_min).min(near / 2 + 1);
            coverage.is_too_small |= counts.vouching_near < needed_near;

            if skips_copies {
                continue;
            }
            // Two conditions apply. The replicas that vouch without copies must overlap with each write quorum. They
            // must also overlap with each majority, or a majority could hold a write only as copies, and the reader
            // would miss it.
            let needed_without_copies = needed.max(needed_to_overlap(replicas.len(), majority));
            let needs_copies = counts.vouching_without_copies < needed_without_copies;
            if needs_copies && pages.values().any(|page| has_copies(page, partition)) {
                coverage.copies.push(partition);
            }
        }

        coverage
    }

    /// The stamp up to which everything is reported, if the members that responded have been read up to `read_upto`.
    /// `write_span_us` is how far apart the stamps of one acknowledged write can be on its replicas. The result is 0 if
    /// the id must not advance.
    pub(super) fn reported_upto(&self, read_upto: u64, write_span_us: u64) -> u64 {
        if self.may_lack_writes {
            return 0;
        }

        // While a replica is absent, the stamp stays behind by the time that a write can take. Otherwise:
        //
        // 1. Replica A stores a write, and goes away. The reader's id passes the stamp of that entry.
        // 2. Replica B stores the same write under a later stamp, and the write is acknowledged.
        // 3. The client resumes while A is back and B is away, and finds neither entry.
        if self.lacks_replica {
            return read_upto.saturating_sub(write_span_us);
        }

        read_upto
    }
}

#[cfg(test)]
mod tests;
