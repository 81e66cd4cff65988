//! Reads the objects and access tokens of a backup, for a restore.
//!
//! The rows of an incremental backup are spread over its *chain*: the backup itself, and the earlier ones that it
//! builds on. For each partition, an *index* lists the rows that belong to the backup. The reader goes through the
//! partition's files in the whole chain, and returns only the listed rows, so that deleted keys do not come back
//! (invariant B3 in `lib.rs`). For example, in one partition:
//!
//! | backup | its file of rows | its index |
//! |---|---|---|
//! | Monday (full) | `a`=1, `b`=1, `c`=1 | `a`=1, `b`=1, `c`=1 |
//! | Tuesday: `a` has changed, `c` is gone | `a`=2 | `a`=2, `b`=1 |
//! | Wednesday: no change | none | none |
//!
//! Reading Wednesday's backup uses Tuesday's index, and returns `a`=2 from Tuesday's file and `b`=1 from Monday's.
//!
//! Each row is checked by itself: its token is the hash of its key, and its envelope has a checksum. So the intact rows
//! of a damaged file can be used.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use rondo_api::backup::{RowId, SavedToken};
use rondo_storage::Key;
use rondo_storage::versions::Object;

use crate::encryption::Identities;
use crate::error::Error;
use crate::file::{ByteStream, FileInfo};
use crate::index::Index;
use crate::manifest::{self, Manifest};
use crate::plan::PartitionFile;
use crate::rows::RowsReader;
use crate::target::Target;

/// Reads a complete backup.
pub struct BackupReader {
    target: Arc<Target>,

    /// The manifests of the backup and of those that it builds on, newest first. A manifest lists a backup's files.
    chain: Vec<Manifest>,

    /// The private keys for an encrypted backup.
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

/// An iterator over the intact objects of some partitions.
pub struct Objects<'a> {
    backup: &'a BackupReader,
    unread_partitions: Range<u16>,
    current: Option<PartitionReader<'a>>,

    /// The damage found so far, which is all of it after the last object. Unless it is empty, objects may be missing.
    pub damage: Damage,
}

/// Reads one partition.
struct PartitionReader<'a> {
    number: u16,

    /// The rows that the index lists, sorted. `None` if the index is damaged.
    index: Option<Vec<ListedRow>>,

    /// The backups whose files of rows have not been opened yet.
    unread_backups: &'a [Manifest],

    /// The file that is being read.
    rows: Option<RowsReader>,

    has_damaged_rows: bool,
}

/// A row that belongs to the backup.
struct ListedRow {
    /// The row's token and the digest of its envelope. So an older version of the same key has another id.
    id: RowId,

    /// Whether the reader has returned this row. Several files of the chain can have it.
    is_returned: bool,
}

impl BackupReader {
    /// `chain` comes from `StoredBackups::chain`.
    pub fn new(target: Arc<Target>, chain: Vec<Manifest>) -> Self {
        assert!(!chain.is_empty(), "invariant: a chain has a backup");
        Self { target, chain, identities: Identities::default() }
    }

    /// Sets the private keys that decrypt the rows and access tokens. Fails if the backup is encrypted, and none of
    /// them fits.
    pub fn unlock(self, identities: Identities) -> Result<Self, Error> {
        if let Some(recipients) = &self.manifest().encrypted_to
            && !identities.can_decrypt(recipients)
        {
            return Err(Error::Encrypted(recipients.clone()));
        }
        Ok(Self { identities, ..self })
    }

    /// The manifest of the backup itself.
    pub fn manifest(&self) -> &Manifest {
        &self.chain[0]
    }

    /// The ids of the rows that a partition had, sorted. An id is the row's token and the digest of its envelope.
    pub async fn ids(&self, partition: u16) -> Result<Vec<RowId>, Error> {
        Ok(self.index(partition).await?.ids)
    }

    /// The part of the chain that matters for a partition. It starts at the newest backup with its own index of the
    /// partition, and continues with the older ones. Newer backups have left the partition out as unchanged
    /// (`shares_partition_with_base`). It is never empty.
    fn chain_for(&self, partition: u16) -> &[Manifest] {
        let start = self.chain.iter().position(|manifest| !manifest.shares_partition_with_base(partition)).unwrap_or(0);
        &self.chain[start..]
    }

    /// The backup that has the index of a partition.
    fn backup_with_index(&self, partition: u16) -> &Manifest {
        &self.chain_for(partition)[0]
    }

    /// The Merkle root of a partition's rows, if it is known. The next backup uses it to detect changes (B5).
    pub(crate) fn digest(&self, partition: u16) -> Option<u64> {
        self.backup_with_index(partition).digests.get(&partition).copied()
    }

    pub(crate) async fn index(&self, partition: u16) -> Result<Index, Error> {
        let manifest = self.backup_with_index(partition);
        let Some((file, info)) = manifest.file(partition, PartitionFile::Index) else {
            let manifest_path = self.full_path(manifest, manifest::FILE);
            return Err(Error::damaged(manifest_path, format!("it lists no index for partition {partition}")));
        };

        let bytes = self.target.read(&path_of(manifest, file), info.bytes).await?;
        let full_path = self.full_path(manifest, file);
        if FileInfo::of(&bytes) != info {
            return Err(Error::damaged(full_path, "its checksum does not match"));
        }
        Index::decode(&full_path, &bytes)
    }

    /// The access tokens. `None` if the backup was made without them.
    pub async fn tokens(&self) -> Result<Option<Vec<SavedToken>>, Error> {
        let manifest = self.manifest();
        let found = manifest.files.iter().find(|(name, _)| name.starts_with(manifest::TOKENS_PREFIX));
        let Some((file, info)) = found else { return Ok(None) };

        // The file is checked before it is loaded into memory, because a file of any size may have replaced it.
        self.target.check(&path_of(manifest, file), *info).await?;

        let content = self.open_file(manifest, file, *info).await?;
        let pieces: Vec<_> = content.try_collect().await?;
        let tokens = serde_json::from_slice(&pieces.concat());
        tokens.map_err(|error| Error::damaged(self.full_path(manifest, file), error.to_string()))
    }

    /// The backup's partition that has a key. Partitions are equal ranges of tokens.
    pub fn partition_of(&self, key: &Key) -> u16 {
        let token = u128::from(key.token().0);
        let partitions = u128::from(self.manifest().partitions);
        ((token * partitions) >> u64::BITS) as u16
    }

    /// Reads these partitions.
    pub fn objects(&self, partitions: Range<u16>) -> Objects<'_> {
        Objects { backup: self, unread_partitions: partitions, current: None, damage: Damage::default() }
    }

    /// Returns the decrypted content of a file. The stream ends with an error if the checksum does not match.
    async fn open_file(&self, manifest: &Manifest, file: &str, info: FileInfo) -> Result<ByteStream, Error> {
        let content = self.target.stream_checked(&path_of(manifest, file), info).await?;
        if manifest.encrypted_to.is_none() {
            return Ok(content);
        }
        self.identities.decrypt(self.full_path(manifest, file), content).await
    }

    /// The name of a backup's file in errors.
    fn full_path(&self, manifest: &Manifest, file: &str) -> String {
        self.target.full_path(&path_of(manifest, file))
    }
}

/// The path of a backup's file within the target.
fn path_of(manifest: &Manifest, file: &str) -> String {
    format!("{}/{file}", manifest.name)
}

impl Damage {
    /// Records a damaged or missing file, and returns `None` for it. Any other result is passed on.
    pub fn record_if_damage<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.is_damage() => {
                self.files.push(error.to_string());
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

impl<'a> Objects<'a> {
    /// Returns the next object. Damage is not an error: it is recorded in [`damage`](Self::damage).
    pub async fn next(&mut self) -> Result<Option<(Key, Object)>, Error> {
        loop {
            let Some(partition) = &mut self.current else {
                let Some(number) = self.unread_partitions.next() else { return Ok(None) };
                self.current = Some(self.open_partition(number).await?);
                continue;
            };

            // There are three cases: the current file is damaged (the `else`), there is an object (`object` is `Some`),
            // or the partition has ended (`object` is `None`).
            let result = partition.next(self.backup).await;
            let Some(object) = self.damage.record_if_damage(result)? else {
                partition.skip_damaged_file();
                continue;
            };
            if object.is_some() {
                return Ok(object);
            }

            // The partition has ended.
            if partition.may_lack_rows(self.backup) {
                self.damage.partitions.push(partition.number);
            }
            self.current = None;
        }
    }

    async fn open_partition(&mut self, number: u16) -> Result<PartitionReader<'a>, Error> {
        let ids = self.damage.record_if_damage(self.backup.ids(number).await)?;
        let index = ids.map(|ids| ids.into_iter().map(|id| ListedRow { id, is_returned: false }).collect());

        // Without the index, only the newest backup's rows are safe to use. A row of an earlier backup may have been
        // deleted since (B3).
        let chain = self.backup.chain_for(number);
        let unread_backups = if index.is_some() { chain } else { &chain[..1] };

        Ok(PartitionReader { number, index, unread_backups, rows: None, has_damaged_rows: false })
    }
}

impl PartitionReader<'_> {
    /// Returns the next object, or `None` after the last file.
    async fn next(&mut self, backup: &BackupReader) -> Result<Option<(Key, Object)>, Error> {
        loop {
            let Some(rows) = &mut self.rows else {
                let Some(manifest) = self.unread_backups.split_off_first() else { return Ok(None) };
                if let Some((file, info)) = manifest.file(self.number, PartitionFile::Rows) {
                    let content = backup.open_file(manifest, file, info).await?;
                    self.rows = Some(RowsReader::new(backup.full_path(manifest, file), content));
                }
                continue;
            };

            let Some((row_key, envelope)) = rows.next().await? else {
                self.rows = None;
                continue;
            };
            if let Some(object) = self.accept(row_key, &envelope) {
                return Ok(Some(object));
            }
        }
    }

    /// Gives up on the current file. The partition continues with the next backup of the chain.
    fn skip_damaged_file(&mut self) {
        self.rows = None;
        self.has_damaged_rows = true;
    }

    /// Decodes a row if it is intact, belongs to the backup, and was not returned yet, and marks it as returned.
    /// Without an index, every intact row is accepted.
    fn accept(&mut self, row_key: Bytes, envelope: &Bytes) -> Option<(Key, Object)> {
        // A row key is the token, the bucket and the key. The token is the hash of the other two, and so serves as a
        // checksum: a row key is accepted only if computing the token again gives the same result.
        let stored = Key::from_row(row_key).ok()?;
        let key = Key::new(stored.bucket(), stored.key()).ok()?;
        if key.row() != stored.row() {
            return None;
        }

        let id = (key.token().0, Object::digest(envelope)?);
        let object = Object::decode(envelope).ok()?;

        if let Some(index) = &mut self.index {
            let position = index.binary_search_by_key(&id, |row| row.id).ok()?;
            let row = &mut index[position];
            if row.is_returned {
                return None;
            }
            row.is_returned = true;
        }
        Some((key, object))
    }

    /// Whether rows may be lost, once all files have been read.
    fn may_lack_rows(&self, backup: &BackupReader) -> bool {
        if let Some(index) = &self.index {
            return index.iter().any(|row| !row.is_returned);
        }

        // Without the index, the partition is whole only if a full backup has all its rows in an intact file.
        let is_incremental = backup.backup_with_index(self.number).builds_on.is_some();
        self.has_damaged_rows || is_incremental
    }
}
