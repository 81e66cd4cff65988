//! The log syncer thread, which does the timed work around the commit log so that the writer thread does not have to:
//! - It syncs writes with [`Durability::Interval`](crate::Durability::Interval) within `sync_interval_ms`.
//! - It prepares the log's next file (*segment*) before the writer needs it.
//! - It tells the writer when the engine is idle, and passes on other threads' requests for a flush.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use crate::disk::core::Core;
use crate::disk::writer::Command;

/// Maximum time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The engine is idle after this time without a write.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// Delay before the next attempt after the disk refused a segment.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Runs until the writer ends and drops the sender of `wakeups`.
pub(in crate::disk) fn run(core: &Core, wakeups: &Receiver<()>, writer: &Sender<Command>) {
    let mut syncer = LogSyncer::new(core);

    loop {
        match wakeups.recv_timeout(syncer.time_to_sleep()) {
            Ok(()) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }

        syncer.sync_if_due();
        syncer.prepare_next_segment();
        syncer.check_idle(writer);
        forward_flush_requests(core, writer);
    }
}

/// Passes requests for a flush to the writer. A request is dropped if the writer's queue is full. The background
/// threads repeat theirs later.
fn forward_flush_requests(core: &Core, writer: &Sender<Command>) {
    if core.wants_flush.swap(false, Ordering::Relaxed) {
        let _ = writer.try_send(Command::Flush);
    }
    if core.wants_smaller_flush.swap(false, Ordering::Relaxed) {
        // The pending flush does not fit on the disk. The writer adds the newest memtables to it, because their deletes
        // cancel older rows and so make it smaller.
        let _ = writer.try_send(Command::ShrinkFlush);
    }
}

/// Measures the time since the last write.
struct IdleTimer {
    /// The sequence number of the last batch that the syncer has noticed.
    published: u64,
    /// When the syncer noticed that batch.
    since: Instant,
    /// True if the writer has been told that nothing was written after that batch.
    is_notified: bool,
}

impl IdleTimer {
    fn new() -> Self {
        Self { published: 0, since: Instant::now(), is_notified: true }
    }
}

struct LogSyncer<'a> {
    core: &'a Core,
    /// When the syncer learnt of the oldest write that it has not synced yet.
    unsynced_since: Option<Instant>,
    /// True while more steps are needed to prepare the next segment.
    is_preparing: bool,
    /// No segment is prepared before this time. A failure moves it into the future.
    prepare_after: Instant,
    idle: IdleTimer,
}

impl<'a> LogSyncer<'a> {
    fn new(core: &'a Core) -> Self {
        Self { core, unsynced_since: None, is_preparing: true, prepare_after: Instant::now(), idle: IdleTimer::new() }
    }

    fn sync_interval(&self) -> Duration {
        Duration::from_millis(self.core.options.sync_interval_ms)
    }

    /// Returns how long the thread may sleep if nothing wakes it.
    fn time_to_sleep(&self) -> Duration {
        if self.is_preparing {
            return Duration::ZERO;
        }
        let Some(unsynced_since) = self.unsynced_since else { return CHECK_INTERVAL };

        let until_sync = self.sync_interval().saturating_sub(unsynced_since.elapsed());
        until_sync.min(CHECK_INTERVAL)
    }

    /// Syncs the log if a write has waited for the whole sync interval.
    fn sync_if_due(&mut self) {
        // The writer sets this flag when it has logged a write without syncing it.
        if self.core.syncer_has_work.load(Ordering::SeqCst) {
            self.unsynced_since.get_or_insert_with(Instant::now);
        }

        let is_due = self.unsynced_since.is_some_and(|since| since.elapsed() >= self.sync_interval());
        if !is_due {
            return;
        }

        // The flag is cleared before the sync, so that a write which the sync does not cover sets it again.
        self.unsynced_since = None;
        self.core.syncer_has_work.store(false, Ordering::SeqCst);
        self.core.log.sync();
    }

    /// Takes one step in preparing the next segment, unless the segment is ready.
    fn prepare_next_segment(&mut self) {
        if Instant::now() < self.prepare_after {
            return;
        }

        match self.core.log.prepare_next() {
            Ok(has_more) => self.is_preparing = has_more,
            Err(error) => {
                tracing::warn!(%error, "cannot prepare the next commit log segment; the writer will create it");
                self.prepare_after = Instant::now() + RETRY_AFTER;
                self.is_preparing = false;
            }
        }
    }

    /// Tells the writer, once, that nothing has been written for [`IDLE_AFTER`]. The writer then flushes the memtables
    /// to free their memory, unless they are small.
    fn check_idle(&mut self, writer: &Sender<Command>) {
        let published = self.core.published.load(Ordering::Relaxed);
        if published != self.idle.published {
            self.idle = IdleTimer { published, since: Instant::now(), is_notified: false };
            return;
        }

        if !self.idle.is_notified && self.idle.since.elapsed() >= IDLE_AFTER {
            self.idle.is_notified = writer.try_send(Command::Idle).is_ok();
        }
    }
}
