//! The high-water mark: the engine's last durable sequence number, stored outside of the engine. It reveals at the next
//! start that an engine has lost acknowledged writes, because an older copy was restored or the disk ignored an fsync.
//!
//! The engine numbers its batches of writes consecutively. `lifecycle.rs` compares the engine's last number with the
//! mark at a start, and updates the mark while the node runs. The mark may contain only numbers that are durable in the
//! engine. Otherwise a power loss would look like lost writes.
//!
//! The file has three slots, each in its own 4 KiB block, so a write that a power loss cuts short damages at most one.
//! Every write gets the next version number, and the valid slot with the highest version counts.
//!
//! - Slots 0 and 1 are written with an fsync, at a start and at a clean shutdown. They take turns, so that a
//!   write never damages the last durable mark.
//! - Slot 2 is written about once a second without an fsync. It may lag, which only makes the comparison with the
//!   engine more lenient.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use super::files;
use crate::store::DirectoryError;

const MAGIC: u64 = u64::from_le_bytes(*b"RONDOMK1");
const SLOT_BYTES: u64 = 4_096;
const SLOTS: u64 = 3;
const LAGGING_SLOT: u64 = 2;
/// A slot begins with six little-endian `u64`: magic, version, published, counter, clean, and a checksum of these five.
const RECORD_BYTES: usize = 6 * 8;
const CHECKSUM_OFFSET: usize = RECORD_BYTES - 8;

/// The content of a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct HighWaterMark {
    /// The engine's sequence number up to which all writes were visible to reads (*published*) and durable.
    pub(in crate::store) published: u64,
    /// The highest counter that this node has used in a dot.
    pub(in crate::store) counter: u64,
    /// The last process shut down cleanly: every accepted write is in the engine, and `counter` is exact.
    pub(in crate::store) clean: bool,
}

/// Whether a write of the mark waits for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum SyncMode {
    /// Without an fsync. The mark may lag.
    Later,
    /// With an fsync before the call returns.
    Now,
}

/// The open file of the mark.
#[derive(Debug)]
pub(in crate::store) struct HighWaterMarkFile {
    path: PathBuf,
    file: File,
    /// The version of the slot that was written last.
    version: u64,
    /// The slot, 0 or 1, that was last written with an fsync.
    durable_slot: u64,
}

/// A valid slot of the file.
struct Slot {
    version: u64,
    mark: HighWaterMark,
}

impl HighWaterMarkFile {
    /// Opens the file, or creates an empty one. The mark is `None` if no slot is valid.
    pub(in crate::store) fn open(path: &Path) -> Result<(Self, Option<HighWaterMark>), DirectoryError> {
        let has_full_size = files::read(path)?.is_some_and(|content| content.len() as u64 == SLOTS * SLOT_BYTES);
        if !has_full_size {
            // The file gets its full size now. Later writes need no space and work on a full disk.
            files::replace(path, &vec![0; (SLOTS * SLOT_BYTES) as usize])?;
        }

        let opened = OpenOptions::new().read(true).write(true).open(path);
        let file = opened.map_err(DirectoryError::io("open", path))?;

        let mut valid_slots = Vec::new();
        for slot in 0..SLOTS {
            let mut record = [0; RECORD_BYTES];
            file.read_exact_at(&mut record, slot * SLOT_BYTES).map_err(DirectoryError::io("read", path))?;
            if let Some(valid) = decode(&record) {
                valid_slots.push((slot, valid));
            }
        }

        let durable_slots = valid_slots.iter().filter(|(slot, _)| *slot != LAGGING_SLOT);
        let durable_slot = durable_slots.max_by_key(|(_, valid)| valid.version).map_or(0, |(slot, _)| *slot);

        let newest = valid_slots.iter().map(|(_, valid)| valid).max_by_key(|slot| slot.version);
        let mark = newest.map(|slot| slot.mark);
        let version = newest.map_or(0, |slot| slot.version);
        Ok((Self { path: path.into(), file, version, durable_slot }, mark))
    }

    /// Writes a new version of the mark.
    pub(in crate::store) fn write(&mut self, mark: HighWaterMark, sync: SyncMode) -> Result<(), DirectoryError> {
        self.version += 1;
        let slot = match sync {
            SyncMode::Later => LAGGING_SLOT,
            SyncMode::Now => 1 - self.durable_slot,
        };

        let record = encode(self.version, mark);
        self.file.write_all_at(&record, slot * SLOT_BYTES).map_err(DirectoryError::io("write", &self.path))?;

        if sync == SyncMode::Now {
            self.file.sync_data().map_err(DirectoryError::io("fsync", &self.path))?;
            self.durable_slot = slot;
        }
        Ok(())
    }
}

fn encode(version: u64, mark: HighWaterMark) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    let fields = [MAGIC, version, mark.published, mark.counter, u64::from(mark.clean)];
    for (at, field) in fields.iter().enumerate() {
        record[at * 8..at * 8 + 8].copy_from_slice(&field.to_le_bytes());
    }

    let checksum = xxh3_64(&record[..CHECKSUM_OFFSET]);
    record[CHECKSUM_OFFSET..].copy_from_slice(&checksum.to_le_bytes());
    record
}

/// Returns `None` if the slot is damaged or was never written.
fn decode(record: &[u8; RECORD_BYTES]) -> Option<Slot> {
    let (fields, _) = record.as_chunks::<8>();
    let [magic, version, published, counter, clean, checksum] =
        std::array::from_fn(|at| u64::from_le_bytes(fields[at]));

    let is_valid = magic == MAGIC && checksum == xxh3_64(&record[..CHECKSUM_OFFSET]) && clean <= 1;
    if !is_valid {
        return None;
    }

    let mark = HighWaterMark { published, counter, clean: clean == 1 };
    Some(Slot { version, mark })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(published: u64) -> HighWaterMark {
        HighWaterMark { published, counter: published * 10, clean: published % 2 == 1 }
    }

    #[test]
    fn the_latest_mark_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let (mut file, read) = HighWaterMarkFile::open(&path).unwrap();
        assert_eq!(read, None);
        for (n, sync) in
            [(1, SyncMode::Now), (2, SyncMode::Later), (3, SyncMode::Later), (4, SyncMode::Now), (5, SyncMode::Now)]
        {
            file.write(mark(n), sync).unwrap();
            let (reopened, read) = HighWaterMarkFile::open(&path).unwrap();
            assert_eq!(read, Some(mark(n)));
            file = reopened;
        }
    }

    #[test]
    fn a_torn_slot_leaves_the_one_before() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let (mut file, _) = HighWaterMarkFile::open(&path).unwrap();
        file.write(mark(1), SyncMode::Now).unwrap();
        file.write(mark(2), SyncMode::Now).unwrap();
        file.write(mark(3), SyncMode::Later).unwrap();
        for at in 0..RECORD_BYTES as u64 {
            let mut whole = std::fs::read(&path).unwrap();
            let place = (LAGGING_SLOT * SLOT_BYTES + at) as usize;
            whole[place] ^= 0x10;
            let torn = dir.path().join("torn");
            std::fs::write(&torn, whole).unwrap();
            assert_eq!(HighWaterMarkFile::open(&torn).unwrap().1, Some(mark(2)), "byte {at}");
        }
    }

    #[test]
    fn a_synced_write_spares_the_last_durable_mark() {
        for is_reopened in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("mark");
            let (mut file, _) = HighWaterMarkFile::open(&path).unwrap();
            file.write(mark(1), SyncMode::Now).unwrap();
            let mut on_disk = std::fs::read(&path).unwrap();

            file.write(mark(2), SyncMode::Later).unwrap();
            if is_reopened {
                file = HighWaterMarkFile::open(&path).unwrap().0;
            }
            file.write(mark(3), SyncMode::Now).unwrap();

            // A power loss drops the second write, and tears the third.
            let written = std::fs::read(&path).unwrap();
            for at in 0..(LAGGING_SLOT * SLOT_BYTES) as usize {
                if on_disk[at] != written[at] {
                    on_disk[at] = 0xff;
                }
            }
            std::fs::write(&path, on_disk).unwrap();

            assert_eq!(HighWaterMarkFile::open(&path).unwrap().1, Some(mark(1)), "reopened: {is_reopened}");
        }
    }

    #[test]
    fn a_file_of_another_size_is_no_mark() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        std::fs::write(&path, b"RONDOMK1").unwrap();
        assert_eq!(HighWaterMarkFile::open(&path).unwrap().1, None);
    }
}
