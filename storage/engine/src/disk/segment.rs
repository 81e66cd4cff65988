//! Segments of the commit log: their names, headers and creation.
//!
//! A segment gets its number and its salt when it is created, and is written once from front to back. Its file may be one
//! of the [`spares`](super::spares). The old records in that have another salt, so they are no more valid than zeros.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::files::sync_dir;
use super::record::{u32_at, u64_at};

/// Writes end on a multiple of this size, so that the kernel never has to read a page before it changes part of it.
pub(super) const PAGE_BYTES: u64 = 4_096;
/// Offset of the first record. The header occupies the first page.
pub(super) const RECORDS_START: u64 = PAGE_BYTES;

const MAGIC: [u8; 8] = *b"RONDOLOG";
const VERSION: u32 = 2;
const HEADER_BYTES: usize = 40;
const ZEROS_BYTES: u64 = 1 << 20;
const EXTENSION: &str = "log";

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The number in the file's name.
    pub(super) id: u64,
    /// A random number that seeds the checksums of the records.
    pub(super) salt: u64,
}

impl Header {
    fn new(id: u64) -> io::Result<Self> {
        let salt = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self { id, salt })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mut page = vec![0; usize::try_from(PAGE_BYTES).expect("invariant: a page fits into memory")];
        page[..8].copy_from_slice(&MAGIC);
        page[8..12].copy_from_slice(&VERSION.to_le_bytes());
        page[16..24].copy_from_slice(&self.id.to_le_bytes());
        page[24..32].copy_from_slice(&self.salt.to_le_bytes());
        let checksum = xxh3_64(&page[..32]);
        page[32..40].copy_from_slice(&checksum.to_le_bytes());
        page
    }

    /// Decodes the header of segment `id`. Returns `None` if the header is damaged or belongs to another segment.
    pub(super) fn decode(bytes: &[u8], id: u64) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;
        let is_whole =
            header[..8] == MAGIC && u32_at(header, 8) == VERSION && xxh3_64(&header[..32]) == u64_at(header, 32);
        let found = Self { id: u64_at(header, 16), salt: u64_at(header, 24) };
        (is_whole && found.id == id).then_some(found)
    }
}

pub(super) fn path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.{EXTENSION}"))
}

/// Returns the numbers of the segments in `dir`, in ascending order.
///
/// # Errors
/// The directory cannot be read or contains another kind of file.
pub(super) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let id = u64::from_str_radix(stem, 16).ok().filter(|_| path.extension().is_some_and(|it| it == EXTENSION));
        let unknown = || format!("{} is not a file of the commit log", path.display());
        ids.push(id.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, unknown()))?);
    }
    ids.sort_unstable();
    Ok(ids)
}

/// A segment that can take records. Its name and header are on disk.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) header: Header,
    pub(super) file: Arc<File>,
}

/// A segment that is being prepared. A new file is filled with zeros before use, because overwriting changes no metadata,
/// which makes `fdatasync` cheaper. It may be used before all of it is filled. Its file is removed if it never becomes a
/// [`Segment`].
#[derive(Debug)]
pub(super) struct NewSegment {
    /// `None` after it became a [`Segment`].
    segment: Option<Segment>,
    path: PathBuf,
    written: u64,
    /// True if the name and the header are on disk.
    is_durable: bool,
}

impl NewSegment {
    /// Creates the file, which must not exist, and writes its header.
    ///
    /// # Errors
    /// The disk returned an error.
    pub(super) fn create(dir: &Path, id: u64) -> io::Result<Self> {
        let (header, path) = (Header::new(id)?, path(dir, id));
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        let segment = Segment { header, file: Arc::new(file) };
        let new = Self { segment: Some(segment), path, written: RECORDS_START, is_durable: false };
        new.file().write_all_at(&header.encode(), 0)?;
        Ok(new)
    }

    /// Makes a segment of the file `spare`, which was one in `dir` before. The order of the steps leaves no moment at which
    /// a crash finds a name in `dir` with the header of another segment. That would count as damage.
    ///
    /// # Errors
    /// The disk returned an error. The caller removes `spare`.
    pub(super) fn reuse(dir: &Path, id: u64, spare: &Path) -> io::Result<Self> {
        let (header, path) = (Header::new(id)?, path(dir, id));
        let file = File::options().read(true).write(true).open(spare)?;
        let written = file.metadata()?.len().max(RECORDS_START);
        // The old name must be gone for good before the header changes, and the header on disk before the new name.
        sync_dir(dir)?;
        file.write_all_at(&header.encode(), 0)?;
        sync_and_uncache(&file)?;
        fs::rename(spare, &path)?;
        let segment = Segment { header, file: Arc::new(file) };
        Ok(Self { segment: Some(segment), path, written, is_durable: false })
    }

    fn file(&self) -> &File {
        &self.segment.as_ref().expect("invariant: only `begin` takes the segment").file
    }

    /// Writes the next part of the zeros, up to `bytes` in all. Returns true if more is left. Each part is synced
    /// separately. Otherwise a sync of the log might have to wait for all data that the file system holds back.
    ///
    /// # Errors
    /// The disk returned an error.
    pub(super) fn prepare(&mut self, dir: &Path, bytes: u64) -> io::Result<bool> {
        let len = bytes.saturating_sub(self.written).min(ZEROS_BYTES);
        if len == 0 {
            self.make_durable(dir)?;
            return Ok(false);
        }
        let zeros = vec![0; usize::try_from(len).expect("invariant: `ZEROS_BYTES` is small")];
        self.file().write_all_at(&zeros, self.written)?;
        sync_and_uncache(self.file())?;
        self.written += len;
        Ok(true)
    }

    fn make_durable(&mut self, dir: &Path) -> io::Result<()> {
        if !self.is_durable {
            self.file().sync_all()?;
            sync_dir(dir)?;
            self.is_durable = true;
        }
        Ok(())
    }

    /// Makes the segment ready for records, even if only part of it is filled with zeros.
    ///
    /// # Errors
    /// The disk returned an error.
    pub(super) fn begin(mut self, dir: &Path) -> io::Result<Segment> {
        self.make_durable(dir)?;
        Ok(self.segment.take().expect("invariant: the segment is taken only here"))
    }
}

/// Syncs a file that records will overwrite, and drops it from the page cache. Linux caches a large write in large folios,
/// and a small write dirties a whole folio. Each sync of the log would then count as up to a megabyte of writes, for as long
/// as the file is reused. Records end on a page boundary, so the dropped pages are never read back.
fn sync_and_uncache(file: &File) -> io::Result<()> {
    file.sync_data()?;
    rondo_platform::drop_cached_pages(file);
    Ok(())
}

impl Drop for NewSegment {
    fn drop(&mut self) {
        if self.segment.is_some() {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_reads_back_and_damage_is_noticed() {
        let header = Header::new(7).unwrap();
        let page = header.encode();
        assert_eq!(Header::decode(&page, 7), Some(header));
        assert_eq!(Header::decode(&page, 8), None);
        for at in 0..HEADER_BYTES {
            let mut damaged = page.clone();
            damaged[at] ^= 1;
            assert!(Header::decode(&damaged, 7).is_none(), "byte {at}");
        }
    }

    #[test]
    fn a_name_is_never_taken_twice() {
        let dir = tempfile::tempdir().unwrap();
        let mut new = NewSegment::create(dir.path(), 1).unwrap();
        while new.prepare(dir.path(), 3 * ZEROS_BYTES).unwrap() {}
        new.begin(dir.path()).unwrap();
        assert_eq!(NewSegment::create(dir.path(), 1).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::metadata(path(dir.path(), 1)).unwrap().len(), 3 * ZEROS_BYTES);
        NewSegment::create(dir.path(), 2).unwrap().begin(dir.path()).unwrap();
        drop(NewSegment::create(dir.path(), 3).unwrap());
        assert_eq!(list(dir.path()).unwrap(), [1, 2]);
        fs::write(dir.path().join("notes"), "").unwrap();
        assert!(list(dir.path()).unwrap_err().to_string().contains("notes is not a file of the commit log"));
    }
}
