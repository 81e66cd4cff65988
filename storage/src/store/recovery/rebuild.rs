//! Background work after a start or after damage, page by page, while the store serves: reading engines that were moved
//! aside, rewriting names, building Merkle trees, dropping expired values, and reaping dead rows.

use std::collections::BTreeMap;

use super::name_index::NameIndexRepair;
use super::quarantine::QuarantineReader;
use crate::store::feed::{NoteExpiries, Tidy};
use crate::store::partitions::merkle::ScannedPage;
use crate::store::partitions::summary::{Content, Summary};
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

/// A page that waits for the writes that began before it was read.
#[derive(Debug)]
struct PendingScan {
    page: ScannedPage,
    earlier: EarlierWrites,
}

/// The progress of all background work. Requests never touch it.
pub(in crate::store) struct Passes {
    quarantine: QuarantineReader,
    names: PagedPass<NameIndexRepair>,
    sweep: PagedPass<Sweep>,
    /// The second in which troubled keys are reviewed next.
    review_due: u64,
    digests: Option<PendingScan>,
    expiry: PagedPass<Expiry>,
    reaping: PagedPass<Reaping>,
    kept_expiries: PagedPass<NoteExpiries>,
    change_feed: PagedPass<Tidy>,
}

impl Passes {
    pub(in crate::store) fn new(sweep: Sweep) -> Self {
        Self {
            quarantine: QuarantineReader::default(),
            names: PagedPass::new(NameIndexRepair),
            sweep: PagedPass::new(sweep),
            review_due: 0,
            digests: None,
            expiry: PagedPass::new(Expiry::default()),
            reaping: PagedPass::new(Reaping),
            kept_expiries: PagedPass::new(NoteExpiries::default()),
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
            |passes, store| store.recovery().digest_step(&mut passes.digests),
            |passes, store| store.recovery().review_step(&mut passes.review_due),
            |passes, store| passes.kept_expiries.step(&store.core),
            |passes, store| passes.expiry.step(&store.core),
            |passes, store| passes.reaping.step(&store.core),
            |passes, store| passes.change_feed.step(&store.core),
        ];
        let mut results = steps.iter().map(|step| step(&mut passes, self.store));
        results.find(|result| *result != Rebuild::Finished).unwrap_or(Rebuild::Finished)
    }

    fn digest_step(&self, waiting: &mut Option<PendingScan>) -> Rebuild {
        let Some(serving) = self.core.serving.get() else { return Rebuild::Waiting };
        if self.core.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.flushed_trees.replay_step(&serving.trees)) {
            return Rebuild::Advanced;
        }
        if waiting.is_none() {
            let now = self.core.clock.seconds();
            let Some((partition, after)) = serving.trees.begin_page(now) else { return Rebuild::Finished };
            let Some(page) = self.read_page(serving.trees.partitions(), partition, &after) else {
                serving.trees.fail(partition, now);
                return Rebuild::Advanced;
            };
            *waiting = Some(PendingScan { page, earlier: self.core.writes.in_flight.earlier() });
        }
        match waiting.take() {
            Some(ready) if self.core.writes.in_flight.are_done(ready.earlier) => {
                serving.trees.count_page(ready.page);
                Rebuild::Advanced
            }
            unready => {
                *waiting = unready;
                Rebuild::Waiting
            }
        }
    }

    /// Reads a page of rows. `None` if the engine cannot read it. A damaged envelope is left out. The tree then differs
    /// from those of the other replicas, so anti-entropy repairs the row.
    fn read_page(
        &self,
        partitions: rondo_ring::PartitionCount,
        partition: rondo_ring::PartitionId,
        after: &[u8],
    ) -> Option<ScannedPage> {
        let (first, last) = partitions.tokens(partition);
        let (from, to) = scan::bounds(first, last, Some(after).filter(|after| !after.is_empty()));
        let rows = match self.core.engine.scan_summaries(&from, to.as_deref(), PAGE_ROWS) {
            Ok(rows) => rows,
            Err(error) => {
                tracing::warn!(partition = partition.0, %error, "this partition has no digest until a scan succeeds");
                return None;
            }
        };
        let upto = rows.last().map(|(row, _)| row.clone());
        let mut counters: BTreeMap<ActorId, u64> = BTreeMap::new();
        let digest = |(row, scanned): (_, _)| match Summary::of(&scanned) {
            Some(summary) => {
                for (actor, counter) in summary.counters {
                    let highest = counters.entry(actor).or_default();
                    *highest = counter.max(*highest);
                }
                match summary.content {
                    Content::Nothing => self.core.add_dead_row(&row),
                    Content::Value => {}
                    Content::Intent => self.core.add_entry(intent_row(&row)),
                }
                Some((row, summary.digest))
            }
            None => {
                self.core.counters.note_damage();
                None
            }
        };
        let rows = rows.into_iter().filter_map(digest).collect();
        Some(ScannedPage { partition, rows, counters: counters.into_iter().collect(), upto })
    }
}
