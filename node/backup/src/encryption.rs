//! Encrypts and decrypts the files of a backup, in the format of age (<https://age-encryption.org/v1>).
//!
//! In age's terms, a *recipient* is a public key and an *identity* is a private key. The library has a blocking
//! interface, while files are read and written asynchronously, so a [`SharedBuffer`] in memory stands between them.
#![expect(deprecated, reason = "existing backups and settings have X25519 keys")]

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use age::stream::{StreamReader, StreamWriter};
use age::{Decryptor, Encryptor, x25519};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::file::ByteStream;

/// Maximum number of public keys of a backup.
const RECIPIENTS_MAX: usize = 16;

/// Maximum size of a file with private keys.
const IDENTITIES_BYTES_MAX: u64 = 64 << 10;

/// The size of the chunks that age encrypts.
const CHUNK_BYTES: usize = 64 << 10;

const IN_MEMORY: &str = "invariant: a write to memory cannot fail";

/// The public keys of a backup. The private key of any one decrypts it. As text, they are separated by commas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Recipients(BTreeSet<String>);

impl FromStr for Recipients {
    type Err = String;

    /// The error does not repeat the text, which may be a private key.
    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("expected 1 to {RECIPIENTS_MAX} public keys, as printed by `age-keygen -y`: age1…");

        let mut keys = BTreeSet::new();
        for item in text.split(',') {
            let key: x25519::Recipient = rondo_text::trim(item).parse().map_err(|_| invalid())?;
            keys.insert(key.to_string());
        }

        if keys.len() > RECIPIENTS_MAX {
            return Err(invalid());
        }
        Ok(Self(keys))
    }
}

impl TryFrom<String> for Recipients {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Recipients> for String {
    fn from(recipients: Recipients) -> Self {
        Vec::from_iter(recipients.0).join(",")
    }
}

impl fmt::Display for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from(self.clone()))
    }
}

/// Private keys.
#[derive(Default)]
pub struct Identities(Vec<x25519::Identity>);

impl Identities {
    /// Reads a file as `age-keygen` writes it: one key to a line, and comments.
    pub fn read(file: &Path) -> Result<Self, String> {
        let invalid = || String::from("expected private keys, as written by `age-keygen`: AGE-SECRET-KEY-1…");
        let text = rondo_text::read_file(file, IDENTITIES_BYTES_MAX).map_err(|error| error.to_string())?;

        let mut keys = Vec::new();
        for line in text.split(['\r', '\n']).map(rondo_text::trim) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            keys.push(line.parse().map_err(|_| invalid())?);
        }

        if keys.is_empty() {
            return Err(invalid());
        }
        Ok(Self(keys))
    }

    /// Whether one of these private keys belongs to one of the public keys.
    pub(crate) fn can_decrypt(&self, recipients: &Recipients) -> bool {
        self.0.iter().any(|key| recipients.0.contains(&key.to_public().to_string()))
    }

    /// Decrypts a file that these keys [can decrypt](Self::can_decrypt). `file` is its name in errors.
    pub(crate) async fn decrypt(&self, file: String, encrypted: ByteStream) -> Result<ByteStream, Error> {
        // The stream is fused, because `SharedBuffer::fill` polls it again after its end.
        let mut encrypted = encrypted.fuse().boxed();
        let buffer = SharedBuffer::default();
        buffer.fill(&mut encrypted).await?;

        let header = Decryptor::new(buffer.clone()).map_err(|_| undecryptable(&file))?;
        let reader = header.decrypt(self.0.iter().map(|key| key as _)).map_err(|_| undecryptable(&file))?;

        let decryption = Decryption { reader, buffer, encrypted, file };
        Ok(stream::try_unfold(decryption, Decryption::next).boxed())
    }
}

fn undecryptable(file: &str) -> Error {
    Error::damaged(file, "it cannot be decrypted")
}

/// The state of the stream that [`Identities::decrypt`] returns.
struct Decryption {
    /// Decrypts what it reads from `buffer`.
    reader: StreamReader<SharedBuffer>,
    buffer: SharedBuffer,
    encrypted: ByteStream,
    file: String,
}

impl Decryption {
    /// Returns the next decrypted chunk and the state, or `None` at the end of the file.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        self.buffer.fill(&mut self.encrypted).await?;

        let mut chunk = vec![0; CHUNK_BYTES];
        let bytes_read = self.reader.read(&mut chunk).map_err(|_| undecryptable(&self.file))?;
        if bytes_read == 0 {
            return Ok(None);
        }
        Ok(Some((Bytes::from(chunk).slice(..bytes_read), self)))
    }
}

/// Encrypts one file, piece by piece.
pub(crate) struct Encryption {
    /// Writes the encrypted bytes to `output`.
    writer: StreamWriter<SharedBuffer>,
    output: SharedBuffer,
}

impl Encryption {
    pub(crate) fn new(recipients: &Recipients) -> Self {
        let parse = |text: &String| text.parse().expect("invariant: recipients are public keys");
        let keys: Vec<x25519::Recipient> = recipients.0.iter().map(parse).collect();

        let encryptor = Encryptor::with_recipients(keys.iter().map(|key| key as _))
            .expect("invariant: there is a key, and all are of one kind");

        let output = SharedBuffer::default();
        let writer = encryptor.wrap_output(output.clone()).expect(IN_MEMORY);
        Self { writer, output }
    }

    /// Takes the next plain bytes, and returns the encrypted bytes that are ready.
    pub(crate) fn put(&mut self, bytes: &[u8]) -> Bytes {
        self.writer.write_all(bytes).expect(IN_MEMORY);
        self.output.drain()
    }

    /// Returns the last encrypted bytes of the file.
    pub(crate) fn finish(self) -> Bytes {
        self.writer.finish().expect(IN_MEMORY).drain()
    }
}

/// A queue of encrypted bytes. The library owns one clone, and this module uses another to fill or drain it.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<VecDeque<u8>>>);

impl SharedBuffer {
    /// Buffers more than the library's next read needs, which is the header or one chunk. The library cannot wait, and
    /// would take an empty buffer for the end of the file.
    async fn fill(&self, encrypted: &mut ByteStream) -> Result<(), Error> {
        while self.0.lock().len() < 2 * CHUNK_BYTES {
            let Some(piece) = encrypted.try_next().await? else { break };
            self.0.lock().extend(&piece[..]);
        }
        Ok(())
    }

    fn drain(&self) -> Bytes {
        let bytes = std::mem::take(&mut *self.0.lock());
        Vec::from(bytes).into()
    }
}

impl Read for SharedBuffer {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.lock().read(buffer)
    }
}

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_comes_back_whatever_its_size_and_its_pieces() {
        let key = x25519::Identity::generate();
        let (recipients, identities) = (key.to_public().to_string().parse().unwrap(), Identities(vec![key]));
        let decrypted = async |file: &[u8]| {
            let pieces: Vec<_> = file.chunks(1_000).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
            identities.decrypt("f".into(), stream::iter(pieces).boxed()).await?.try_collect::<Vec<_>>().await
        };
        for size in [0, 1, CHUNK_BYTES, 3 * CHUNK_BYTES + 1] {
            let (plain, mut encryption) = (vec![7; size], Encryption::new(&recipients));
            let file = [encryption.put(&plain), encryption.finish()].concat();
            assert_eq!(decrypted(&file).await.unwrap().concat(), plain);
            assert!(decrypted(&file[..file.len() - 17]).await.unwrap_err().is_damage(), "{size}");
        }
    }
}
