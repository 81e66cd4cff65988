//! The rows of a partition, one after the other (docs/internals/formats.md): lengths, row key and envelope.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::StreamExt;

use crate::error::Error;
use crate::file::{FileInfo, FileWriter, Pieces};

/// The beginning of the file: what it is, and its format.
pub(crate) const MAGIC: &[u8; 12] = b"RONDOROW\x01\0\0\0";
/// Length of the two lengths before each row.
const HEADER: usize = 6;
/// Largest envelope that a node can store, in bytes.
const ENVELOPE_BYTES_MAX: usize = rondo_storage::engine::VALUE_BYTES_MAX;
/// Rows are handed on once they have this many bytes.
const PIECE_BYTES: usize = 256 << 10;

/// Writes rows to a file.
pub(crate) struct RowsWriter {
    file: FileWriter,
    piece: BytesMut,
}

impl RowsWriter {
    pub(crate) fn new(file: FileWriter) -> Self {
        Self { file, piece: BytesMut::from(&MAGIC[..]) }
    }

    pub(crate) async fn put(&mut self, row: &[u8], envelope: &[u8]) -> Result<(), Error> {
        let row_bytes = u16::try_from(row.len()).expect("invariant: a row key has at most 1,288 bytes");
        let envelope_bytes = u32::try_from(envelope.len()).expect("invariant: an envelope has less than 4 GiB");
        self.piece.put_u16_le(row_bytes);
        self.piece.put_u32_le(envelope_bytes);
        self.piece.extend_from_slice(row);
        self.piece.extend_from_slice(envelope);
        if self.piece.len() < PIECE_BYTES {
            return Ok(());
        }
        self.file.put(std::mem::take(&mut self.piece).freeze()).await
    }

    pub(crate) async fn finish(mut self) -> Result<FileInfo, Error> {
        self.file.put(self.piece.freeze()).await?;
        self.file.finish().await
    }
}

/// Reads rows from a file. It checks the form only.
pub(crate) struct RowsReader {
    file: String,
    stream: Pieces,
    rest: BytesMut,
    begun: bool,
}

impl RowsReader {
    pub(crate) fn new(file: String, stream: Pieces) -> Self {
        Self { file, stream, rest: BytesMut::new(), begun: false }
    }

    /// Returns the next row key and envelope.
    pub(crate) async fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        if !self.begun {
            if !self.fill(MAGIC.len()).await? || self.rest[..MAGIC.len()] != MAGIC[..] {
                return Err(Error::damaged(&self.file, "it does not start with a row file header"));
            }
            self.rest.advance(MAGIC.len());
            self.begun = true;
        }
        if !self.fill(HEADER).await? {
            return if self.rest.is_empty() { Ok(None) } else { Err(self.cut()) };
        }
        let mut header = &self.rest[..HEADER];
        let (row_bytes, envelope_bytes) = (usize::from(header.get_u16_le()), header.get_u32_le() as usize);
        if envelope_bytes > ENVELOPE_BYTES_MAX {
            return Err(Error::damaged(&self.file, format!("it has a row of {envelope_bytes} bytes")));
        }
        if !self.fill(HEADER + row_bytes + envelope_bytes).await? {
            return Err(self.cut());
        }
        self.rest.advance(HEADER);
        let row = self.rest.split_to(row_bytes).freeze();
        Ok(Some((row, self.rest.split_to(envelope_bytes).freeze())))
    }

    /// Reads until so many bytes are there. False if the file ends before.
    async fn fill(&mut self, bytes: usize) -> Result<bool, Error> {
        while self.rest.len() < bytes {
            let Some(piece) = self.stream.next().await.transpose()? else { return Ok(false) };
            self.rest.extend_from_slice(&piece);
        }
        Ok(true)
    }

    fn cut(&self) -> Error {
        Error::damaged(&self.file, "it ends in the middle of a row")
    }
}
