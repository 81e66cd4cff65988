//! Files with a checksum.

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

/// Size of the parts in which a large file is written. S3 allows 10,000 parts.
const PART_BYTES: usize = 8 << 20;
/// Maximum number of parts of one file that are written at the same time.
const PARTS_MAX: usize = 2;

/// The content of a file, as it arrives.
pub(crate) type Pieces = BoxStream<'static, Result<Bytes, Error>>;

/// An XXH3 checksum of 128 bits, as 32 hex digits in JSON.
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
        let digits = text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let checksum = digits.then(|| u128::from_str_radix(&text, 16).ok()).flatten();
        checksum.map(Self).ok_or_else(|| format!("{text:?} is not a checksum of 32 hex digits"))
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

    /// Passes the pieces on, and ends with an error if they were not those of this file (B2). `file` is its name in errors.
    pub(crate) fn checking(self, file: String, pieces: Pieces) -> Pieces {
        let state = (file, pieces, Box::<Xxh3>::default(), 0);
        let checked = stream::try_unfold(state, move |(file, mut pieces, mut hasher, bytes)| async move {
            match pieces.try_next().await? {
                Some(piece) => {
                    hasher.update(&piece);
                    let bytes = bytes + piece.len() as u64;
                    Ok(Some((piece, (file, pieces, hasher, bytes))))
                }
                None if Checksum(hasher.digest128()) == self.checksum => Ok(None),
                None => {
                    self.check_size(&file, Some(bytes)).and(Err(Error::damaged(file, "its checksum does not match")))
                }
            }
        });
        checked.boxed()
    }

    /// Compares the size that the file has, if it exists.
    pub(crate) fn check_size(self, file: &str, found: Option<u64>) -> Result<(), Error> {
        match found {
            Some(bytes) if bytes == self.bytes => Ok(()),
            Some(bytes) => Err(Error::damaged(file, format!("it has {bytes} bytes instead of {}", self.bytes))),
            None => Err(Error::Missing { file: file.into() }),
        }
    }
}

/// A file that is being written. It appears once it is complete and durable.
pub(crate) struct FileWriter {
    file: String,
    writer: BufWriter,
    encryption: Option<Encryption>,
    hasher: Box<Xxh3>,
    bytes: u64,
}

impl FileWriter {
    /// `file` is the file's name in errors.
    pub(crate) fn new(store: Arc<dyn ObjectStore>, path: Path, file: String) -> Self {
        let writer = BufWriter::with_capacity(store, path, PART_BYTES).with_max_concurrency(PARTS_MAX);
        Self { file, writer, encryption: None, hasher: Box::default(), bytes: 0 }
    }

    /// Encrypts the file if there are recipients. Size and checksum are those of the encrypted bytes.
    pub(crate) fn encrypted(self, to: Option<&Recipients>) -> Self {
        Self { encryption: to.map(Encryption::new), ..self }
    }

    pub(crate) async fn put(&mut self, bytes: Bytes) -> Result<(), Error> {
        let encrypted = self.encryption.as_mut().map(|encryption| encryption.put(&bytes));
        self.store(encrypted.unwrap_or(bytes)).await
    }

    async fn store(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.hasher.update(&bytes);
        self.bytes += bytes.len() as u64;
        self.writer.put(bytes).await.map_err(|error| Error::storage(self.file.clone(), error))
    }

    /// Waits until the file is durable.
    pub(crate) async fn finish(mut self) -> Result<FileInfo, Error> {
        if let Some(encryption) = self.encryption.take() {
            self.store(encryption.finish()).await?;
        }
        let info = FileInfo { bytes: self.bytes, checksum: Checksum(self.hasher.digest128()) };
        // The error of the store is inside of the I/O error.
        let failed = |error: std::io::Error| match error.downcast::<object_store::Error>() {
            Ok(error) => Error::storage(self.file.clone(), error),
            Err(error) => {
                let source = Box::new(error);
                Error::storage(self.file.clone(), object_store::Error::Generic { store: "backup", source })
            }
        };
        self.writer.shutdown().await.map_err(failed)?;
        Ok(info)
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
