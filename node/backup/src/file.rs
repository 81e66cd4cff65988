//! Computes the size and checksum of a backup's file while it is written, and verifies them while it is read
//! (invariant B2 in `lib.rs`).

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::ObjectStore;
use object_store::buffered::BufWriter;
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::encryption::{Encryption, Recipients};
use crate::error::Error;

/// Size of the parts in which a large file is uploaded. S3 allows 10,000 parts.
const PART_BYTES: usize = 8 << 20;

/// Maximum number of parts of one file that are uploaded at the same time.
const CONCURRENT_PARTS_MAX: usize = 2;

/// The length of a checksum as text.
const CHECKSUM_HEX_DIGITS: usize = 32;

/// The content of a file, piece by piece.
pub(crate) type ByteStream = BoxStream<'static, Result<Bytes, Error>>;

/// An XXH3 checksum of 128 bits. JSON has it as 32 hex digits in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Checksum(pub u128);

impl Checksum {
    /// Computes the checksum of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self(xxh3_128(bytes))
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl TryFrom<String> for Checksum {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // `from_str_radix` also accepts upper case and a sign. Some damage to a checksum would then go unnoticed.
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let is_canonical = text.len() == CHECKSUM_HEX_DIGITS && text.bytes().all(is_digit);

        if is_canonical && let Ok(checksum) = u128::from_str_radix(&text, 16) {
            return Ok(Self(checksum));
        }
        Err(format!("{text:?} is not a checksum of 32 hex digits"))
    }
}

impl From<Checksum> for String {
    fn from(checksum: Checksum) -> Self {
        checksum.to_string()
    }
}

/// Size and checksum of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInfo {
    /// Size in bytes.
    pub bytes: u64,

    /// Checksum of all bytes.
    pub checksum: Checksum,
}

impl FileInfo {
    /// Size and checksum of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self { bytes: bytes.len() as u64, checksum: Checksum::of(bytes) }
    }

    /// Passes a file's content on, and ends it with an error if it does not have this checksum. `file` is the file's
    /// name in errors.
    pub(crate) fn check_stream(self, file: String, content: ByteStream) -> ByteStream {
        let reader = CheckingReader { expected: self, file, content, hasher: Box::default(), bytes_read: 0 };
        stream::try_unfold(reader, CheckingReader::next).boxed()
    }

    /// Fails unless a file has this size. `found` is its actual size, or `None` if it does not exist.
    pub(crate) fn check_size(self, file: &str, found: Option<u64>) -> Result<(), Error> {
        match found {
            Some(bytes) if bytes == self.bytes => Ok(()),
            Some(bytes) => Err(Error::damaged(file, format!("it has {bytes} bytes instead of {}", self.bytes))),
            None => Err(Error::Missing { file: file.into() }),
        }
    }
}

/// The state of the stream that [`FileInfo::check_stream`] returns.
struct CheckingReader {
    expected: FileInfo,
    file: String,
    content: ByteStream,
    hasher: Box<Xxh3>,
    bytes_read: u64,
}

impl CheckingReader {
    /// Returns the next piece and the reader, or `None` at the end of an intact file.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        if let Some(piece) = self.content.try_next().await? {
            self.hasher.update(&piece);
            self.bytes_read += piece.len() as u64;
            return Ok(Some((piece, self)));
        }

        if Checksum(self.hasher.digest128()) == self.expected.checksum {
            return Ok(None);
        }

        // A wrong size makes the more helpful message.
        self.expected.check_size(&self.file, Some(self.bytes_read))?;
        Err(Error::damaged(self.file, "its checksum does not match"))
    }
}

/// A file that is being written. It appears once it is complete and durable.
pub(crate) struct FileWriter {
    /// The file's name in errors.
    file: String,
    writer: BufWriter,
    encryption: Option<Encryption>,
    hasher: Box<Xxh3>,
    bytes_written: u64,
}

impl FileWriter {
    /// `file` is the file's name in errors.
    pub(crate) fn new(store: Arc<dyn ObjectStore>, path: Path, file: String) -> Self {
        let writer = BufWriter::with_capacity(store, path, PART_BYTES).with_max_concurrency(CONCURRENT_PARTS_MAX);
        Self { file, writer, encryption: None, hasher: Box::default(), bytes_written: 0 }
    }

    /// Encrypts the file if there are public keys. Size and checksum are those of the encrypted bytes, so that checking
    /// the file needs no private key.
    pub(crate) fn encrypted(self, to: Option<&Recipients>) -> Self {
        Self { encryption: to.map(Encryption::new), ..self }
    }

    /// Appends bytes to the file.
    pub(crate) async fn put(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        if let Some(encryption) = &mut self.encryption {
            bytes = encryption.put(&bytes);
        }
        self.store(bytes).await
    }

    async fn store(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.hasher.update(&bytes);
        self.bytes_written += bytes.len() as u64;
        self.writer.put(bytes).await.map_err(|error| Error::storage(self.file.clone(), error))
    }

    /// Completes the file, and waits until it is durable.
    pub(crate) async fn finish(mut self) -> Result<FileInfo, Error> {
        if let Some(encryption) = self.encryption.take() {
            self.store(encryption.finish()).await?;
        }

        let info = FileInfo { bytes: self.bytes_written, checksum: Checksum(self.hasher.digest128()) };
        self.writer.shutdown().await.map_err(|error| Error::storage(self.file.clone(), store_error(error)))?;
        Ok(info)
    }
}

/// Recovers the store's error, which `AsyncWrite` has wrapped in an I/O error.
fn store_error(error: std::io::Error) -> object_store::Error {
    match error.downcast::<object_store::Error>() {
        Ok(inner) => inner,
        Err(other) => object_store::Error::Generic { store: "backup", source: Box::new(other) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_has_one_form() {
        let checksum = Checksum(0xab);
        let text = "000000000000000000000000000000ab";
        assert_eq!(serde_json::to_string(&checksum).unwrap(), format!("\"{text}\""));
        assert_eq!(Checksum::try_from(text.to_owned()), Ok(checksum));
        for bad in [&text[1..], &text.to_uppercase(), "", &text.replace("ab", "+b")] {
            assert!(Checksum::try_from(bad.to_owned()).is_err(), "{bad}");
        }
    }
}
