//! The disk guard refuses writes before the disk is full. Reads always continue. Half of the reserve is kept for
//! deletes, because otherwise a full node could not be emptied. Background copies stop earlier (`copy_room.rs`).

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;

use super::copy_room::{CopyRoom, DiskFigures};
use crate::engine::Engine;

/// The default reserve is 1/20 of the file system, at most 1 GiB. The engine needs the space to rewrite its tables.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
const RESERVE_SHARE: u64 = 20;

/// The writes for which the disk has room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(in crate::store) enum AllowedWrites {
    /// No writes.
    Nothing = 0,
    /// Deletes only.
    Deletes = 1,
    /// All writes.
    Everything = 2,
}

impl AllowedWrites {
    /// The room that a write of these values needs. `None` is a delete. A delete that leaves a sibling also sends that
    /// sibling to the replicas, so it needs as much room as a value.
    pub(in crate::store) fn for_values<'a>(values: impl IntoIterator<Item = &'a Option<Bytes>>) -> Self {
        if values.into_iter().any(Option::is_some) { Self::Everything } else { Self::Deletes }
    }
}

/// Refuses writes below the reserve, and accepts them again above 5/4 of it. For deletes the limits are half as high.
#[derive(Debug)]
pub(in crate::store) struct DiskGuard {
    path: Option<PathBuf>,
    reserve_bytes: Option<u64>,
    available_bytes: AtomicU64,
    allowed: AtomicU8,
    pub(in crate::store) copies: CopyRoom,
}

impl DiskGuard {
    /// Without a path the guard reports no room only after the engine found the disk full.
    pub(in crate::store) fn new(path: Option<PathBuf>, reserve_bytes: Option<u64>) -> Self {
        let (available_bytes, allowed) = (AtomicU64::new(u64::MAX), AtomicU8::new(AllowedWrites::Everything as u8));
        let guard = Self { path, reserve_bytes, available_bytes, allowed, copies: CopyRoom::new(None) };
        guard.check();
        guard
    }

    /// Sets the free bytes that copies leave above the reserve.
    pub(in crate::store) fn with_copy_margin(self, margin_bytes: Option<u64>) -> Self {
        Self { copies: CopyRoom::new(margin_bytes), ..self }
    }

    /// Measures the room for copies again.
    pub(in crate::store) fn measure_copy_room(&self, engine: &dyn Engine) {
        self.copies.measure(|| {
            // In this order, a memtable that is flushed meanwhile counts twice. In the other, it would be missed.
            let engine = engine.status();
            let (available, total) = self.space()?;
            Some(DiskFigures {
                data_bytes: engine.data_bytes(),
                free_bytes: available.saturating_sub(engine.memtable_bytes),
                reserve_bytes: self.reserve_bytes.unwrap_or(share_of(total)),
            })
        });
    }

    /// Checks the file system again, and returns true if the result changed. If the check fails, the disk counts as
    /// having room. The engine then reports a full disk.
    pub(in crate::store) fn check(&self) -> bool {
        let (available, total) = self.space().unwrap_or((u64::MAX, 0));
        self.evaluate(available, total)
    }

    /// The default reserve, also used as the default for other limits.
    pub(in crate::store) fn share_bytes(&self) -> u64 {
        self.space().map_or(RESERVE_BYTES_MAX, |(_, total)| share_of(total))
    }

    /// The free bytes below which writes are refused. 0 if the file system does not tell its size.
    pub(in crate::store) fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.unwrap_or_else(|| self.space().map_or(0, |(_, total)| share_of(total)))
    }

    fn space(&self) -> Option<(u64, u64)> {
        of(self.path.as_ref()?)
    }

    fn evaluate(&self, available: u64, total: u64) -> bool {
        self.available_bytes.store(available, Ordering::Relaxed);
        let reserve = self.reserve_bytes.unwrap_or(share_of(total));
        let before = self.allowed();
        let has_room = |room: AllowedWrites, bytes: u64| {
            let enough = if before < room { bytes.saturating_add(bytes / 4) } else { bytes };
            available >= enough
        };
        let room = match () {
            () if has_room(AllowedWrites::Everything, reserve) => AllowedWrites::Everything,
            () if has_room(AllowedWrites::Deletes, reserve / 2) => AllowedWrites::Deletes,
            () => AllowedWrites::Nothing,
        };
        self.allowed.store(room as u8, Ordering::Relaxed);
        room != before
    }

    /// Refuses all writes until the next check, because the engine found the disk full.
    pub(in crate::store) fn full(&self) {
        self.allowed.store(AllowedWrites::Nothing as u8, Ordering::Relaxed);
    }

    pub(in crate::store) fn allowed(&self) -> AllowedWrites {
        match self.allowed.load(Ordering::Relaxed) {
            0 => AllowedWrites::Nothing,
            1 => AllowedWrites::Deletes,
            _ => AllowedWrites::Everything,
        }
    }

    /// Returns true if writes other than deletes are refused.
    pub(in crate::store) fn is_low(&self) -> bool {
        self.allowed() != AllowedWrites::Everything
    }

    pub(in crate::store) fn available_bytes(&self) -> u64 {
        self.available_bytes.load(Ordering::Relaxed)
    }
}

/// The available and the total number of bytes of a file system, if it tells them.
pub(in crate::store) fn of(path: &Path) -> Option<(u64, u64)> {
    // A simulation must not depend on the machine that runs it.
    if rondo_simulation::is_running() {
        return None;
    }

    let space = rustix::fs::statvfs(path).ok().filter(|space| space.f_blocks > 0)?;
    Some((space.f_bavail.saturating_mul(space.f_frsize), space.f_blocks.saturating_mul(space.f_frsize)))
}

pub(super) fn share_of(total: u64) -> u64 {
    (total / RESERVE_SHARE).min(RESERVE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_turns_low_at_the_reserve_and_back_with_room_to_spare() {
        let guard = DiskGuard::new(None, Some(1_000));
        assert!(!guard.is_low());
        assert!(!guard.evaluate(1_000, 0) && !guard.is_low());
        assert!(guard.evaluate(999, 0) && guard.is_low());
        assert!(!guard.evaluate(1_249, 0) && guard.is_low());
        assert!(guard.evaluate(1_250, 0) && !guard.is_low());
        guard.full();
        assert_eq!(guard.allowed(), AllowedWrites::Nothing);
        assert!(guard.evaluate(5_000, 0) && !guard.is_low());
    }

    #[test]
    fn deletes_have_half_of_the_reserve_for_themselves() {
        let guard = DiskGuard::new(None, Some(1_000));
        let rooms = [999, 500, 499, 624, 625, 1_249, 1_250].map(|available| {
            guard.evaluate(available, 0);
            guard.allowed()
        });
        use AllowedWrites::{Deletes, Everything, Nothing};
        assert_eq!(rooms, [Deletes, Deletes, Nothing, Nothing, Deletes, Deletes, Everything]);
    }

    #[test]
    fn the_reserve_is_a_share_with_a_limit() {
        let guard = DiskGuard::new(None, None);
        assert!(guard.evaluate(999, 20_000) && guard.is_low());
        assert!(guard.evaluate(1_250, 20_000) && !guard.is_low());
        assert!(!guard.evaluate((1 << 30) + 1, 1 << 50));
    }

    #[test]
    fn a_real_file_system_is_asked() {
        let dir = tempfile::tempdir().unwrap();
        assert!(DiskGuard::new(Some(dir.path().into()), Some(u64::MAX / 2)).is_low());
        let guard = DiskGuard::new(Some(dir.path().into()), Some(0));
        assert!(!guard.is_low() && guard.available_bytes() < u64::MAX);
    }
}
