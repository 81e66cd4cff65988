//! Decides whether the change feed pages that some members have returned contain every acknowledged write of a bucket.
//!
//! Each replica records its changes on disk as *entries*, under *stamps* that are close to its wall clock. In one
//! *round*, the feed's reader requests the next page of entries from each member, and then calls `Coverage::of`.
//! Clients get a *resume id* with their events, a stamp after which they can continue later. It may advance only if no
//! write before it is missing, because a client that resumes would never get that write.
//!
//! A write is on W replicas of its partition, so any N − W + 1 of them include one that has it. That many must *vouch*
//! for their pages. A replica vouches if it responds, still has all the requested entries, and is *trusted*, which
//! means that it does not suspect that it has missed writes of the partition.
//!
//! In rare cases a replica has *copies*: rows that it was refilled with, and whose original stamps it does not know.
//! Reading their entries can mean reading the whole partition, so pages normally leave them out. If the other replicas
//! are too few, the reader repeats the round, and asks for the copies too.
//!
//! Too few replicas can have three consequences, from mild to severe:
//!
//! 1. `may_lack_writes`: the pages are used, but the resume id does not advance.
//! 2. `has_too_few_near`: the round fails, and the reader tries again.
//! 3. `has_gap`: waiting cannot help, and clients are told that writes may be missing.
//!
//! For example, with replicas A, B and C and W=2, two must vouch:
//!
//! | pages | result |
//! |---|---|
//! | All three vouch. | The id advances. |
//! | C is absent. | `lacks_replica`: the id advances, but lags. |
//! | C is absent, and B has copies. | `copies` also names the partition. |
//! | B and C are absent. | `may_lack_writes` and `has_too_few_near`: the round fails. |
//! | B and C have lost entries. | `has_gap`, in addition to those two. |

use std::collections::BTreeMap;

use rondo_ring::{NodeId, PartitionId};
use rondo_simulation::mutant;
use rondo_storage::store::feed::FeedPage;

use super::super::Witnesses;

/// The quorums with which the pages must overlap.
pub(super) struct Quorums {
    /// The *near* members, on which this node's reads depend. Usually these are all members. If the bucket reads and
    /// writes with `local-quorum`, they are those of this site. `near.has(node)` tells whether a node is near.
    ///
    /// `near.writes_min` is the fewest *near* replicas that an acknowledged write is on. It decides whether a round
    /// fails, whereas the field `writes_min` below decides whether the resume id advances.
    pub(super) near: Witnesses,
    /// The fewest replicas that an acknowledged write is on, in whichever site it was made. This is the W in N − W + 1.
    pub(super) writes_min: usize,
}

/// What the pages of one round are good for. Each flag is set if it holds for any partition.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Coverage {
    /// So many replicas have lost entries that a write may be missing for good.
    pub(super) has_gap: bool,
    /// Too few near replicas vouch. A read on this node could show a write that the pages lack, so the round has
    /// failed.
    pub(super) has_too_few_near: bool,
    /// Too few replicas vouch, counting all sites. The pages can be used, but the id must not advance, because a
    /// resuming client would then skip the writes that they lack.
    pub(super) may_lack_writes: bool,
    /// A replica has not responded. The resume id then lags (see `reported_upto`).
    pub(super) lacks_replica: bool,
    /// The partitions for which the reader must repeat the round and ask for the copies too, sorted.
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

            // The reader needs all entries after `stamp`, which is, say, 100. The disk has its entries from `since` on,
            // so with a `since` of 120 some are gone. The page reaches `upto`. If that is only 90, the disk's clock is
            // behind, and its new entries get stamps that the reader has already passed.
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

/// Whether the page's replica may have received copies in this partition since the stamp at which the page begins.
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

            // There is a gap if too few replicas are left even when all absent ones return, since those may still have
            // their entries.
            coverage.has_gap |= replicas.len() - counts.lost_entries < needed;
            // `needed` replicas must vouch, and besides, a majority must be trusted. The second rule matters only for a
            // high W. With N=3 and W=3, `needed` is 1, because A alone has every acknowledged write. But a write that
            // has failed can be on B and C only. Reads find it there, so it must be reported too.
            coverage.may_lack_writes |= counts.vouching < needed || counts.trusted < majority;
            coverage.lacks_replica |= counts.responded < replicas.len();

            // The *near* replicas are those that this node's reads depend on, usually all of them. Those that vouch
            // must overlap with each write, but a majority of them always suffices. With N=3 and W=1, for example,
            // `needed` is 3 and `needed_near` is 2. One absent replica then stops the id without failing the round.
            let near = replicas.iter().filter(|replica| quorums.near.has(**replica)).count();
            let needed_near = needed_to_overlap(near, quorums.near.writes_min).min(near / 2 + 1);
            coverage.has_too_few_near |= counts.vouching_near < needed_near;

            if skips_copies {
                continue;
            }
            // Rare: a replica was refilled, and its page leaves out those rows, the *copies*. Say a write is on A and
            // B, A is absent, and B has it only as a copy. Neither B's page nor C's has the write. So the copies are
            // read, unless the replicas without any overlap with each write quorum and with each majority. With N=3
            // that takes two such replicas, for W=2 and also for W=3.
            let needed_without_copies = needed.max(needed_to_overlap(replicas.len(), majority));
            let needs_copies = counts.vouching_without_copies < needed_without_copies;
            if needs_copies && pages.values().any(|page| has_copies(page, partition)) {
                coverage.copies.push(partition);
            }
        }

        coverage
    }

    /// The new resume id: the stamp up to which everything is reported. The result is 0 if the id must not advance.
    ///
    /// The members that responded have been read up to `read_upto`. `write_span_us` is how far apart the stamps of one
    /// acknowledged write can be on its replicas.
    pub(super) fn reported_upto(&self, read_upto: u64, write_span_us: u64) -> u64 {
        if self.may_lack_writes {
            return 0;
        }

        // While a replica is absent, the id stays behind by the time that a write can take. Otherwise, with A, B and C:
        //
        // 1. A stores a write under the stamp 100, and goes away. B and C are read up to 102, which becomes the id.
        // 2. B stores the same write under 105, and the write is acknowledged. C misses it.
        // 3. The client resumes after 102, when A is back and B is away. A and C vouch, but A's entry is before the id,
        //    and C has none. The id then passes 105, and the client never gets the write.
        if self.lacks_replica {
            return read_upto.saturating_sub(write_span_us);
        }

        read_upto
    }
}

#[cfg(test)]
mod tests;
