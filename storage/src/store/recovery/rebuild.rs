//! Schedules the store's background work, which runs page by page while the store serves. The node calls
//! [`Recovery::rebuild`] in a loop, and each call does one step of the most urgent task that has work. [`Passes`] lists
//! the tasks.
//!
//! One task is also implemented here: building the missing Merkle trees by scanning their partitions.
//!
//! Each partition has a Merkle tree of its rows' digests, which anti-entropy compares between replicas. A *page* is the
//! rows that one step reads. A `PagedPass` runs a task over many rows, and remembers its position between steps.

use std::collections::BTreeMap;

use rondo_ring::{PartitionCount, PartitionId};

use super::name_index::NameIndexRepair;
use super::quarantine::QuarantineReader;
use crate::store::feed::{NoteExpiries, Tidy};
use crate::store::partitions::merkle::ScannedPage;
use crate::store::partitions::summary::{Content, ScanFacts};
use crate::store::reclaim::{expiry::Expiry, reap::Reaping, sweep::Sweep};
use crate::store::rows::in_flight::EarlierWrites;
use crate::store::rows::index::intent_row;
use crate::store::rows::pass::PagedPass;
use crate::store::{Recovery, Store, scan};
use crate::versions::ActorId;

/// The maximum number of rows per page. The engine may end a page earlier because of its size.
const PAGE_ROWS: usize = 1_024;

/// The result of a step of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rebuild {
    /// Nothing more can be done for now.
    Finished,
    /// One step is done. Call again.
    Advanced,
    /// Writes that were queued earlier are not done yet. Call again a little later.
    Waiting,
}

/// A page of the scan for a Merkle tree. It is added to the tree once the writes that had begun when it was read are
/// done.
#[derive(Debug)]
struct PendingScan {
    page: ScannedPage,
    earlier: EarlierWrites,
}

/// The progress of all background work, most urgent first. Requests never touch it.
pub(in crate::store) struct Passes {
    /// Merges the readable rows of damaged engines that were moved aside.
    quarantine: QuarantineReader,
    /// Repairs damaged ranges of the names index, which has the keys in byte order for listings.
    names: PagedPass<NameIndexRepair>,
    /// Removes the rows of a bucket's ended generations, which were written before its mode changed.
    sweep: PagedPass<Sweep>,
    /// Builds missing Merkle trees.
    tree_scan: Option<PendingScan>,
    /// The second in which very large and undecodable rows are reviewed next.
    review_due: u64,
    /// Adds expiries to the change feeds.
    feed_expiries: PagedPass<NoteExpiries>,
    /// Drops expired values.
    expiry: PagedPass<Expiry>,
    /// Removes the rows of deleted and expired objects.
    reaping: PagedPass<Reaping>,
    /// Removes old entries from the change feeds.
    change_feed: PagedPass<Tidy>,
}

impl Passes {
    pub(in crate::store) fn new(sweep: Sweep) -> Self {
        Self {
            quarantine: QuarantineReader::default(),
            names: PagedPass::new(NameIndexRepair),
            sweep: PagedPass::new(sweep),
            tree_scan: None,
            review_due: 0,
            feed_expiries: PagedPass::new(NoteExpiries::default()),
            expiry: PagedPass::new(Expiry::default()),
            reaping: PagedPass::new(Reaping),
            change_feed: PagedPass::new(Tidy::default()),
        }
    }
}

impl Recovery<'_> {
    /// Performs one step of background work, on a thread that may wait for the disk: reads engines that were moved
    /// aside, then rewrites damaged names, builds missing Merkle trees, drops expired values, and reaps dead rows. Call
    /// it after [`begin`](crate::store::Store::begin) until it is finished, and from time to time later.
    pub fn rebuild(&self) -> Rebuild {
        let Some(mut passes) = self.store.passes.try_lock() else { return Rebuild::Waiting };

        let steps: [fn(&mut Passes, &Store) -> Rebuild; _] = [
            |passes, store| passes.quarantine.step(store),
            |passes, store| passes.names.step(&store.core),
            |passes, store| passes.sweep.step(&store.core),
            |passes, store| store.recovery().tree_step(&mut passes.tree_scan),
            |passes, store| store.recovery().review_step(&mut passes.review_due),
            |passes, store| passes.feed_expiries.step(&store.core),
            |passes, store| passes.expiry.step(&store.core),
            |passes, store| passes.reaping.step(&store.core),
            |passes, store| passes.change_feed.step(&store.core),
        ];

        // A task gets its turn only if all earlier tasks have nothing to do.
        for step in steps {
            let result = step(&mut passes, self.store);
            if result != Rebuild::Finished {
                return result;
            }
        }
        Rebuild::Finished
    }

    /// Takes one step towards complete Merkle trees.
    fn tree_step(&self, pending: &mut Option<PendingScan>) -> Rebuild {
        // `serving` has the state of each partition. It is unset until the store begins to serve.
        let Some(serving) = self.core.serving.get() else { return Rebuild::Waiting };

        // Trees that were restored from the engine's last flush first catch up with the writes since that flush.
        if let Some(lifecycle) = &self.core.lifecycle
            && lifecycle.flushed_trees.replay_step(&serving.trees)
        {
            return Rebuild::Advanced;
        }

        let scan = match pending.take() {
            Some(scan) => scan,
            None => {
                let now = self.core.clock.seconds();
                // The trees choose a partition that needs a scan, and name the last row that was scanned in it.
                let Some((partition, after)) = serving.trees.begin_page(now) else { return Rebuild::Finished };
                let Some(page) = self.read_page(serving.trees.partitions(), partition, &after) else {
                    serving.trees.fail(partition, now);
                    return Rebuild::Advanced;
                };
                PendingScan { page, earlier: self.core.writes.in_flight.earlier() }
            }
        };

        if !self.core.writes.in_flight.are_done(scan.earlier) {
            *pending = Some(scan);
            return Rebuild::Waiting;
        }
        serving.trees.count_page(scan.page);
        Rebuild::Advanced
    }

    /// Reads the digests of the partition's rows that follow the row `after`, which is empty for the first page.
    /// Returns `None` if the engine cannot read them.
    fn read_page(&self, partitions: PartitionCount, partition: PartitionId, after: &[u8]) -> Option<ScannedPage> {
        let (first_token, last_token) = partitions.tokens(partition);
        let after = if after.is_empty() { None } else { Some(after) };
        let (from, to) = scan::bounds(first_token, last_token, after);

        let rows = match self.core.engine.scan_summaries(&from, to.as_deref(), PAGE_ROWS) {
            Ok(rows) => rows,
            Err(error) => {
                tracing::warn!(partition = partition.0, %error, "this partition has no digest until a scan succeeds");
                return None;
            }
        };
        let upto = rows.last().map(|(row, _)| row.clone());

        // Besides the digests, the page reports the highest dot counter of each storage instance in its rows.
        let mut digests = Vec::with_capacity(rows.len());
        let mut highest_counters: BTreeMap<ActorId, u64> = BTreeMap::new();
        for (row, scanned) in rows {
            // A damaged envelope is left out. The tree then differs from those of the other replicas, so anti-entropy
            // repairs the row.
            let Some(summary) = ScanFacts::of(&scanned) else {
                self.core.counters.note_damage();
                continue;
            };

            for (actor, counter) in summary.counters {
                let highest = highest_counters.entry(actor).or_default();
                *highest = counter.max(*highest);
            }

            // The scan also restores missing entries in the indexes of dead rows and of transaction intents.
            match summary.content {
                // A dead row has only deleted or expired versions. Its entry lets reaping find it.
                Content::Nothing => self.core.add_dead_row(&row),
                Content::Value => {}
                Content::Intent => self.core.add_entry(intent_row(&row)),
            }

            digests.push((row, summary.digest));
        }

        Some(ScannedPage { partition, rows: digests, counters: highest_counters.into_iter().collect(), upto })
    }
}
