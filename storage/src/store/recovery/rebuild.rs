//! Background work after a start or after damage, page by page, while the store serves: reading engines that were moved
//! aside, rewriting names, building Merkle trees, dropping expired values, and reaping dead rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store::partitions::merkle::ScannedPage;
use crate::store::partitions::summary::Summary;
use crate::store::rows::in_flight::EarlierWrites;
use crate::store::{Inner, Recovery, scan};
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
pub(in crate::store) struct PendingScan {
    page: ScannedPage,
    earlier: EarlierWrites,
}

impl Recovery<'_> {
    /// Performs one step of background work, on a thread that may wait for the disk: reads engines that were moved
    /// aside, then rewrites damaged names, builds missing Merkle trees, drops expired values, and reaps dead rows. Call
    /// it after [`begin`](crate::store::Store::begin) until it is finished, and from time to time later.
    pub fn rebuild(&self) -> Rebuild {
        let steps = [
            Inner::read_back_step,
            Inner::name_index_step,
            Inner::sweep_step,
            Inner::digest_step,
            Inner::expiry_step,
            Inner::reap_step,
        ];
        for step in steps {
            match step(self.inner) {
                Rebuild::Finished => {}
                unfinished => return unfinished,
            }
        }
        Rebuild::Finished
    }
}

impl Inner {
    fn digest_step(self: &Arc<Self>) -> Rebuild {
        let (Some(serving), Some(mut waiting)) = (self.serving.get(), self.rebuild.try_lock()) else {
            return Rebuild::Waiting;
        };
        if waiting.is_none() {
            let now = self.seconds.now();
            let Some((partition, after)) = serving.trees.begin_page(now) else { return Rebuild::Finished };
            let Some(page) = self.read_page(serving.trees.partitions(), partition, &after) else {
                serving.trees.fail(partition, now);
                return Rebuild::Advanced;
            };
            *waiting = Some(PendingScan { page, earlier: self.in_flight.earlier() });
        }
        match waiting.take() {
            Some(ready) if self.in_flight.are_done(ready.earlier) => {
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
    /// from those of the other owners, so anti-entropy repairs the row.
    fn read_page(
        &self,
        partitions: rondo_ring::PartitionCount,
        partition: rondo_ring::PartitionId,
        after: &[u8],
    ) -> Option<ScannedPage> {
        let (first, last) = partitions.tokens(partition);
        let (from, to) = scan::bounds(first, last, Some(after).filter(|after| !after.is_empty()));
        let rows = match self.engine.scan_summaries(&from, to.as_deref(), PAGE_ROWS) {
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
                if !summary.has_value {
                    self.add_dead_row(&row);
                }
                Some((row, summary.digest))
            }
            None => {
                self.counters.note_damage();
                None
            }
        };
        let rows = rows.into_iter().filter_map(digest).collect();
        Some(ScannedPage { partition, rows, counters: counters.into_iter().collect(), upto })
    }
}
