//! Reads bytes from the file of a table, either waiting for the disk or not.
//!
//! The threads that serve requests must never wait for the disk, so they read with [`IoMode::NonBlocking`]. Such a read
//! succeeds only if the kernel's page cache has all the data. It takes two system calls:
//!
//! 1. mincore(2) checks whether the pages are cached. It needs a memory map of the file. The map itself is never read,
//!    because a disk error would then raise a signal.
//! 2. preadv2(2) with `RWF_NOWAIT` (Linux 4.14) copies the data, and gives up if a page is missing.
//!
//! The second call alone is not enough. The kernel requests a missing page from the disk before it gives up. If the
//! disk hangs, those requests fill its queue, and further calls block.
//!
//! In two rare cases a read still sends one request to the disk: if the page leaves the cache between the calls, or if
//! an earlier sequential read has marked it as the page at which the kernel reads ahead.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw};
use rondo_platform::read_without_waiting;
use rustix::buffer::spare_capacity;

use super::super::call_timer::PendingCalls;
use super::super::row::{IoMode, ReadError};

/// The maximum number of pages in a read that does not wait. A worker copies 256 KiB in about 20 µs.
const PAGES_MAX: usize = 65;
/// Prevents updates of the file's access time, which are writes that can wait for the file system's journal. Only the
/// owner of a file may use this flag.
const OPEN_FLAGS: i32 = rondo_platform::NO_ACCESS_TIME;

pub(super) struct TableFile {
    file: File,
    /// The map for mincore(2). `None` if it cannot be determined which pages are in memory, so every read may wait.
    map: Option<MmapRaw>,
    page_bytes: usize,
    /// Tracks the blocking reads of all tables, so that the engine's status can show a disk that hangs.
    reads: Arc<PendingCalls>,
}

impl TableFile {
    /// Opens the file. Waits for the disk.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub(super) fn open(path: &Path, reads: Arc<PendingCalls>) -> io::Result<Self> {
        let page_bytes = rustix::param::page_size();

        match OpenOptions::new().read(true).custom_flags(OPEN_FLAGS).open(path) {
            Ok(file) => {
                let map = map_if_useful(&file);
                Ok(Self { file, map, page_bytes, reads })
            }
            // The file belongs to another user. A map is then useless, because mincore(2) reports every page as cached.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Ok(Self { file: File::open(path)?, map: None, page_bytes, reads })
            }
            Err(error) => Err(error),
        }
    }

    /// Reads `len` bytes from `offset` on.
    pub(super) fn read(&self, offset: u64, len: usize, mode: IoMode) -> Result<Bytes, ReadError> {
        match mode {
            IoMode::Blocking => {
                let read = self.reads.track(|| read_exactly(&self.file, offset, len));
                read.map(Bytes::from).map_err(|error| read_error(&error))
            }
            IoMode::NonBlocking => self.read_from_page_cache(offset, len),
        }
    }

    fn read_from_page_cache(&self, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        if !self.is_in_memory(offset, len) {
            return Err(ReadError::NeedsDisk);
        }

        let mut bytes = vec![0; len];
        read_without_waiting(&self.file, &mut bytes, offset).map_err(|_| ReadError::NeedsDisk)?;
        Ok(bytes.into())
    }

    /// Lets the kernel begin to read `len` bytes from `offset` on into the page cache.
    pub(super) fn begin_read(&self, offset: u64, len: u64) {
        rondo_platform::begin_read(&self.file, offset, len);
    }

    /// True if the page cache has all these bytes. False also if that cannot be determined.
    pub(super) fn is_in_memory(&self, offset: u64, len: usize) -> bool {
        let Some(map) = &self.map else { return false };
        let Some((start, count)) = self.pages_of(map.len(), offset, len) else { return false };

        let mut pages = [0_u8; PAGES_MAX];
        // SAFETY: the address is within the map. It is a multiple of the page size, because the map begins at one.
        // `pages` has an entry for each of the `count` pages, and the last of them begins within the map.
        #[allow(unsafe_code, reason = "there is no safe wrapper of mincore")]
        let status = unsafe {
            libc::mincore(map.as_mut_ptr().add(start).cast(), count * self.page_bytes, pages.as_mut_ptr().cast())
        };

        // The lowest bit of each entry is set if that page is cached.
        status == 0 && pages[..count].iter().all(|page| page & 1 == 1)
    }

    /// Returns the offset of the first page of a byte range, and the number of its pages. Returns `None` if the range
    /// cannot be checked.
    fn pages_of(&self, map_len: usize, offset: u64, len: usize) -> Option<(usize, usize)> {
        let offset = usize::try_from(offset).ok()?;
        let end = offset.checked_add(len)?;
        if len == 0 || end > map_len {
            return None;
        }

        let start = offset / self.page_bytes * self.page_bytes;
        let count = (end - start).div_ceil(self.page_bytes);
        if count > PAGES_MAX {
            return None;
        }
        Some((start, count))
    }
}

/// Maps the file into memory, if a trial shows that it can be read without waiting.
fn map_if_useful(file: &File) -> Option<MmapRaw> {
    let is_supported = match read_without_waiting(file, &mut [0], 0) {
        Ok(()) => true,
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    };
    if !is_supported {
        return None;
    }
    MmapOptions::new().map_raw_read_only(file).ok()
}

/// Reads into a new buffer, without filling it with zeros first.
fn read_exactly(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(len);

    while bytes.len() < len {
        let position = offset + bytes.len() as u64;
        let count = rustix::io::retry_on_intr(|| rustix::io::pread(file, spare_capacity(&mut bytes), position))?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    // The buffer's capacity may be larger than was asked for.
    bytes.truncate(len);
    Ok(bytes)
}

/// Converts the error of a read. A file that ends early counts as damaged, because no later read can succeed.
fn read_error(error: &io::Error) -> ReadError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => ReadError::Damaged("a table file is truncated".to_owned()),
        _ => ReadError::Disk(error.to_string()),
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
pub(in crate::disk) mod tests {
    use super::*;

    /// Makes the kernel drop the cached pages of a file.
    pub(in crate::disk) fn forget(path: &Path) {
        // Opened before, because the kernel would load a page that is read to see whether it is gone.
        let table = TableFile::open(path, Arc::default()).unwrap();
        table.file.sync_all().unwrap();
        rustix::fs::fadvise(&table.file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        assert!(table.map.is_some() && !table.is_in_memory(0, 1), "this file system keeps its pages cached");
    }

    /// Creates a file of `bytes` bytes.
    fn file(bytes: usize) -> (tempfile::NamedTempFile, TableFile) {
        let named = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(named.path(), vec![7; bytes]).unwrap();
        let file = TableFile::open(named.path(), Arc::default()).unwrap();
        (named, file)
    }

    fn read(file: &TableFile, offset: usize, len: usize) -> Result<(), ReadError> {
        let bytes = file.read(offset as u64, len, IoMode::NonBlocking)?;
        assert!(bytes.len() == len && bytes.iter().all(|&byte| byte == 7));
        Ok(())
    }

    #[test]
    #[ignore = "needs a TMPDIR on a disk, whose cached pages can be seen and dropped"]
    fn what_was_written_can_be_read_until_the_kernel_forgets_it() {
        let page = rustix::param::page_size();
        let bytes = 5 * page + 100;
        let (named, file) = file(bytes);
        assert_eq!(read(&file, 0, bytes), Ok(()));
        assert_eq!(read(&file, page - 10, 20), Ok(()));
        forget(named.path());
        let each_page = || (0..6).map(|number| read(&file, number * page + 50, 20));
        assert!(each_page().all(|read| read == Err(ReadError::NeedsDisk)));
        assert!(each_page().all(|read| read == Err(ReadError::NeedsDisk)), "a failed read does not load the pages");
        assert_eq!(file.read(0, bytes, IoMode::Blocking).unwrap(), vec![7; bytes]);
        assert!(each_page().all(|read| read == Ok(())));
    }

    #[test]
    #[ignore = "needs a TMPDIR on a disk, whose cached pages can be seen and dropped"]
    fn what_the_file_did_not_have_and_too_much_at_once_needs_the_disk() {
        let page = rustix::param::page_size();
        let bytes = (PAGES_MAX + 1) * page;
        let (_named, file) = file(bytes);
        assert_eq!(read(&file, page, PAGES_MAX * page), Ok(()));
        for (offset, len) in [(0, 0), (0, bytes), (1, PAGES_MAX * page), (bytes, 1), (usize::MAX, 1)] {
            assert_eq!(read(&file, offset, len), Err(ReadError::NeedsDisk), "{len} bytes from {offset}");
        }
    }

    #[test]
    fn a_file_that_was_cut_is_damaged_and_not_a_disk_that_refuses() {
        let (named, file) = file(10_000);
        File::options().write(true).open(named.path()).unwrap().set_len(5_000).unwrap();
        assert!(matches!(file.read(4_000, 2_000, IoMode::Blocking), Err(ReadError::Damaged(_))));
    }
}
