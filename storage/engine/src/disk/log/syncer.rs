//! The log syncer thread. It syncs writes that did not ask for an fsync within their interval, prepares the next log
//! segment before it is needed, and detects when the engine is idle.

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

/// Runs until the writer ends and drops the other end of `woken`.
pub(in crate::disk) fn run(core: &Core, woken: &Receiver<()>, writer: &Sender<Command>) {
    let mut syncer =
        LogSyncer { core, behind_since: None, prepares: true, prepare_after: Instant::now(), idle: IdleTimer::new() };
    loop {
        match woken.recv_timeout(syncer.idle_for()) {
            Ok(()) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        if core.syncer_has_work.load(Ordering::SeqCst) {
            syncer.behind_since.get_or_insert_with(Instant::now);
        }
        if syncer.sync_is_due() {
            syncer.behind_since = None;
            // Reset before the sync, so that a later write sets it again.
            core.syncer_has_work.store(false, Ordering::SeqCst);
            core.log.sync();
        }
        syncer.prepare_next();
        syncer.check_idle(writer);
        if core.wants_flush.swap(false, Ordering::Relaxed) {
            // If the queue is full, the reclaimer asks again later.
            let _ = writer.try_send(Command::Flush);
        }
        if core.wants_smaller_flush.swap(false, Ordering::Relaxed) {
            // The flush thread asks again too.
            let _ = writer.try_send(Command::ShrinkFlush);
        }
    }
}

/// The time since the last write.
struct IdleTimer {
    published: u64,
    since: Instant,
    /// True if the writer was notified.
    is_notified: bool,
}

impl IdleTimer {
    fn new() -> Self {
        Self { published: 0, since: Instant::now(), is_notified: true }
    }
}

struct LogSyncer<'a> {
    core: &'a Core,
    behind_since: Option<Instant>,
    /// True while the next segment is not ready.
    prepares: bool,
    prepare_after: Instant,
    idle: IdleTimer,
}

impl LogSyncer<'_> {
    fn interval(&self) -> Duration {
        Duration::from_millis(self.core.options.sync_interval_ms)
    }

    fn idle_for(&self) -> Duration {
        if self.prepares {
            return Duration::ZERO;
        }
        self.behind_since
            .map_or(CHECK_INTERVAL, |since| CHECK_INTERVAL.min(self.interval().saturating_sub(since.elapsed())))
    }

    fn sync_is_due(&self) -> bool {
        self.behind_since.is_some_and(|since| since.elapsed() >= self.interval())
    }

    fn check_idle(&mut self, writer: &Sender<Command>) {
        let published = self.core.published.load(Ordering::Relaxed);
        if published != self.idle.published {
            self.idle = IdleTimer { published, since: Instant::now(), is_notified: false };
        } else if !self.idle.is_notified && self.idle.since.elapsed() >= IDLE_AFTER {
            self.idle.is_notified = writer.try_send(Command::Idle).is_ok();
        }
    }

    /// Prepares the next part of the next segment, unless the segment is ready.
    fn prepare_next(&mut self) {
        if Instant::now() < self.prepare_after {
            return;
        }
        self.prepares = self.core.log.prepare_next().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot prepare the next commit log segment; the writer will create it");
            self.prepare_after = Instant::now() + RETRY_AFTER;
            false
        });
    }
}
