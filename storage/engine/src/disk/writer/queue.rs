//! How batches and other commands enter the queue of the writer thread. This code runs on the caller's thread.
//!
//! Submitting a batch never blocks (E5). The batch is refused at once if the engine is closed, if a write has failed
//! since the batch was built, if the queue is full, or if the disk has no room for it.
//!
//! Closing the engine must not strand a command:
//! 1. A caller finds the engine open.
//! 2. Another thread closes the engine, and queues [`Command::Close`].
//! 3. The caller queues its command behind `Close`, so it would never get a response.
//!
//! A caller therefore holds an [`EnteringGuard`] from before step 1 until its command is queued, and `close` waits
//! until no such guard is left.

use std::sync::atomic::Ordering;

use crossbeam_channel::{TrySendError, bounded};

use super::{Command, QueuedBatch, Reply};
use crate::disk::DiskEngine;
use crate::disk::core::Core;
use crate::{Engine, EngineError};

impl DiskEngine {
    /// Announces a command that is about to enter the queue, and checks that the engine is open.
    fn enter(&self) -> Result<EnteringGuard<'_>, EngineError> {
        self.core.entering.fetch_add(1, Ordering::SeqCst);
        let entering = EnteringGuard(&self.core);

        self.check_open()?;
        Ok(entering)
    }

    /// Queues a command, and waits for its result. Unlike a batch, a command waits for room in the queue.
    pub(in crate::disk) fn ask_writer<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, EngineError> {
        let entering = self.enter()?;
        let (reply, response) = bounded(1);
        self.queue.send(command(reply)).map_err(|_| EngineError::Closed)?;
        drop(entering);

        response.recv().map_err(|_| EngineError::Closed)?
    }

    /// Counts a batch towards the queue's limit on bytes. Fails if it does not fit.
    fn reserve_queue_bytes(&self, bytes: u64) -> Result<(), EngineError> {
        let queued_before = self.core.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let bytes_max = self.core.options.queue_bytes;

        // Only half of the limit has to be free, however large the batch is. Otherwise a batch near the limit would be
        // refused until the queue is empty, which it never is while clients write.
        let needed_bytes = bytes.min(bytes_max / 2);
        if queued_before + needed_bytes > bytes_max {
            self.core.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(EngineError::Busy);
        }
        Ok(())
    }

    /// Queues a batch, or refuses it without waiting.
    pub(in crate::disk) fn enqueue(&self, pending: QueuedBatch) -> Result<(), EngineError> {
        let _entering = self.enter()?;
        let bytes = pending.bytes;
        tracing::trace!(target: "rondo::step", "queue {bytes} bytes for the writer");

        // The generation counts write failures. A batch that was built before one may depend on the failed write (E6).
        if pending.generation != self.generation() {
            return Err(crate::stale());
        }

        self.reserve_queue_bytes(bytes)?;
        let queued = self.send_with_claim(pending);
        if queued.is_err() {
            self.core.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        queued
    }

    /// Claims the disk space that a batch needs (E8), and sends the batch to the writer.
    fn send_with_claim(&self, pending: QueuedBatch) -> Result<(), EngineError> {
        let claim = pending.claim;
        // The claim sets aside room for the batch in the log and in a table. It fails if the disk is too full.
        self.core.space.claim(claim)?;

        let Err(refused) = self.queue.try_send(Command::Batch(pending)) else { return Ok(()) };

        // The writer will not see this batch, so its claim has to be given back here.
        self.core.space.settle(claim.bytes);
        match refused {
            TrySendError::Full(_) => Err(EngineError::Busy),
            TrySendError::Disconnected(_) => Err(EngineError::Closed),
        }
    }
}

/// Counts one command in [`Core::entering`] until it is dropped.
struct EnteringGuard<'a>(&'a Core);

impl Drop for EnteringGuard<'_> {
    fn drop(&mut self) {
        self.0.entering.fetch_sub(1, Ordering::SeqCst);
    }
}
