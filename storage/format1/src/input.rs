//! Reads numbers from bytes, and bytes from files. Whatever is missing or ends early is `None`.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::ReadError;

/// The bytes that are not read yet. Numbers are little-endian.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn take(&mut self, len: u64) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(len).ok()?)
    }

    pub(crate) fn magic(&mut self, magic: &[u8]) -> Option<()> {
        (self.take(magic.len() as u64)? == magic).then_some(())
    }

    /// A number of up to eight bytes.
    pub(crate) fn number(&mut self, bytes: u64) -> Option<u64> {
        Some(self.take(bytes)?.iter().rfold(0, |number, &byte| number << 8 | u64::from(byte)))
    }

    pub(crate) fn checksum(&mut self) -> Option<u128> {
        self.take(16)?.try_into().ok().map(u128::from_le_bytes)
    }

    /// An unsigned LEB128 number.
    pub(crate) fn varint(&mut self) -> Option<u64> {
        let last = self.0.iter().take(10).position(|&byte| byte < 0x80)?;
        Some(self.take(last as u64 + 1)?.iter().rfold(0, |number, &byte| number << 7 | u64::from(byte & 0x7f)))
    }

    /// Bytes with a varint of their length before them.
    pub(crate) fn counted(&mut self) -> Option<&'a [u8]> {
        let len = self.varint()?;
        self.take(len)
    }
}

/// An open file.
pub(crate) struct InputFile {
    path: PathBuf,
    file: File,
    pub(crate) len: u64,
}

impl InputFile {
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, ReadError> {
        let open = |file: File| Ok(Self { path: path.into(), len: file.metadata()?.len(), file });
        if_found(path, File::open(path).and_then(open))
    }

    pub(crate) fn read(&self, offset: u64, len: u64) -> Result<Option<Vec<u8>>, ReadError> {
        if offset.saturating_add(len) > self.len {
            return Ok(None);
        }
        let mut bytes = vec![0; len as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(ReadError::at(&self.path))?;
        Ok(Some(bytes))
    }
}

pub(crate) fn if_found<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, ReadError> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some).map_err(ReadError::at(path)),
    }
}

/// The numbers that `parse` finds in the names of a directory, ascending.
pub(crate) fn ids_in(dir: &Path, parse: impl Fn(&str) -> Option<u64>) -> Result<Vec<u64>, ReadError> {
    let mut ids = Vec::new();
    for entry in if_found(dir, fs::read_dir(dir))?.into_iter().flatten() {
        ids.extend(entry.map_err(ReadError::at(dir))?.file_name().to_str().and_then(&parse));
    }
    ids.sort_unstable();
    Ok(ids)
}
