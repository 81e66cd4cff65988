//! Writes and reads the file in which a backup stores a partition's rows.
//!
//! A row is an entry as a node stores it: a *row key* (token, bucket and key), and an *envelope* with the versions.
//!
//! | bytes | content (numbers are little-endian) |
//! |---|---|
//! | 12 | [`MAGIC`] |
//! | 2, 4, …, … | for each row: the lengths of its row key and its envelope, and then both |

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::TryStreamExt;

use crate::error::Error;
use crate::file::{ByteStream, FileInfo, FileWriter};

/// The beginning of the file: its kind, and the version of its format.
pub(crate) const MAGIC: &[u8; 12] = b"RONDOROW\x01\0\0\0";

/// The size of the two lengths before each row.
const ROW_HEADER_BYTES: usize = 6;

/// Largest envelope that a node can store, in bytes.
const ENVELOPE_BYTES_MAX: usize = rondo_storage::engine::VALUE_BYTES_MAX;

/// The writer passes its buffer on to the file once it has this many bytes.
const FLUSH_BYTES: usize = 256 << 10;

/// Writes rows to a file.
pub(crate) struct RowsWriter {
    file: FileWriter,
    buffer: BytesMut,
}

impl RowsWriter {
    pub(crate) fn new(file: FileWriter) -> Self {
        Self { file, buffer: BytesMut::from(&MAGIC[..]) }
    }

    pub(crate) async fn put(&mut self, row_key: &[u8], envelope: &[u8]) -> Result<(), Error> {
        let key_bytes = u16::try_from(row_key.len()).expect("invariant: a row key has at most 1,288 bytes");
        let envelope_bytes = u32::try_from(envelope.len()).expect("invariant: an envelope has less than 4 GiB");

        self.buffer.put_u16_le(key_bytes);
        self.buffer.put_u32_le(envelope_bytes);
        self.buffer.extend_from_slice(row_key);
        self.buffer.extend_from_slice(envelope);

        if self.buffer.len() >= FLUSH_BYTES {
            let full = std::mem::take(&mut self.buffer);
            self.file.put(full.freeze()).await?;
        }
        Ok(())
    }

    pub(crate) async fn finish(mut self) -> Result<FileInfo, Error> {
        self.file.put(self.buffer.freeze()).await?;
        self.file.finish().await
    }
}

/// Splits a file into rows. It does not check their content.
pub(crate) struct RowsReader {
    /// The file's name in errors.
    file: String,
    content: ByteStream,

    /// The bytes that have arrived, and have not been returned yet.
    buffer: BytesMut,

    has_read_magic: bool,
}

impl RowsReader {
    pub(crate) fn new(file: String, content: ByteStream) -> Self {
        Self { file, content, buffer: BytesMut::new(), has_read_magic: false }
    }

    /// Returns the next row key and envelope, or `None` at the end of the file.
    pub(crate) async fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        if !self.has_read_magic {
            self.read_magic().await?;
        }

        if !self.fill(ROW_HEADER_BYTES).await? {
            return if self.buffer.is_empty() { Ok(None) } else { Err(self.truncated()) };
        }
        let mut header = &self.buffer[..ROW_HEADER_BYTES];
        let key_bytes = usize::from(header.get_u16_le());
        let envelope_bytes = header.get_u32_le() as usize;

        // A damaged length must not make the reader buffer gigabytes.
        if envelope_bytes > ENVELOPE_BYTES_MAX {
            return Err(Error::damaged(&self.file, format!("it has a row of {envelope_bytes} bytes")));
        }
        if !self.fill(ROW_HEADER_BYTES + key_bytes + envelope_bytes).await? {
            return Err(self.truncated());
        }

        self.buffer.advance(ROW_HEADER_BYTES);
        let row_key = self.buffer.split_to(key_bytes).freeze();
        let envelope = self.buffer.split_to(envelope_bytes).freeze();
        Ok(Some((row_key, envelope)))
    }

    async fn read_magic(&mut self) -> Result<(), Error> {
        let is_long_enough = self.fill(MAGIC.len()).await?;
        if !is_long_enough || !self.buffer.starts_with(MAGIC) {
            return Err(Error::damaged(&self.file, "it does not start with a row file header"));
        }

        self.buffer.advance(MAGIC.len());
        self.has_read_magic = true;
        Ok(())
    }

    /// Reads until the buffer has at least this many bytes. Returns false if the file ends first.
    async fn fill(&mut self, bytes: usize) -> Result<bool, Error> {
        while self.buffer.len() < bytes {
            let Some(piece) = self.content.try_next().await? else { return Ok(false) };
            self.buffer.extend_from_slice(&piece);
        }
        Ok(true)
    }

    fn truncated(&self) -> Error {
        Error::damaged(&self.file, "it ends in the middle of a row")
    }
}
