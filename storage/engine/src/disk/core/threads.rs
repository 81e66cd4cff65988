//! Starts the threads of a [`DiskEngine`], as the last step of opening it.
//!
//! | thread | job |
//! |---|---|
//! | `engine-writer` | commits the queued batches |
//! | `engine-flush` | writes full memtables to tables |
//! | `engine-compact` | merges tables: one thread for the objects, and one for the other keyspaces |
//! | `engine-log` | syncs the commit log at intervals, and prepares its next file |
//!
//! Closing the engine ends the writer. The end of the writer then ends the other threads.

use std::io;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, bounded};
use parking_lot::Mutex;

use super::Core;
use crate::disk::log::{Log, syncer};
use crate::disk::writer::Writer;
use crate::disk::{DiskEngine, background};
use crate::{Keyspace, Replay};

impl DiskEngine {
    /// Creates the engine from its recovered parts, and starts its threads. `replay` lists the objects that were read
    /// back from the commit log, and is kept for the store to take.
    pub(in crate::disk) fn start(
        core: Arc<Core>,
        log: Log,
        syncer_wakeups: Receiver<()>,
        replay: Replay,
    ) -> io::Result<Self> {
        let (queue, commands) = bounded(core.options.queue_len);
        let writer = Writer::new(Arc::clone(&core), log, commands);
        let engine = Self {
            core: Arc::clone(&core),
            queue: queue.clone(),
            scrub: Mutex::default(),
            erasure: Mutex::default(),
            replay: Mutex::new(Some(replay)),
            threads: Mutex::default(),
        };

        let stop_background = StopBackgroundOnDrop(Arc::clone(&core));
        engine.spawn("engine-writer", move || {
            let _dropped_after_the_writer = stop_background;
            writer.run();
        })?;

        let shared = Arc::clone(&core);
        engine.spawn("engine-flush", move || background::flush_loop(&shared))?;

        let shared = Arc::clone(&core);
        engine.spawn("engine-compact", move || background::merge_loop(&shared, &[Keyspace::Objects]))?;

        let shared = Arc::clone(&core);
        let other_keyspaces = [Keyspace::Names, Keyspace::Hints, Keyspace::Meta];
        engine.spawn("engine-compact", move || background::merge_loop(&shared, &other_keyspaces))?;

        engine.spawn("engine-log", move || syncer::run(&core, &syncer_wakeups, &queue))?;

        // Wakes the flush and compaction threads, so that they look for work at once.
        engine.core.signal.request();
        Ok(engine)
    }

    fn spawn(&self, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let builder = thread::Builder::new().name(name.to_owned());
        self.threads.lock().push(builder.spawn(run)?);
        Ok(())
    }
}

/// Stops the flush and compaction threads after the writer has ended. They must not stop earlier, because the batches
/// that are still queued when the engine closes may have to wait for a flush.
struct StopBackgroundOnDrop(Arc<Core>);

impl Drop for StopBackgroundOnDrop {
    fn drop(&mut self) {
        self.0.signal.stop();
    }
}
