//! The disk of a node: a real data directory, and an engine in memory. Commits take time, happen in groups, and can fail.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::decisions::AcceptorState;
use rondo_ring::Topology;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{EngineError, MemoryEngine};
use tempfile::TempDir;

use crate::world::World;

const WORKS: &str = "the temporary folder can be used";

/// Everything that outlives a process.
pub(crate) struct Disk {
    folder: TempDir,
    pub(crate) engine: Arc<MemoryEngine>,
    /// The topology and the votes that were last written.
    pub(crate) votes: Option<AcceptorState<Topology>>,
}

impl Default for Disk {
    fn default() -> Self {
        // In memory, an fsync takes no time.
        let folder = TempDir::with_prefix_in("rondo-sim", "/dev/shm").or_else(|_| TempDir::new()).expect(WORKS);
        Self { folder, engine: Arc::default(), votes: None }
    }
}

impl Disk {
    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// The folder by which the store tells whether there is an engine.
    fn engine_folder(&self) -> PathBuf {
        self.path().join("engine")
    }

    /// Copies the current state of the disk.
    pub(crate) fn snapshot(&self) -> Self {
        let copy = Self { engine: Arc::new(self.engine.snapshot()), votes: self.votes.clone(), ..Self::default() };
        copy_folder(self.path(), copy.path());
        copy
    }

    /// Removes the engine, and keeps the other files.
    pub(crate) fn lose_engine(&mut self) {
        self.engine = Arc::default();
        fs::remove_dir(self.engine_folder()).expect(WORKS);
    }

    /// Keeps what the next process finds.
    pub(crate) fn crash(&mut self, loss: CrashLoss) {
        let left = Arc::new(self.engine.left_by(loss));
        // The callbacks of its unfinished commits would keep the old store in memory.
        std::mem::replace(&mut self.engine, left).release();
        // Requests on their way may still refer to that store, and so to its lock.
        fs::remove_file(self.path().join("LOCK")).expect(WORKS);
    }
}

fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect(WORKS);
    for entry in
        fs::read_dir(from).expect(WORKS).flatten().filter(|entry| entry.path().extension().is_none_or(|it| it != "new"))
    {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_folder(&from, &to);
        } else {
            fs::copy(from, to).expect(WORKS);
        }
    }
}

impl World {
    /// Begins to commit the batches that wait, unless a commit is under way.
    pub(crate) fn begin_commit(&mut self, node: usize) {
        let batches = self.nodes[node].disk.engine.waiting();
        let Some(process) = &mut self.nodes[node].process else { return };
        if batches == 0 || std::mem::replace(&mut process.is_committing, true) {
            return;
        }
        let (machine, engine) = (process.machine.clone(), self.nodes[node].disk.engine.clone());
        let most_ms = if self.random.chance(self.rates.slow_commits) { 200 } else { 3 };
        let takes = match self.rates.slow_syncs {
            Some((shortest, longest)) => self.random.duration(shortest, longest),
            None => Duration::from_millis(1 + self.random.below(most_ms)),
        };
        let takes = takes + self.delay_of_sync(node);
        if self.random.chance(self.rates.disk) {
            self.history.count("failed commits");
            let is_full = self.random.chance(300);
            engine.fail_next(if is_full { EngineError::DiskFull } else { EngineError::Write("simulated".into()) });
        }
        let commit = async move {
            tokio::time::sleep(takes).await;
            for _ in 0..batches {
                engine.step();
            }
        };
        machine.call(commit, move |world, ()| {
            world.nodes[node].process.iter_mut().for_each(|process| process.is_committing = false);
            world.begin_commit(node);
        });
    }

    /// Lets every write of a file fail for a while: a folder has the name under which it is written first.
    pub(crate) fn block_file(&mut self, node: usize) -> bool {
        let names = fs::read_dir(self.nodes[node].disk.path()).expect(WORKS).flatten().map(|entry| entry.path());
        // A node that cannot write its identity does not start.
        let is_record =
            |path: &PathBuf| path.extension().is_some_and(|it| it == "json") && !path.ends_with("node.json");
        let mut records: Vec<_> = names.filter(is_record).collect();
        records.sort();
        let Some(blocker) = self.random.pick(&records).map(|path| path.with_extension("new")) else { return false };
        let is_blocked = fs::create_dir(&blocker).is_ok();
        let lasts = self.random.duration(Duration::from_millis(100), Duration::from_secs(3));
        self.trace.event(self.now, node, "cannot write", 0, || format!("{:?} for {lasts:?}", blocker.file_name()));
        self.nodes[node].blocked_until = self.nodes[node].blocked_until.max(self.now + lasts);
        // The disk may have been replaced by then.
        self.after(lasts, |_| drop(fs::remove_dir(blocker)));
        is_blocked
    }
}
