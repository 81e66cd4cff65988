//! The high-water mark: the engine's last durable sequence number, stored outside of the engine. It reveals at the next
//! start that an engine has lost acknowledged writes, because an older copy was restored or the disk ignored an fsync.
//!
//! The file has three slots, each in its own 4 KiB block. Slot 2 is written about once a second without an fsync. It
//! may lag, which only makes the comparison more lenient. Slots 0 and 1 are written in turn with an fsync, at a clean
//! shutdown and at the start that follows. A write cut short by a power loss damages at most one slot. The slot written
//! last counts. The mark may contain only numbers that are durable in the engine. Otherwise a power loss would look
//! like lost writes.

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
/// Magic, turn, published, counter, clean, checksum.
const RECORD_BYTES: usize = 6 * 8;

/// The content of a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct HighWaterMark {
    /// The engine's published sequence number. Everything up to it was durable.
    pub(in crate::store) published: u64,
    /// The highest counter of any dot.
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

#[derive(Debug)]
pub(in crate::store) struct HighWaterMarkFile {
    path: PathBuf,
    file: File,
    turn: u64,
}

impl HighWaterMarkFile {
    /// Opens the file, or creates an empty one. The mark is `None` if no slot is valid.
    pub(in crate::store) fn open(path: &Path) -> Result<(Self, Option<HighWaterMark>), DirectoryError> {
        if files::read(path)?.is_none_or(|content| content.len() as u64 != SLOTS * SLOT_BYTES) {
            // The file gets its full size now. Later writes need no space and work on a full disk.
            files::replace(path, &vec![0; (SLOTS * SLOT_BYTES) as usize])?;
        }
        let opened = OpenOptions::new().read(true).write(true).open(path);
        let file = opened.map_err(DirectoryError::io("open", path))?;
        let mut slots = Vec::new();
        for slot in 0..SLOTS {
            let mut record = [0; RECORD_BYTES];
            file.read_exact_at(&mut record, slot * SLOT_BYTES).map_err(DirectoryError::io("read", path))?;
            slots.extend(decode(&record));
        }
        let newest = slots.iter().max_by_key(|(turn, _)| *turn);
        let mark = newest.map(|(_, newest)| *newest);
        let turn = newest.map_or(0, |(turn, _)| *turn);
        Ok((Self { path: path.into(), file, turn }, mark))
    }

    pub(in crate::store) fn write(&mut self, mark: HighWaterMark, sync: SyncMode) -> Result<(), DirectoryError> {
        self.turn += 1;
        let slot = match sync {
            SyncMode::Later => LAGGING_SLOT,
            SyncMode::Now => self.turn % 2,
        };
        let written = self.file.write_all_at(&encode(self.turn, mark), slot * SLOT_BYTES);
        written.map_err(DirectoryError::io("write", &self.path))?;
        match sync {
            SyncMode::Later => Ok(()),
            SyncMode::Now => self.file.sync_data().map_err(DirectoryError::io("fsync", &self.path)),
        }
    }
}

fn encode(turn: u64, mark: HighWaterMark) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    let fields = [MAGIC, turn, mark.published, mark.counter, u64::from(mark.clean)];
    for (at, field) in fields.iter().enumerate() {
        record[at * 8..at * 8 + 8].copy_from_slice(&field.to_le_bytes());
    }
    let checksum = xxh3_64(&record[..RECORD_BYTES - 8]);
    record[RECORD_BYTES - 8..].copy_from_slice(&checksum.to_le_bytes());
    record
}

fn decode(record: &[u8; RECORD_BYTES]) -> Option<(u64, HighWaterMark)> {
    let (fields, _) = record.as_chunks::<8>();
    let field = |at: usize| u64::from_le_bytes(fields[at]);
    let whole = field(0) == MAGIC && field(5) == xxh3_64(&record[..RECORD_BYTES - 8]) && field(4) <= 1;
    whole.then(|| (field(1), HighWaterMark { published: field(2), counter: field(3), clean: field(4) == 1 }))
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
    fn a_file_of_another_size_is_no_mark() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        std::fs::write(&path, b"RONDOMK1").unwrap();
        assert_eq!(HighWaterMarkFile::open(&path).unwrap().1, None);
    }
}
