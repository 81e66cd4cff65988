//! Encrypts files to public keys, in the format of age (<https://age-encryption.org/v1>).
#![expect(deprecated, reason = "existing backups and settings have X25519 keys")]

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use age::stream::StreamWriter;
use age::{Decryptor, Encryptor, x25519};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::file::Pieces;

/// Maximum number of public keys of a backup.
const RECIPIENTS_MAX: usize = 16;
/// Maximum size of a file with private keys.
const IDENTITIES_BYTES_MAX: u64 = 64 << 10;
/// The format encrypts chunks of this size.
const CHUNK_BYTES: usize = 64 << 10;
const IN_MEMORY: &str = "invariant: a write to memory cannot fail";

/// Public keys, each of which can open a backup. As text, they are separated by commas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Recipients(BTreeSet<String>);

impl FromStr for Recipients {
    type Err = String;

    /// The error does not repeat the text, which may be a private key.
    fn from_str(text: &str) -> Result<Self, String> {
        let read = |key| Some(rondo_text::trim(key).parse::<x25519::Recipient>().ok()?.to_string());
        let keys: Option<BTreeSet<_>> = text.split(',').map(read).collect();
        let needed = || format!("expected 1 to {RECIPIENTS_MAX} public keys, as printed by `age-keygen -y`: age1…");
        keys.filter(|keys| keys.len() <= RECIPIENTS_MAX).map(Self).ok_or_else(needed)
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
    /// Reads a file as `age-keygen` writes it: a key in each line, and comments.
    pub fn read(file: &Path) -> Result<Self, String> {
        let text = rondo_text::read_file(file, IDENTITIES_BYTES_MAX).map_err(|error| error.to_string())?;
        let lines = text.split(['\r', '\n']).map(rondo_text::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let keys: Option<Vec<_>> = lines.map(|line| line.parse().ok()).collect();
        let needed = "expected private keys, as written by `age-keygen`: AGE-SECRET-KEY-1…";
        keys.filter(|keys| !keys.is_empty()).map(Self).ok_or_else(|| needed.into())
    }

    /// Whether one of these keys belongs to one of those.
    pub(crate) fn open(&self, recipients: &Recipients) -> bool {
        self.0.iter().any(|key| recipients.0.contains(&key.to_public().to_string()))
    }

    /// Decrypts a file that these keys [open](Self::open). `file` is its name in errors.
    pub(crate) async fn decrypt(&self, file: String, pieces: Pieces) -> Result<Pieces, Error> {
        let damaged = |file: &str| Error::damaged(file, "it cannot be decrypted");
        let (queue, mut pieces) = (Queue::default(), pieces.fuse().boxed());
        queue.fill(&mut pieces).await?;
        let reader = Decryptor::new(queue.clone()).and_then(|header| header.decrypt(self.0.iter().map(|key| key as _)));
        let state = (reader.map_err(|_| damaged(&file))?, queue, pieces, file);
        let chunks = stream::try_unfold(state, move |(mut reader, queue, mut pieces, file)| async move {
            queue.fill(&mut pieces).await?;
            let mut chunk = vec![0; CHUNK_BYTES];
            let bytes = reader.read(&mut chunk).map_err(|_| damaged(&file))?;
            Ok((bytes > 0).then(|| (Bytes::from(chunk).slice(..bytes), (reader, queue, pieces, file))))
        });
        Ok(chunks.boxed())
    }
}

/// Encrypts one file, piece by piece.
pub(crate) struct Encryption {
    writer: StreamWriter<Queue>,
    encrypted: Queue,
}

impl Encryption {
    pub(crate) fn new(recipients: &Recipients) -> Self {
        let key = |text: &String| text.parse().expect("invariant: recipients are public keys");
        let (keys, encrypted): (Vec<x25519::Recipient>, _) = (recipients.0.iter().map(key).collect(), Queue::default());
        let encryptor = Encryptor::with_recipients(keys.iter().map(|key| key as _));
        let encryptor = encryptor.expect("invariant: there is a key, and all are of one kind");
        Self { writer: encryptor.wrap_output(encrypted.clone()).expect(IN_MEMORY), encrypted }
    }

    /// Returns the next bytes of the file.
    pub(crate) fn put(&mut self, bytes: &[u8]) -> Bytes {
        self.writer.write_all(bytes).expect(IN_MEMORY);
        self.encrypted.drain()
    }

    /// Returns the last bytes of the file.
    pub(crate) fn finish(self) -> Bytes {
        self.writer.finish().expect(IN_MEMORY).drain()
    }
}

/// Bytes between the library, which cannot wait, and the target.
#[derive(Clone, Default)]
struct Queue(Arc<Mutex<VecDeque<u8>>>);

impl Queue {
    /// Fetches more than one read of the library takes, which is the header or a chunk.
    async fn fill(&self, pieces: &mut Pieces) -> Result<(), Error> {
        while self.0.lock().len() < 2 * CHUNK_BYTES {
            let Some(piece) = pieces.try_next().await? else { break };
            self.0.lock().extend(&piece[..]);
        }
        Ok(())
    }

    fn drain(&self) -> Bytes {
        Vec::from(std::mem::take(&mut *self.0.lock())).into()
    }
}

impl Read for Queue {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.lock().read(buffer)
    }
}

impl Write for Queue {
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
