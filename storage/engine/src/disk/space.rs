//! Decides whether the disk has room for a batch of writes, before the engine accepts it (E8).
//!
//! A batch is written twice: to the commit log, and then to a table. The log gives its space back only after that
//! flush. So a batch *claims* twice its size. Otherwise the log could take the room that the flush needs, and since
//! deletes free nothing until they are flushed, the disk would stay full for good.
//!
//! The free space is measured only from time to time. In between, the `Ledger` estimates the *spare* space: what stays
//! free once all accepted batches are in the log and in tables. For a batch of 10 MB on a disk with 2,000 MB free:
//!
//! ```text
//!                                                       last measurement    claims that
//!                                                       free    memtables   it lacks      spare
//! 1. claim     the submitting thread asks for room      2,000    0          20            1,980
//! 2. settle    the batch is in the log and a memtable   2,000    0          20            1,980
//! 3. measure   the file system is asked again           1,990   10           0            1,980
//! ```
//!
//! So settling frees nothing. It only lets the next measurement take the place of the claim.
//!
//! How much space a batch must leave free depends on its [`BatchPurpose`]. New values are refused first, so that
//! deletes still fit. With a *reserve* (a configured amount of free space) of 1,000 MB and tables of 50 MB:
//!
//! ```text
//! free space
//! 1,000 MB   the reserve       the engine's caller, the store, stops accepting values by itself
//!   750 MB   3/4 of it         this file refuses values too
//!   150 MB   room for a merge  deletes, which alone can free space, may take half of what is left (the "last half")
//!    75 MB                     deletes are refused; the rest is for the merges that free the deleted rows
//! ```

use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::{Batch, EngineError, EngineOptions, Keyspace};

/// The writer measures the free space again each time it has settled `memtable_bytes / MEASUREMENTS_PER_MEMTABLE`.
pub(super) const MEASUREMENTS_PER_MEMTABLE: u64 = 4;
/// The log, a memtable and a table each need less than this for a row, in addition to its key and value.
const ROW_OVERHEAD_BYTES: u64 = 128;
/// A step of a merge (a compaction, which rewrites tables without their deleted rows) needs room for this many tables.
const WORKING_TABLES: u64 = 3;
/// A batch up to this size that writes only the node's own metadata is [`BatchPurpose::Bookkeeping`].
const BOOKKEEPING_BYTES_MAX: u64 = 64 << 10;
/// About what a delete claims.
const DELETE_BYTES: u64 = 4 << 10;

/// The size of a file system and its free space.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileSystemSpace {
    pub(super) available_bytes: u64,
    pub(super) total_bytes: u64,
}

/// Returns the space of the file system that contains `dir`, or `None` if the file system does not report it.
pub(super) fn of_file_system(dir: &Path) -> Option<FileSystemSpace> {
    let statistics = rustix::fs::statvfs(dir).ok()?;
    if statistics.f_blocks == 0 {
        return None;
    }

    let block_bytes = statistics.f_frsize;
    Some(FileSystemSpace {
        available_bytes: statistics.f_bavail.saturating_mul(block_bytes),
        total_bytes: statistics.f_blocks.saturating_mul(block_bytes),
    })
}

/// What a batch is for, which decides how much space it must leave free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchPurpose {
    /// New values. They leave most of the reserve for the other purposes.
    Values,
    /// Deletes, and whatever else may use the reserve. They leave room for a merge if they can.
    Upkeep,
    /// Small metadata rows that mostly replace each other. Even reads need to write some, so the engine always accepts
    /// them, and only the file system can refuse them.
    Bookkeeping,
}

/// The space that a batch needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpaceClaim {
    purpose: BatchPurpose,
    /// For the log and a table together.
    pub(super) bytes: u64,
}

impl SpaceClaim {
    /// Returns the claim of a batch whose keys and values have `batch_bytes`. A small batch of metadata is
    /// [`BatchPurpose::Bookkeeping`], whatever `purpose` says.
    pub(super) fn new(batch: &Batch, batch_bytes: u64, purpose: BatchPurpose) -> Self {
        let stored_bytes = batch_bytes + batch.len() as u64 * ROW_OVERHEAD_BYTES;
        let bytes = 2 * stored_bytes;

        let is_metadata = batch.iter().all(|write| write.keyspace == Keyspace::Meta);
        if is_metadata && batch_bytes <= BOOKKEEPING_BYTES_MAX {
            return Self { purpose: BatchPurpose::Bookkeeping, bytes };
        }

        Self { purpose, bytes }
    }
}

/// The engine's account of its disk space, shared by all threads.
#[derive(Debug)]
pub(super) struct Space {
    dir: PathBuf,
    ledger: Mutex<Ledger>,
}

impl Space {
    pub(super) fn new(dir: &Path, options: &EngineOptions) -> Self {
        // A flush writes tables as large as the memtables.
        let table_bytes = options.table_bytes.max(options.memtable_bytes);
        Self { dir: dir.to_owned(), ledger: Mutex::new(Ledger { table_bytes, ..Ledger::default() }) }
    }

    /// Sets the [reserve](crate::Engine::set_reserve). New values must leave three quarters of it free.
    pub(super) fn set_reserve(&self, bytes: u64) {
        self.ledger.lock().reserve_bytes = bytes;
    }

    /// Takes the space for a batch, or fails with [`EngineError::DiskFull`]. The caller must [`settle`](Self::settle)
    /// it.
    pub(super) fn claim(&self, claim: SpaceClaim) -> Result<(), EngineError> {
        self.ledger.lock().claim(claim)
    }

    /// Notes that batches with claims of this size have failed, or are in the log and a memtable. The next measurement
    /// sees what they have really taken.
    pub(super) fn settle(&self, claimed_bytes: u64) {
        self.ledger.lock().settled_total += claimed_bytes;
    }

    /// Asks the file system for its free space, and bases later decisions on the result. `memtable_bytes` returns the
    /// size of all memtables, which their flush will need on the disk.
    pub(super) fn measure(&self, memtable_bytes: impl FnOnce() -> u64) -> DiskRoom {
        // A batch is first an unsettled claim, then in a memtable, and then in a table on the disk. The three are read
        // in that order, so a batch that moves on meanwhile counts twice. In any other order, it could be missed.
        let settled_total = self.ledger.lock().settled_total;
        let memtable_bytes = memtable_bytes();
        let available = of_file_system(&self.dir).map_or(u64::MAX, |space| space.available_bytes);

        let mut ledger = self.ledger.lock();
        ledger.note(Measurement { settled_total, memtable_bytes, available });
        DiskRoom { available, spare: ledger.spare(), reserve: ledger.reserve_bytes }
    }

    /// Notes whether the memtables were larger than the free space at the last measurement. Call this only while no
    /// flush runs. What a running flush has written would count twice: as used space, and as part of the memtables.
    pub(super) fn check_overdraft(&self) {
        let mut ledger = self.ledger.lock();
        ledger.is_overdrawn = ledger.measured.available < ledger.measured.memtable_bytes;
    }

    /// True if not even a small new value, of the size of a delete, fits.
    pub(super) fn is_short(&self) -> bool {
        let small_value = SpaceClaim { purpose: BatchPurpose::Values, bytes: DELETE_BYTES };
        !self.ledger.lock().fits(small_value)
    }

    /// True if a delete would be accepted.
    pub(super) fn has_room_for_deletes(&self) -> bool {
        let delete = SpaceClaim { purpose: BatchPurpose::Upkeep, bytes: DELETE_BYTES };
        let ledger = self.ledger.lock();
        ledger.fits(delete) || ledger.fits_last_half(delete.bytes)
    }
}

/// What [`Space::measure`] has found, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Measurement {
    /// `Ledger::settled_total` as it was just before the measurement. The other two fields include those batches.
    settled_total: u64,
    memtable_bytes: u64,
    /// The free space of the file system.
    available: u64,
}

/// The last measurement and the claims, from which the free space is estimated. All numbers are in bytes.
#[derive(Debug, Default)]
struct Ledger {
    /// The size of a full table.
    table_bytes: u64,
    reserve_bytes: u64,
    /// The sum of all claims since the start of the engine.
    claimed_total: u64,
    /// The part of `claimed_total` that has been settled.
    settled_total: u64,
    measured: Measurement,
    /// True if a flush of the memtables would not fit on the disk. This is rare, because claims prevent it. The cause
    /// is another program that has filled the disk, or an earlier release that accepted batches without claims.
    is_overdrawn: bool,
    /// What deletes have claimed while the disk was too full even for a merge (`fits_last_half`). It is reset when
    /// there is room for values again.
    last_half_bytes: u64,
}

impl Ledger {
    fn claim(&mut self, claim: SpaceClaim) -> Result<(), EngineError> {
        if !self.fits(claim) {
            let may_use_last_half = claim.purpose == BatchPurpose::Upkeep && self.fits_last_half(claim.bytes);
            if !may_use_last_half {
                return Err(EngineError::DiskFull);
            }
            self.last_half_bytes += claim.bytes;
        }

        self.claimed_total += claim.bytes;
        Ok(())
    }

    /// True if the claim leaves as much space free as its purpose requires.
    fn fits(&self, claim: SpaceClaim) -> bool {
        let kept_free = match claim.purpose {
            BatchPurpose::Values => self.kept_from_values(),
            BatchPurpose::Upkeep => WORKING_TABLES * self.table_bytes,
            BatchPurpose::Bookkeeping => return true,
        };
        self.spare() >= kept_free.saturating_add(claim.bytes)
    }

    /// Returns the space that a batch of new values must leave free.
    fn kept_from_values(&self) -> u64 {
        // The store stops accepting values at the reserve. The values that are under way by then may take a quarter of
        // it.
        let most_of_the_reserve = self.reserve_bytes / 4 * 3;

        // However small the reserve is, a merge must fit, and one table's worth of room stays for deletes.
        let for_merges_and_deletes = (WORKING_TABLES + 1) * self.table_bytes;

        most_of_the_reserve.max(for_merges_and_deletes)
    }

    /// The exception for a disk that is too full even for merges, where only deletes can help.
    ///
    /// Deletes may take about half of the remaining space: they are admitted until they have taken as much as is still
    /// left. The other half is for rewriting the tables, which is what frees the space of the deleted rows.
    fn fits_last_half(&self, bytes: u64) -> bool {
        // If the memtables do not fit on the disk, `spare` is zero, and every delete would be refused for good. But
        // deleting keys of the memtables makes their flush smaller. So in that case, no space is set aside for them.
        let left = if self.is_overdrawn { self.unclaimed() } else { self.spare() };
        // `left` shrinks as `last_half_bytes` grows. Starting from 10 MiB, they meet when deletes have claimed 5 MiB.
        self.last_half_bytes + bytes <= left
    }

    /// Records a measurement. If values fit again, the next shortage starts with a new allowance for deletes.
    fn note(&mut self, measured: Measurement) {
        self.measured = measured;
        if self.spare() >= self.kept_from_values() {
            self.last_half_bytes = 0;
        }
    }

    /// Returns the free bytes, minus the claims of the batches that the last measurement does not include.
    fn unclaimed(&self) -> u64 {
        let unmeasured_claims = self.claimed_total - self.measured.settled_total;
        self.measured.available.saturating_sub(unmeasured_claims)
    }

    /// Returns the bytes that stay free if all accepted batches are written to the log and to tables.
    fn spare(&self) -> u64 {
        self.unclaimed().saturating_sub(self.measured.memtable_bytes)
    }
}

/// The disk space in bytes, as the background threads need it to plan their work.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskRoom {
    /// The free space of the file system.
    pub(super) available: u64,
    /// The part of `available` that stays free when all accepted batches are written.
    pub(super) spare: u64,
    /// The free space below which the store stops accepting values.
    pub(super) reserve: u64,
}

impl DiskRoom {
    /// Returns the bytes that may be used without coming near the reserve. A store that has stopped accepting values
    /// resumes only when 5/4 of the reserve is free, so this leaves 3/2 of it.
    pub(super) fn ample(self) -> u64 {
        let kept_free = self.reserve.saturating_add(self.reserve / 2);
        self.available.saturating_sub(kept_free)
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
    fn exhaust(ledger: &mut Ledger, purpose: BatchPurpose) -> u64 {
        let mut granted = 0;
        while ledger.claim(SpaceClaim { purpose, bytes: 10 }).is_ok() {
            granted += 10;
        }
        granted
    }

    #[test]
    fn values_leave_room_for_deletes_and_deletes_leave_room_for_the_flush() {
        let mut ledger = ledger(10_000, 1_000);
        assert_eq!(exhaust(&mut ledger, BatchPurpose::Values), 10_000 - 1_000 - 1_500);
        assert_eq!(exhaust(&mut ledger, BatchPurpose::Upkeep), 1_500 - 300 / 2);
        assert_eq!(ledger.claim(SpaceClaim { purpose: BatchPurpose::Bookkeeping, bytes: 10 }), Ok(()));
    }

    #[test]
    fn a_measurement_ends_only_the_claims_that_were_settled_before_it() {
        let mut ledger = ledger(10_000, 0);
        ledger.claim(SpaceClaim { purpose: BatchPurpose::Values, bytes: 6_000 }).unwrap();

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
        assert_eq!(exhaust(&mut ledger, BatchPurpose::Values), 0);
        assert_eq!(exhaust(&mut ledger, BatchPurpose::Upkeep), 100);
    }
}
