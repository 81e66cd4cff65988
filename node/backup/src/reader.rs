//! Reads a backup, together with those that it builds on.
//!
//! Each row is checked by itself: its token is the hash of its key, and its envelope has a checksum. So the intact rows of a
//! damaged file can be used.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use rondo_api::backup::{RowId, SavedToken};
use rondo_storage::Key;
use rondo_storage::versions::Object;

use crate::encryption::Identities;
use crate::error::Error;
use crate::file::{FileInfo, Pieces};
use crate::index::Index;
use crate::manifest::{self, Manifest};
use crate::plan::Part;
use crate::rows::RowsReader;
use crate::target::Target;

/// A complete backup.
pub struct BackupReader {
    target: Arc<Target>,
    /// The backup, and those that it builds on.
    chain: Vec<Manifest>,
    identities: Identities,
}

/// What was wrong with the files that were read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    /// A message for each damaged or missing file.
    pub files: Vec<String>,
    /// The partitions of which rows may be lost.
    pub partitions: Vec<u16>,
}

/// The intact objects of some partitions.
pub struct Objects<'a> {
    backup: &'a BackupReader,
    waiting: Range<u16>,
    current: Option<Partition<'a>>,
    /// Complete after the last object. Unless it is empty, objects may be missing.
    pub damage: Damage,
}

/// The partition that is being read.
struct Partition<'a> {
    number: u16,
    /// Its rows, and whether each was returned. `None` if the index is damaged.
    ids: Option<Vec<(RowId, bool)>>,
    /// The backups whose rows are still to be read.
    backups: &'a [Manifest],
    rows: Option<RowsReader>,
    has_damaged_rows: bool,
}

impl BackupReader {
    /// `chain` comes from [`Catalogue::chain`](crate::Catalogue::chain).
    pub fn new(target: Arc<Target>, chain: Vec<Manifest>) -> Self {
        assert!(!chain.is_empty(), "invariant: a chain has a backup");
        Self { target, chain, identities: Identities::default() }
    }

    /// Takes the private keys for rows and tokens. Fails if the backup needs another one.
    pub fn unlock(self, identities: Identities) -> Result<Self, Error> {
        match &self.manifest().encrypted_to {
            Some(recipients) if !identities.open(recipients) => Err(Error::Encrypted(recipients.clone())),
            _ => Ok(Self { identities, ..self }),
        }
    }

    /// The manifest of the backup itself.
    pub fn manifest(&self) -> &Manifest {
        &self.chain[0]
    }

    /// The rows that a partition had, sorted.
    pub async fn ids(&self, partition: u16) -> Result<Vec<RowId>, Error> {
        Ok(self.index(partition).await?.ids)
    }

    /// The chain from the backup that has the index of a partition. It is never empty.
    fn chain_of(&self, partition: u16) -> &[Manifest] {
        &self.chain[self.chain.iter().position(|manifest| !manifest.shares(partition)).unwrap_or(0)..]
    }

    /// Whether the rows of a partition are known to have this digest (B5).
    pub(crate) fn has(&self, partition: u16, digest: Option<u64>) -> bool {
        digest.is_some() && self.chain_of(partition)[0].digests.get(&partition) == digest.as_ref()
    }

    pub(crate) async fn index(&self, partition: u16) -> Result<Index, Error> {
        let manifest = &self.chain_of(partition)[0];
        let Some((file, info)) = manifest.file(partition, Part::Index) else {
            let file = self.shown(manifest, manifest::FILE);
            return Err(Error::damaged(file, format!("it lists no index for partition {partition}")));
        };
        let bytes = self.target.read(&format!("{}/{file}", manifest.name), info.bytes).await?;
        let file = self.shown(manifest, file);
        if FileInfo::of(&bytes) != info {
            return Err(Error::damaged(file, "its checksum does not match"));
        }
        Index::decode(&file, &bytes)
    }

    /// The access tokens. `None` if the backup was made without them.
    pub async fn tokens(&self) -> Result<Option<Vec<SavedToken>>, Error> {
        let manifest = self.manifest();
        let found = manifest.files.iter().find(|(name, _)| name.starts_with(manifest::TOKENS));
        let Some((file, info)) = found else { return Ok(None) };
        // Another file of any size may stand in its place.
        self.target.check(&format!("{}/{file}", manifest.name), *info).await?;
        let pieces: Vec<_> = self.content(manifest, file, *info).await?.try_collect().await?;
        let tokens = serde_json::from_slice(&pieces.concat());
        tokens.map_err(|error| Error::damaged(self.shown(manifest, file), error.to_string()))
    }

    /// The partition of a key. Partitions are equal ranges of tokens.
    pub fn partition_of(&self, key: &Key) -> u16 {
        ((u128::from(key.token().0) * u128::from(self.manifest().partitions)) >> u64::BITS) as u16
    }

    /// Reads these partitions.
    pub fn objects(&self, partitions: Range<u16>) -> Objects<'_> {
        Objects { backup: self, waiting: partitions, current: None, damage: Damage::default() }
    }

    async fn content(&self, manifest: &Manifest, file: &str, info: FileInfo) -> Result<Pieces, Error> {
        let pieces = self.target.stream_checked(&format!("{}/{file}", manifest.name), info).await?;
        match manifest.encrypted_to {
            Some(_) => self.identities.decrypt(self.shown(manifest, file), pieces).await,
            None => Ok(pieces),
        }
    }

    fn shown(&self, manifest: &Manifest, file: &str) -> String {
        self.target.shown(&format!("{}/{file}", manifest.name))
    }
}

impl Damage {
    /// Notes the error if it is damage, and returns any other.
    pub fn note<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if error.is_damage() => {
                self.files.push(error.to_string());
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

impl<'a> Objects<'a> {
    /// Returns the next object. Damage is no error, but is noted.
    pub async fn next(&mut self) -> Result<Option<(Key, Object)>, Error> {
        loop {
            let Some(partition) = &mut self.current else {
                let Some(number) = self.waiting.next() else { return Ok(None) };
                self.current = Some(self.open(number).await?);
                continue;
            };
            match self.damage.note(partition.next(self.backup).await)? {
                Some(Some(found)) => return Ok(Some(found)),
                Some(None) => {
                    self.damage.partitions.extend(partition.lacks_rows(self.backup).then_some(partition.number));
                    self.current = None;
                }
                None => (partition.rows, partition.has_damaged_rows) = (None, true),
            }
        }
    }

    async fn open(&mut self, number: u16) -> Result<Partition<'a>, Error> {
        let ids = self.damage.note(self.backup.ids(number).await)?;
        let ids = ids.map(|ids| ids.into_iter().map(|id| (id, false)).collect());
        // Without the index, a row of an earlier backup may be one that was deleted since (B3).
        let chain = self.backup.chain_of(number);
        let backups = if ids.is_some() { chain } else { &chain[..1] };
        Ok(Partition { number, ids, backups, rows: None, has_damaged_rows: false })
    }
}

impl Partition<'_> {
    async fn next(&mut self, backup: &BackupReader) -> Result<Option<(Key, Object)>, Error> {
        loop {
            let Some(rows) = &mut self.rows else {
                let Some(manifest) = self.backups.split_off_first() else { return Ok(None) };
                if let Some((file, info)) = manifest.file(self.number, Part::Rows) {
                    let content = backup.content(manifest, file, info).await?;
                    self.rows = Some(RowsReader::new(backup.shown(manifest, file), content));
                }
                continue;
            };
            match rows.next().await?.map(|(row, envelope)| self.take(row, &envelope)) {
                Some(Some(found)) => return Ok(Some(found)),
                Some(None) => {}
                None => self.rows = None,
            }
        }
    }

    /// Decodes a row if it is intact, belongs to the backup, and was not returned yet.
    fn take(&mut self, row: Bytes, envelope: &Bytes) -> Option<(Key, Object)> {
        let stored = Key::from_row(row).ok()?;
        let key = Key::new(stored.bucket(), stored.key()).ok().filter(|key| key.row() == stored.row())?;
        let (id, object) = ((key.token().0, Object::digest(envelope)?), Object::decode(envelope).ok()?);
        let Some(ids) = &mut self.ids else { return Some((key, object)) };
        let at = ids.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        (!std::mem::replace(&mut ids[at].1, true)).then_some((key, object))
    }

    fn lacks_rows(&self, backup: &BackupReader) -> bool {
        match &self.ids {
            Some(ids) => ids.iter().any(|(_, is_taken)| !is_taken),
            None => self.has_damaged_rows || backup.chain_of(self.number)[0].builds_on.is_some(),
        }
    }
}
