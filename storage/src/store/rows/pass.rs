//! A pass over rows in the background. It reads a page, waits for the writes that follow from it, and reads the next.
//! After a failure it pauses and starts over, because it cannot tell which of its writes were lost.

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

    /// Reads one page from the cursor, and queues its writes. An empty page ends the pass.
    fn page(&mut self, store: &Arc<StoreCore>, subject: &Self::Subject, cursor: &mut Cursor) -> Result<(), StoreError>;

    /// Makes the subject of a failed pass due again.
    fn postpone(&mut self, store: &StoreCore, subject: Self::Subject, error: &StoreError);
}

/// The position of a pass.
pub(in crate::store) struct Cursor {
    /// The engine's generation when the pass began. It changes if a write fails (E6).
    pub(in crate::store) generation: u64,
    rows_max: usize,
    /// Where the next page begins. `None` before the first page and after the last.
    next: Option<Vec<u8>>,
    queued: Option<EarlierWrites>,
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
        let rows = store.engine.scan(keyspace, self.next.as_deref().unwrap_or(from), to, self.rows_max)?;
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

    /// Works on the next page. Returns [`Rebuild::Finished`] if no pass is due, and during a pause.
    pub(in crate::store) fn step(&mut self, store: &Arc<StoreCore>) -> Rebuild {
        let now = store.clock.seconds();
        if self.running.is_none() && self.backoff.is_over(now) {
            self.running = self.job.take_due(store).map(|subject| {
                let queued = J::AWAITS_EARLIER_WRITES.then(|| store.writes.in_flight.earlier());
                (subject, Cursor { generation: store.engine.generation(), rows_max: J::PAGE_ROWS, next: None, queued })
            });
        }
        let queued = self.running.as_ref().and_then(|(_, cursor)| cursor.queued);
        if queued.is_some_and(|queued| !store.writes.in_flight.are_done(queued)) {
            return Rebuild::Waiting;
        }
        let Some((subject, mut cursor)) = self.running.take() else { return Rebuild::Finished };
        let page = match store.engine.generation() == cursor.generation {
            true => self.job.page(store, &subject, &mut cursor),
            false => Err(EngineError::Write("a write failed during the pass".into()).into()),
        };
        match page {
            Ok(()) if cursor.next.is_none() => self.backoff = RetrySchedule::default(),
            Ok(()) => {
                self.running = Some((subject, Cursor { queued: Some(store.writes.in_flight.earlier()), ..cursor }))
            }
            Err(error) => {
                self.job.postpone(store, subject, &error);
                self.backoff = self.backoff.longer_up_to(now, J::PAUSE_SECONDS_MAX);
            }
        }
        Rebuild::Advanced
    }
}
