//! How batches and other commands enter the writer's queue.

use std::sync::atomic::Ordering;

use crossbeam_channel::{TrySendError, bounded};

use super::{Command, QueuedBatch, Reply};
use crate::disk::DiskEngine;
use crate::disk::core::Core;
use crate::{Engine, EngineError};

impl DiskEngine {
    /// Registers a command that is about to enter the queue. `close` waits for it.
    fn enter(&self) -> Result<QueueEntry<'_>, EngineError> {
        self.core.entering.fetch_add(1, Ordering::SeqCst);
        let entry = QueueEntry(&self.core);
        self.check_open().map(|()| entry)
    }

    pub(in crate::disk) fn ask_writer<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, EngineError> {
        let entry = self.enter()?;
        let (reply, answer) = bounded(1);
        self.queue.send(command(reply)).map_err(|_| EngineError::Closed)?;
        drop(entry);
        answer.recv().map_err(|_| EngineError::Closed)?
    }

    /// Reserves space in the queue for a batch. Fails if there is not enough. Half of the queue is enough for any batch,
    /// or a large row would have to wait until no client writes.
    fn reserve(&self, bytes: u64) -> Result<(), EngineError> {
        let before = self.core.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let bytes_max = self.core.options.queue_bytes;
        if before + bytes.min(bytes_max / 2) > bytes_max {
            self.core.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(EngineError::Busy);
        }
        Ok(())
    }

    pub(in crate::disk) fn enqueue(&self, pending: QueuedBatch) -> Result<(), EngineError> {
        let (_entry, bytes) = (self.enter()?, pending.bytes);
        tracing::trace!(target: "rondo::step", "queue {bytes} bytes for the writer");
        if pending.generation != self.generation() {
            return Err(crate::stale());
        }
        self.reserve(bytes)?;

        let queued = self.send_with_claim(pending);
        if queued.is_err() {
            self.core.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        queued
    }

    fn send_with_claim(&self, pending: QueuedBatch) -> Result<(), EngineError> {
        let claim = pending.claim;
        self.core.space.claim(claim)?;

        let Err(refused) = self.queue.try_send(Command::Batch(pending)) else { return Ok(()) };
        self.core.space.settle(claim.bytes);
        match refused {
            TrySendError::Full(_) => Err(EngineError::Busy),
            TrySendError::Disconnected(_) => Err(EngineError::Closed),
        }
    }
}

/// A command that is about to enter the queue.
struct QueueEntry<'a>(&'a Core);

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        self.0.entering.fetch_sub(1, Ordering::SeqCst);
    }
}
