//! The free space of the file system, and the batches that have claimed a part of it (E8).
//!
//! A batch is written twice: to the log, and then to a table. The log gives its space back only after that. So a batch claims
//! twice its size before it is accepted. Otherwise the log could take the room that the flush needs, and since only a flush
//! lets deletes free anything, the disk would stay full for good.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::{Batch, EngineError, EngineOptions, Keyspace};

/// The writer measures the free space again after it has written this part of a memtable.
pub(super) const MEASUREMENTS_PER_MEMTABLE: u64 = 4;
/// The log, a memtable and a table each need less than this for a row, beside its key and value.
const ROW_OVERHEAD_BYTES: u64 = 128;
/// A step of a merge needs room for this many tables.
const WORKING_TABLES: u64 = 3;
/// A batch of the node's own records up to this size is [`Purpose::Bookkeeping`].
const BOOKKEEPING_BYTES_MAX: u64 = 64 << 10;
/// About what a delete claims.
const DELETE_BYTES: u64 = 4 << 10;

/// Returns the available and the total number of bytes, if the file system tells them.
pub(super) fn of(dir: &Path) -> Option<(u64, u64)> {
    let found = rustix::fs::statvfs(dir).ok().filter(|found| found.f_blocks > 0)?;
    Some((found.f_bavail.saturating_mul(found.f_frsize), found.f_blocks.saturating_mul(found.f_frsize)))
}

/// What a batch is for. That decides how much space it must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// New values, which leave the reserve to the others.
    Values,
    /// Deletes, and whatever else may use the reserve.
    Upkeep,
    /// Small records that mostly replace each other. Even reads need some, so only the file system refuses them.
    Bookkeeping,
}

/// The space that a batch needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    purpose: Purpose,
    /// For the log and a table together.
    pub(super) bytes: u64,
}

impl Claim {
    /// `batch_bytes` is the size of the keys and values.
    pub(super) fn new(batch: &Batch, batch_bytes: u64, purpose: Purpose) -> Self {
        let bytes = 2 * (batch_bytes + batch.len() as u64 * ROW_OVERHEAD_BYTES);

        let is_metadata = batch.iter().all(|write| write.keyspace == Keyspace::Meta);
        if is_metadata && batch_bytes <= BOOKKEEPING_BYTES_MAX {
            return Self { purpose: Purpose::Bookkeeping, bytes };
        }

        Self { purpose, bytes }
    }
}

#[derive(Debug)]
pub(super) struct Space {
    dir: PathBuf,
    ledger: Mutex<Ledger>,
}

impl Space {
    pub(super) fn new(dir: &Path, options: &EngineOptions) -> Self {
        let table_bytes = options.table_bytes.max(options.memtable_bytes);
        Self { dir: dir.to_owned(), ledger: Mutex::new(Ledger { table_bytes, ..Ledger::default() }) }
    }

    /// See [`Engine::set_reserve`](crate::Engine::set_reserve).
    pub(super) fn set_reserve(&self, bytes: u64) {
        self.ledger.lock().reserve_bytes = bytes;
    }

    /// Takes the space for a batch, or fails with [`EngineError::DiskFull`]. The caller must [`settle`](Self::settle) it.
    pub(super) fn claim(&self, claim: Claim) -> Result<(), EngineError> {
        self.ledger.lock().claim(claim)
    }

    /// Notes that batches with claims of this size have failed, or are in the log and a memtable. The next measurement sees
    /// what they have really taken.
    pub(super) fn settle(&self, claimed_bytes: u64) {
        self.ledger.lock().settled_total += claimed_bytes;
    }

    /// Asks the file system.
    pub(super) fn measure(&self, memtable_bytes: impl FnOnce() -> u64) -> Room {
        // A batch moves from the queue to a memtable, and from there to a table. In this order, one that moves meanwhile
        // counts twice. In any other, it could be missed.
        let settled_total = self.ledger.lock().settled_total;
        let memtable_bytes = memtable_bytes();
        let available = of(&self.dir).map_or(u64::MAX, |(available, _)| available);

        let mut ledger = self.ledger.lock();
        ledger.note(Measurement { settled_total, memtable_bytes, available });
        Room { available, spare: ledger.spare(), reserve: ledger.reserve_bytes }
    }

    /// Notes whether the memtables are larger than the free space. Call it only while no flush runs, because a running one
    /// has already taken a part of what it needs.
    pub(super) fn check_overdraft(&self) {
        let mut ledger = self.ledger.lock();
        ledger.is_overdrawn = ledger.measured.available < ledger.measured.memtable_bytes;
    }

    /// True if no new value fits.
    pub(super) fn is_short(&self) -> bool {
        let ledger = self.ledger.lock();
        !ledger.fits(Claim { purpose: Purpose::Values, bytes: DELETE_BYTES })
    }

    pub(super) fn has_room_for_deletes(&self) -> bool {
        let ledger = self.ledger.lock();
        ledger.fits(Claim { purpose: Purpose::Upkeep, bytes: DELETE_BYTES }) || ledger.fits_last_half(DELETE_BYTES)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Measurement {
    /// The claims that it accounts for.
    settled_total: u64,
    memtable_bytes: u64,
    available: u64,
}

/// Totals are in bytes, and count from the start of the engine.
#[derive(Debug, Default)]
struct Ledger {
    table_bytes: u64,
    reserve_bytes: u64,
    claimed_total: u64,
    settled_total: u64,
    measured: Measurement,
    /// The memtables do not fit. Only another program or an earlier release can have caused that.
    is_overdrawn: bool,
    /// What [`fits_last_half`](Self::fits_last_half) has admitted since there last was room for values.
    last_half_bytes: u64,
}

impl Ledger {
    fn claim(&mut self, claim: Claim) -> Result<(), EngineError> {
        if !self.fits(claim) {
            if claim.purpose != Purpose::Upkeep || !self.fits_last_half(claim.bytes) {
                return Err(EngineError::DiskFull);
            }
            self.last_half_bytes += claim.bytes;
        }

        self.claimed_total += claim.bytes;
        Ok(())
    }

    fn fits(&self, claim: Claim) -> bool {
        let kept_free = match claim.purpose {
            Purpose::Values => self.kept_from_values(),
            Purpose::Upkeep => WORKING_TABLES * self.table_bytes,
            Purpose::Bookkeeping => return true,
        };
        self.spare() >= kept_free.saturating_add(claim.bytes)
    }

    /// The caller stops values at the reserve. Those that are under way by then may take a quarter of it. However small the
    /// reserve is, some room stays for deletes.
    fn kept_from_values(&self) -> u64 {
        (self.reserve_bytes / 4 * 3).max((WORKING_TABLES + 1) * self.table_bytes)
    }

    /// On a disk that is too full even for merges, only deletes can help. They may take about half of what is left: as much as
    /// still remains afterwards. The rest is for the rewrites that free their space.
    fn fits_last_half(&self, bytes: u64) -> bool {
        // Deleting the keys that are in the memtables makes their flush smaller, so it need not wait until that flush fits.
        let left = if self.is_overdrawn { self.unclaimed() } else { self.spare() };
        self.last_half_bytes + bytes <= left
    }

    fn note(&mut self, measured: Measurement) {
        self.measured = measured;
        if self.spare() >= self.kept_from_values() {
            self.last_half_bytes = 0;
        }
    }

    /// The free bytes without the claims that the measurement has not seen.
    fn unclaimed(&self) -> u64 {
        self.measured.available.saturating_sub(self.claimed_total - self.measured.settled_total)
    }

    /// The bytes that stay free if all accepted batches are written to the log and to tables.
    fn spare(&self) -> u64 {
        self.unclaimed().saturating_sub(self.measured.memtable_bytes)
    }
}

/// A measurement, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) available: u64,
    /// What the accepted batches leave of that.
    pub(super) spare: u64,
    pub(super) reserve: u64,
}

impl Room {
    /// Returns the bytes that may be used without coming near the reserve. Writes begin again at 5/4 of it.
    pub(super) fn ample(self) -> u64 {
        self.available.saturating_sub(self.reserve.saturating_add(self.reserve / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(available: u64, memtable_bytes: u64) -> Ledger {
        let measured = Measurement { settled_total: 0, memtable_bytes, available };
        Ledger { table_bytes: 100, reserve_bytes: 2_000, measured, ..Ledger::default() }
    }

    /// Claims 10 bytes at a time, and returns how many were granted.
    fn exhaust(ledger: &mut Ledger, purpose: Purpose) -> u64 {
        let mut granted = 0;
        while ledger.claim(Claim { purpose, bytes: 10 }).is_ok() {
            granted += 10;
        }
        granted
    }

    #[test]
    fn values_leave_room_for_deletes_and_deletes_leave_room_for_the_flush() {
        let mut ledger = ledger(10_000, 1_000);
        assert_eq!(exhaust(&mut ledger, Purpose::Values), 10_000 - 1_000 - 1_500);
        assert_eq!(exhaust(&mut ledger, Purpose::Upkeep), 1_500 - 300 / 2);
        assert_eq!(ledger.claim(Claim { purpose: Purpose::Bookkeeping, bytes: 10 }), Ok(()));
    }

    #[test]
    fn a_measurement_ends_only_the_claims_that_were_settled_before_it() {
        let mut ledger = ledger(10_000, 0);
        ledger.claim(Claim { purpose: Purpose::Values, bytes: 6_000 }).unwrap();

        ledger.note(Measurement { settled_total: 0, memtable_bytes: 0, available: 10_000 });
        assert_eq!(ledger.spare(), 4_000, "queued");

        ledger.note(Measurement { settled_total: 6_000, memtable_bytes: 3_000, available: 7_000 });
        assert_eq!(ledger.spare(), 4_000, "logged");

        ledger.note(Measurement { settled_total: 6_000, memtable_bytes: 0, available: 7_000 });
        assert_eq!(ledger.spare(), 7_000, "flushed");
    }

    #[test]
    fn deletes_get_half_of_a_disk_that_has_no_room_for_the_memtables() {
        let mut ledger = Ledger { is_overdrawn: true, ..ledger(200, 5_000) };
        assert_eq!(exhaust(&mut ledger, Purpose::Values), 0);
        assert_eq!(exhaust(&mut ledger, Purpose::Upkeep), 100);
    }
}
