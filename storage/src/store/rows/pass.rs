//! Runs background work that has to visit many rows, such as reaping, in small steps.
//!
//! A [`Job`] says what to read and what to do with it, and [`PagedPass`] drives the job. A *pass* is one run over all
//! rows of a subject, such as a partition. For a partition with 300 rows, the calls of `step` do this:
//!
//! 1. Begin the pass. The job reads a *page* of 256 rows, and queues its writes for them.
//! 2. Do nothing, as long as those writes are not done.
//! 3. The job reads the other 44 rows, and queues its writes, which are awaited likewise.
//! 4. The job reads an empty page, which ends the pass.
//!
//! After a failure there is a pause, and the pass starts over, because it cannot tell which of its writes were lost.

use std::sync::Arc;

use super::in_flight::EarlierWrites;
use crate::engine::{EngineError, Keyspace, Rows};
use crate::store::recovery::backoff::RetrySchedule;
use crate::store::{Rebuild, StoreCore, StoreError};

/// What a [`PagedPass`] looks for, and what it does with the rows.
pub(in crate::store) trait Job {
    /// What one pass is about, such as a partition.
    type Subject;
    /// The number of rows per step.
    const PAGE_ROWS: usize = 256;
    /// The pause after a failure doubles up to this length.
    const PAUSE_SECONDS_MAX: u64 = 10;
    /// Whether the first page must show the writes that are still queued when the pass begins.
    const AWAITS_EARLIER_WRITES: bool = false;

    /// Takes the subject of the next pass, if one is due.
    fn take_due(&mut self, store: &StoreCore) -> Option<Self::Subject>;

    /// Reads one page with `Cursor::read`, and queues its writes. The pass ends if the cursor then has no next page.
    fn page(&mut self, store: &Arc<StoreCore>, subject: &Self::Subject, cursor: &mut Cursor) -> Result<(), StoreError>;

    /// Makes the subject of a failed pass due again.
    fn postpone(&mut self, store: &StoreCore, subject: Self::Subject, error: &StoreError);
}

/// The position of a pass.
pub(in crate::store) struct Cursor {
    /// The engine's generation when the pass began. It changes if a write fails (E6). This is not the generation of a
    /// bucket.
    pub(in crate::store) generation: u64,
    rows_max: usize,
    /// Where the next page begins. `None` before the first page and after the last.
    next: Option<Vec<u8>>,
    /// The writes that must be done before the next page is read: those that were in flight when the last page ended.
    awaited_writes: Option<EarlierWrites>,
}

impl Cursor {
    /// Whether no page was read yet.
    pub(in crate::store) fn is_at_start(&self) -> bool {
        self.next.is_none()
    }

    /// Reads the next page of the rows from `from` up to, but without, `to`.
    pub(in crate::store) fn read(
        &mut self,
        store: &StoreCore,
        keyspace: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<Rows, EngineError> {
        let start = self.next.as_deref().unwrap_or(from);
        let rows = store.engine.scan(keyspace, start, to, self.rows_max)?;

        // Appending a zero byte gives the smallest key after the last one. An empty page leaves `None`.
        self.next = rows.last().map(|(last, _)| [last, &[0][..]].concat());
        Ok(rows)
    }
}

/// Runs the passes of a job, one after the other.
pub(in crate::store) struct PagedPass<J: Job> {
    job: J,
    running: Option<(J::Subject, Cursor)>,
    backoff: RetrySchedule,
}

impl<J: Job> PagedPass<J> {
    pub(in crate::store) fn new(job: J) -> Self {
        Self { job, running: None, backoff: RetrySchedule::default() }
    }

    /// Works on the next page. The result, despite its type's name, only says when to call again:
    ///
    /// - `Advanced`: at once. A page was handled, or the pass has failed.
    /// - `Waiting`: a little later. The writes that the next page must see are not done.
    /// - [`Rebuild::Finished`]: not for now. No pass is due, or the pause after a failure is not over.
    pub(in crate::store) fn step(&mut self, store: &Arc<StoreCore>) -> Rebuild {
        let now = store.clock.seconds();
        if self.running.is_none() && self.backoff.is_over(now) {
            self.begin_due_pass(store);
        }

        if let Some((_, cursor)) = &self.running
            && let Some(awaited_writes) = cursor.awaited_writes
            && !store.writes.in_flight.are_done(awaited_writes)
        {
            return Rebuild::Waiting;
        }

        let Some((subject, mut cursor)) = self.running.take() else { return Rebuild::Finished };
        // The engine's generation changes when any write fails. That write may have been one of this pass.
        let result = if store.engine.generation() == cursor.generation {
            self.job.page(store, &subject, &mut cursor)
        } else {
            Err(EngineError::Write("a write failed during the pass".into()).into())
        };

        match result {
            // The pass is complete, so it is not put back into `running`.
            Ok(()) if cursor.next.is_none() => self.backoff = RetrySchedule::default(),
            Ok(()) => {
                cursor.awaited_writes = Some(store.writes.in_flight.earlier());
                self.running = Some((subject, cursor));
            }
            Err(error) => {
                self.job.postpone(store, subject, &error);
                self.backoff = self.backoff.longer_up_to(now, J::PAUSE_SECONDS_MAX);
            }
        }
        Rebuild::Advanced
    }

    /// Begins the job's next pass, if one is due.
    fn begin_due_pass(&mut self, store: &StoreCore) {
        let Some(subject) = self.job.take_due(store) else { return };

        let awaited_writes = if J::AWAITS_EARLIER_WRITES { Some(store.writes.in_flight.earlier()) } else { None };
        let generation = store.engine.generation();
        self.running = Some((subject, Cursor { generation, rows_max: J::PAGE_ROWS, next: None, awaited_writes }));
    }
}
