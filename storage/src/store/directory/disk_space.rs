//! The disk guard refuses writes before the disk is full. The store updates it once a second, and each write asks it
//! first. Reads always continue.
//!
//! New values are refused when the free space falls below the *reserve*. Deletes may use half of the reserve, because
//! otherwise a full node could not be emptied. Background copies, such as those of a partition move, stop a margin
//! above the reserve (`copy_room.rs`).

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

/// Refuses writes when the free space falls below the reserve, and accepts them again from 5/4 of the reserve. For
/// deletes, both limits are half as high.
#[derive(Debug)]
pub(in crate::store) struct DiskGuard {
    path: Option<PathBuf>,
    /// The configured reserve. `None` stands for the default.
    reserve_bytes: Option<u64>,
    /// The free space at the last check.
    available_bytes: AtomicU64,
    /// An [`AllowedWrites`].
    allowed: AtomicU8,
    pub(in crate::store) copies: CopyRoom,
}

impl DiskGuard {
    /// Guards the file system of `path`. Without a path, the guard refuses writes only after the engine has found the
    /// disk full.
    pub(in crate::store) fn new(path: Option<PathBuf>, reserve_bytes: Option<u64>) -> Self {
        let guard = Self {
            path,
            reserve_bytes,
            available_bytes: AtomicU64::new(u64::MAX),
            allowed: AtomicU8::new(AllowedWrites::Everything as u8),
            copies: CopyRoom::new(None),
        };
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
            // The engine is asked before the file system. A memtable that is flushed in between then counts twice,
            // whereas in the opposite order it would not count at all.
            let status = engine.status();
            let (available, total) = self.space()?;

            Some(DiskFigures {
                data_bytes: status.data_bytes(),
                free_bytes: available.saturating_sub(status.memtable_bytes),
                reserve_bytes: self.reserve_bytes.unwrap_or(share_of(total)),
            })
        });
    }

    /// Checks the file system again, and returns true if that changed which writes are allowed. If the file system does
    /// not tell its size, all writes are allowed, and it is left to the engine to report a full disk.
    pub(in crate::store) fn check(&self) -> bool {
        let (available, total) = self.space().unwrap_or((u64::MAX, 0));
        self.evaluate(available, total)
    }

    /// 1/20 of the file system, at most 1 GiB. It is the default for the reserve, and for the size of the hints.
    pub(in crate::store) fn share_bytes(&self) -> u64 {
        match self.space() {
            Some((_, total)) => share_of(total),
            None => RESERVE_BYTES_MAX,
        }
    }

    /// The free bytes below which writes are refused. The default is 0 if the file system does not tell its size.
    pub(in crate::store) fn reserve_bytes(&self) -> u64 {
        if let Some(configured) = self.reserve_bytes {
            return configured;
        }
        match self.space() {
            Some((_, total)) => share_of(total),
            None => 0,
        }
    }

    /// The available and the total number of bytes of the file system.
    fn space(&self) -> Option<(u64, u64)> {
        of(self.path.as_ref()?)
    }

    /// Decides which writes are allowed with this much space. Returns true if that has changed.
    fn evaluate(&self, available: u64, total: u64) -> bool {
        self.available_bytes.store(available, Ordering::Relaxed);
        let reserve = self.reserve_bytes.unwrap_or(share_of(total));
        let before = self.allowed();

        let allowed = if available >= free_bytes_needed(AllowedWrites::Everything, reserve, before) {
            AllowedWrites::Everything
        } else if available >= free_bytes_needed(AllowedWrites::Deletes, reserve / 2, before) {
            AllowedWrites::Deletes
        } else {
            AllowedWrites::Nothing
        };

        self.allowed.store(allowed as u8, Ordering::Relaxed);
        allowed != before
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

/// The free space that `writes` need. Writes that are being refused need a quarter more than their limit, so that the
/// guard does not switch back and forth while the free space is close to the limit.
fn free_bytes_needed(writes: AllowedWrites, limit_bytes: u64, allowed_now: AllowedWrites) -> u64 {
    let are_refused = allowed_now < writes;
    if are_refused { limit_bytes.saturating_add(limit_bytes / 4) } else { limit_bytes }
}

/// The available and the total number of bytes of a file system, if it tells them.
pub(in crate::store) fn of(path: &Path) -> Option<(u64, u64)> {
    // A simulation must not depend on the machine that runs it.
    if rondo_simulation::is_running() {
        return None;
    }

    let space = rustix::fs::statvfs(path).ok().filter(|space| space.f_blocks > 0)?;
    let available = space.f_bavail.saturating_mul(space.f_frsize);
    let total = space.f_blocks.saturating_mul(space.f_frsize);
    Some((available, total))
}

/// The default reserve for a file system of `total` bytes.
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
