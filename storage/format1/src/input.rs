//! Helpers for the decoders of this crate: [`Input`] reads numbers from bytes, and [`InputFile`] reads bytes from
//! files.
//!
//! A file that is missing or data that ends early gives `None`, which the callers report as damage. Only an error of
//! the disk gives a [`ReadError`].

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::ReadError;

/// A varint has seven bits in each byte, so ten bytes hold any `u64`.
const VARINT_BYTES_MAX: usize = 10;
/// This bit is set in every byte of a varint but the last.
const VARINT_CONTINUES: u8 = 0x80;

/// The bytes that are not read yet. Each method consumes what it returns.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn take(&mut self, len: u64) -> Option<&'a [u8]> {
        let len = usize::try_from(len).ok()?;
        self.0.split_off(..len)
    }

    /// Returns `None` unless the next bytes are `magic`.
    pub(crate) fn expect_magic(&mut self, magic: &[u8]) -> Option<()> {
        let found = self.take(magic.len() as u64)?;
        if found == magic { Some(()) } else { None }
    }

    /// Reads a little-endian number that is `len` bytes long, at most eight.
    pub(crate) fn number(&mut self, len: u64) -> Option<u64> {
        let mut number = 0;
        for &byte in self.take(len)?.iter().rev() {
            number = number << 8 | u64::from(byte);
        }
        Some(number)
    }

    /// Reads a checksum of 128 bits.
    pub(crate) fn checksum(&mut self) -> Option<u128> {
        let bytes = self.take(16)?.try_into().ok()?;
        Some(u128::from_le_bytes(bytes))
    }

    /// Reads an unsigned LEB128 number.
    pub(crate) fn varint(&mut self) -> Option<u64> {
        let last = self.0.iter().take(VARINT_BYTES_MAX).position(|&byte| byte & VARINT_CONTINUES == 0)?;
        let bytes = self.take(last as u64 + 1)?;

        let mut number = 0;
        for &byte in bytes.iter().rev() {
            number = number << 7 | u64::from(byte & !VARINT_CONTINUES);
        }
        Some(number)
    }

    /// Reads a varint, and then that many bytes.
    pub(crate) fn length_prefixed(&mut self) -> Option<&'a [u8]> {
        let len = self.varint()?;
        self.take(len)
    }
}

/// A file that is open for reading.
pub(crate) struct InputFile {
    path: PathBuf,
    file: File,
    pub(crate) len: u64,
}

impl InputFile {
    /// Returns `None` if the file is missing.
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, ReadError> {
        let opened = File::open(path).and_then(|file| {
            let len = file.metadata()?.len();
            Ok(Self { path: path.into(), file, len })
        });
        if_found(path, opened)
    }

    /// Returns `None` if the file ends before `offset + len`.
    pub(crate) fn read(&self, offset: u64, len: u64) -> Result<Option<Vec<u8>>, ReadError> {
        if offset.saturating_add(len) > self.len {
            return Ok(None);
        }

        let mut bytes = vec![0; len as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(ReadError::at(&self.path))?;
        Ok(Some(bytes))
    }
}

/// Turns the error of a missing file into `None`, and adds the path to any other error.
pub(crate) fn if_found<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, ReadError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ReadError::at(path)(error)),
    }
}

/// Returns the numbers that `parse` finds in the file names of a directory, in ascending order.
pub(crate) fn ids_in(dir: &Path, parse: impl Fn(&str) -> Option<u64>) -> Result<Vec<u64>, ReadError> {
    let Some(entries) = if_found(dir, fs::read_dir(dir))? else { return Ok(Vec::new()) };

    let mut ids = Vec::new();
    for entry in entries {
        let name = entry.map_err(ReadError::at(dir))?.file_name();
        if let Some(id) = name.to_str().and_then(&parse) {
            ids.push(id);
        }
    }

    ids.sort_unstable();
    Ok(ids)
}
