//! The files of the commit log, called *segments*: their names, their headers, and how a new one is prepared.
//!
//! A segment is a page with a [`Header`], followed by *records*, which hold the writes. It is written once from front
//! to back. It gets an id and a *salt* when it is created: a random number that seeds the checksums of its records.
//!
//! A segment may reuse a [spare](super::spares): the file of an earlier segment whose writes are all in tables, kept in
//! another directory. The old records in that file have another salt, so their checksums do not match, and recovery
//! ignores them as it ignores zeros.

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
/// The most zeros that one step of [`NewSegment::prepare`] writes.
const ZEROS_BYTES: u64 = 1 << 20;
const EXTENSION: &str = "log";

/// The positions of the fields in a segment's header. Numbers are little-endian, and all other bytes are zero.
mod field {
    use std::ops::Range;

    pub(super) const MAGIC: Range<usize> = 0..8;
    pub(super) const VERSION: Range<usize> = 8..12;
    pub(super) const ID: Range<usize> = 16..24;
    pub(super) const SALT: Range<usize> = 24..32;
    /// Covers all bytes before it.
    pub(super) const CHECKSUM: Range<usize> = 32..40;
}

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

    /// Returns the first page of the segment.
    pub(super) fn encode(self) -> Vec<u8> {
        let mut page = vec![0; usize::try_from(PAGE_BYTES).expect("invariant: a page fits into memory")];
        page[field::MAGIC].copy_from_slice(&MAGIC);
        page[field::VERSION].copy_from_slice(&VERSION.to_le_bytes());
        page[field::ID].copy_from_slice(&self.id.to_le_bytes());
        page[field::SALT].copy_from_slice(&self.salt.to_le_bytes());

        let checksum = xxh3_64(&page[..field::CHECKSUM.start]);
        page[field::CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
        page
    }

    /// Decodes the header of segment `id`. Returns `None` if the header is damaged or belongs to another segment.
    pub(super) fn decode(bytes: &[u8], id: u64) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;

        let is_known_format = header[field::MAGIC] == MAGIC && u32_at(header, field::VERSION.start) == VERSION;
        let is_intact = xxh3_64(&header[..field::CHECKSUM.start]) == u64_at(header, field::CHECKSUM.start);
        let is_this_segment = u64_at(header, field::ID.start) == id;
        if !is_known_format || !is_intact || !is_this_segment {
            return None;
        }

        Some(Self { id, salt: u64_at(header, field::SALT.start) })
    }
}

/// Returns the path of segment `id` in `dir`.
pub(super) fn path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.{EXTENSION}"))
}

/// Returns the ids of the segments in `dir`, in ascending order.
///
/// # Errors
/// The directory cannot be read or contains another kind of file.
pub(super) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut ids = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let Some(id) = id_of(&path) else {
            let reason = format!("{} is not a file of the commit log", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        };
        ids.push(id);
    }

    ids.sort_unstable();
    Ok(ids)
}

/// Returns the id in the name of a segment, or `None` if this is not such a name.
fn id_of(path: &Path) -> Option<u64> {
    if path.extension()? != EXTENSION {
        return None;
    }

    let digits = path.file_stem()?.to_str()?;
    u64::from_str_radix(digits, 16).ok()
}

/// A segment that can take records. Its name and header are on disk.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) header: Header,
    pub(super) file: Arc<File>,
}

/// A segment that is being prepared.
///
/// A new file is filled with zeros before use. Overwriting them changes no file metadata, which makes `fdatasync`
/// cheaper. The segment may be used before it is completely filled. Its file is removed if it never becomes a
/// [`Segment`].
#[derive(Debug)]
pub(super) struct NewSegment {
    /// `None` after it became a [`Segment`].
    segment: Option<Segment>,
    path: PathBuf,
    /// The length of the file so far.
    file_bytes: u64,
    /// True if the name and the header are on disk.
    is_durable: bool,
}

impl NewSegment {
    /// Creates the file, which must not exist, and writes its header.
    ///
    /// # Errors
    /// The disk returned an error.
    pub(super) fn create(dir: &Path, id: u64) -> io::Result<Self> {
        let header = Header::new(id)?;
        let path = path(dir, id);
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;

        // From here on, an error drops `new`, which removes the file.
        let segment = Segment { header, file: Arc::new(file) };
        let new = Self { segment: Some(segment), path, file_bytes: RECORDS_START, is_durable: false };

        new.file().write_all_at(&header.encode(), 0)?;
        Ok(new)
    }

    /// Turns the file `spare`, which used to be a segment in `dir`, into segment `id`.
    ///
    /// Recovery reports damage if the id in a file's name differs from the id in its header. So the header changes only
    /// while the file is outside `dir`, and the syncs ensure that no crash can undo that order.
    ///
    /// # Errors
    /// The disk returned an error. The caller removes `spare`.
    pub(super) fn reuse(dir: &Path, id: u64, spare: &Path) -> io::Result<Self> {
        let header = Header::new(id)?;
        let path = path(dir, id);
        let file = File::options().read(true).write(true).open(spare)?;
        let file_bytes = file.metadata()?.len().max(RECORDS_START);

        // The file's old name in `dir` must be durably gone before the header changes.
        sync_dir(dir)?;
        file.write_all_at(&header.encode(), 0)?;

        // The new header must be on disk before the file gets its new name.
        sync_and_uncache(&file)?;
        fs::rename(spare, &path)?;

        let segment = Segment { header, file: Arc::new(file) };
        Ok(Self { segment: Some(segment), path, file_bytes, is_durable: false })
    }

    fn file(&self) -> &File {
        &self.segment.as_ref().expect("invariant: only `begin` takes the segment").file
    }

    /// Takes one step towards a file of `target_bytes`, by appending zeros. Returns true if it must be called again.
    /// The last step makes the name and the header durable.
    ///
    /// # Errors
    /// The disk returned an error.
    pub(super) fn prepare(&mut self, dir: &Path, target_bytes: u64) -> io::Result<bool> {
        let missing_bytes = target_bytes.saturating_sub(self.file_bytes);
        if missing_bytes == 0 {
            self.make_durable(dir)?;
            return Ok(false);
        }

        let step_bytes = missing_bytes.min(ZEROS_BYTES);
        let zeros = vec![0; usize::try_from(step_bytes).expect("invariant: `ZEROS_BYTES` is small")];
        self.file().write_all_at(&zeros, self.file_bytes)?;

        // Each step is synced separately. Otherwise a sync of the log might have to wait for all the data that the file
        // system has held back.
        sync_and_uncache(self.file())?;
        self.file_bytes += step_bytes;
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

/// Syncs a file that records will overwrite, and drops it from the page cache.
///
/// Linux caches a large write, such as that of the zeros, in large *folios* (runs of pages), and a small write dirties
/// a whole folio. If the file stayed in the cache, each sync of the log would count as up to a megabyte of writes, for
/// as long as the file is reused. Writes of records end on a page boundary, so the dropped pages are never read back.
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
