//! The free space of the file system, and how much of it garbage may take.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The writer measures the free space again after it has written this part of a memtable.
pub(super) const MEASUREMENTS_PER_MEMTABLE: u64 = 4;

/// Returns the available and the total number of bytes, if the file system tells them.
pub(super) fn of(dir: &Path) -> Option<(u64, u64)> {
    let found = rustix::fs::statvfs(dir).ok().filter(|found| found.f_blocks > 0)?;
    Some((found.f_bavail.saturating_mul(found.f_frsize), found.f_blocks.saturating_mul(found.f_frsize)))
}

#[derive(Debug)]
pub(super) struct Space {
    dir: PathBuf,
    /// See [`Engine::set_reserve`](crate::Engine::set_reserve).
    pub(super) reserve_bytes: AtomicU64,
    /// The available bytes at the last measurement, less what the memtables needed.
    spare_bytes: AtomicU64,
}

impl Space {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), reserve_bytes: AtomicU64::new(0), spare_bytes: AtomicU64::new(u64::MAX) }
    }

    /// Asks the file system.
    pub(super) fn measure(&self, memtable_bytes: u64) -> Room {
        let available = of(&self.dir).map_or(u64::MAX, |(available, _)| available);
        self.spare_bytes.store(available.saturating_sub(memtable_bytes), Ordering::Relaxed);
        Room { available, reserve: self.reserve_bytes.load(Ordering::Relaxed) }
    }

    /// True if the writes that were accepted take a quarter of the reserve. Half of it is for deletes, and the rest for
    /// the flushes and merges that free their space.
    pub(super) fn is_short(&self, queued_bytes: u64) -> bool {
        let spare = self.spare_bytes.load(Ordering::Relaxed).saturating_sub(queued_bytes);
        spare < self.reserve_bytes.load(Ordering::Relaxed) / 4 * 3
    }
}

/// A measurement, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) available: u64,
    pub(super) reserve: u64,
}

impl Room {
    /// Returns the bytes that may be used without coming near the reserve. Writes begin again at 5/4 of it.
    pub(super) fn ample(self) -> u64 {
        self.available.saturating_sub(self.reserve.saturating_add(self.reserve / 2))
    }
}
