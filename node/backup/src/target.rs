//! The place of the backups: a folder, or a part of an S3 bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode};
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::error::Error;
use crate::file::{FileInfo, FileWriter, Pieces};
use crate::name::BackupName;
use crate::{manifest, s3};

/// What stands before the name of an S3 bucket.
const S3: &str = "s3://";
/// Maximum number of bytes that a request reads.
const PIECE_BYTES: usize = 4 << 20;
/// The file that ext4 creates at the root of a disk.
const LOST_AND_FOUND: &str = "lost+found";

/// A folder or a part of an S3 bucket. A file appears there once it is complete and durable.
#[derive(Clone, Debug)]
pub struct Target {
    store: Arc<dyn ObjectStore>,
    /// The same place, with more time for a request.
    uploads: Arc<dyn ObjectStore>,
    /// As it was given.
    location: String,
    /// `None` for S3.
    folder: Option<PathBuf>,
}

/// What is at the top of a target.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) backups: Vec<BackupName>,
    /// Other names, without hidden files.
    pub(crate) others: Vec<String>,
}

impl Target {
    /// Opens an existing folder or `s3://bucket/prefix`. The usual environment variables have the credentials and the
    /// address of the server: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`, `AWS_ENDPOINT_URL`.
    pub fn open(location: &str) -> Result<Self, Error> {
        let refused = |why: String| Error::Target { target: location.into(), why };
        let ([store, uploads], folder): ([Arc<dyn ObjectStore>; 2], _) = match location.strip_prefix(S3) {
            Some(rest) => (s3::open(rest).map_err(refused)?, None),
            None if location.contains("://") => {
                return Err(refused("expected a directory or s3://BUCKET/PREFIX".into()));
            }
            None => {
                let folder = PathBuf::from(location);
                if !folder.is_dir() {
                    let why =
                        if folder.exists() { "this is a file, not a directory" } else { "there is no such directory" };
                    return Err(refused(why.into()));
                }
                let store = LocalFileSystem::new_with_prefix(&folder).map_err(|error| refused(error.to_string()))?;
                let store = Arc::new(store.with_fsync(true));
                ([store.clone(), store], Some(folder))
            }
        };
        Ok(Self { store, uploads, location: location.into(), folder })
    }

    /// Like [`open`](Self::open), but creates the folder. The folder around it must exist: if it does not, a disk may
    /// not be mounted.
    pub fn create(location: &str) -> Result<Self, Error> {
        if !location.contains("://") && !PathBuf::from(location).exists() {
            fs::create_dir(location).map_err(|error| Error::Target {
                target: location.into(),
                why: format!("the directory cannot be created: {error}"),
            })?;
        }
        Self::open(location)
    }

    /// The name of a file in errors.
    pub(crate) fn shown(&self, path: &str) -> String {
        format!("{}/{path}", self.location.trim_end_matches('/'))
    }

    pub(crate) async fn list(&self) -> Result<Listing, Error> {
        let found = self.store.list_with_delimiter(None).await;
        let found = found.map_err(|error| Error::storage(self.location.clone(), error))?;
        // Some servers ignore the delimiter, and list the files in the folders.
        let paths = found.common_prefixes.iter().chain(found.objects.iter().map(|file| &file.location));
        let names: BTreeSet<_> = paths.filter_map(|path| Some(path.parts().next()?.as_ref().to_owned())).collect();
        let mut listing = Listing::default();
        for name in names {
            match name.parse() {
                Ok(backup) => listing.backups.push(backup),
                Err(_) if name.starts_with('.') || name == LOST_AND_FOUND => {}
                Err(_) => listing.others.push(name),
            }
        }
        Ok(listing)
    }

    /// The names of the files in a backup, and their sizes in bytes.
    pub(crate) async fn files(&self, backup: &BackupName) -> Result<BTreeMap<String, u64>, Error> {
        let files = self.store.list(Some(&Path::from(backup.to_string())));
        let files = files.map_ok(|file| (file.location.filename().unwrap_or_default().to_owned(), file.size));
        files.try_collect().await.map_err(|error| Error::storage(self.shown(&backup.to_string()), error))
    }

    /// For each backup, a number that changes with the names, sizes and times of its files.
    pub(crate) async fn stamps(&self, listing: &Listing) -> Result<BTreeMap<BackupName, u64>, Error> {
        // One listing of S3 covers all backups. Beside other things, it could be endless.
        let folders = match self.folder.is_none() && listing.others.is_empty() {
            true => vec![None],
            false => listing.backups.iter().map(|name| Some(Path::from(name.to_string()))).collect(),
        };
        let mut files = stream::iter(folders).flat_map(|folder| self.store.list(folder.as_ref()));
        let mut stamps = BTreeMap::<BackupName, u64>::new();
        while let Some(file) = files.try_next().await.map_err(|error| Error::storage(self.location.clone(), error))? {
            let Some(name) = file.location.parts().next().and_then(|name| name.as_ref().parse().ok()) else { continue };
            let seen =
                format!("{} {} {} {}", file.location, file.size, file.last_modified, file.e_tag.unwrap_or_default());
            *stamps.entry(name).or_default() ^= xxh3_64(seen.as_bytes());
        }
        Ok(stamps)
    }

    /// Removes a file if it can.
    pub(crate) async fn discard(&self, path: &str) {
        drop(self.store.delete(&Path::from(path)).await);
    }

    /// Reads a file that has at most so many bytes.
    pub(crate) async fn read(&self, path: &str, bytes_max: u64) -> Result<Bytes, Error> {
        let mut bytes = BytesMut::new();
        let mut pieces = self.stream(path).await?;
        while let Some(piece) = pieces.next().await.transpose()? {
            bytes.extend_from_slice(&piece);
            if bytes.len() as u64 > bytes_max {
                return Err(Error::damaged(self.shown(path), format!("it is larger than {bytes_max} bytes")));
            }
        }
        Ok(bytes.freeze())
    }

    /// Reads a file with a request for each piece. So no connection waits for a slow reader.
    pub(crate) async fn stream(&self, path: &str) -> Result<Pieces, Error> {
        self.stream_within(path, 0..u64::MAX).await
    }

    /// Reads those of these bytes that a file has.
    async fn stream_within(&self, path: &str, bytes: Range<u64>) -> Result<Pieces, Error> {
        let (store, at, file) = (self.store.clone(), Path::from(path), self.shown(path));
        let size = store.head(&at).await.map_err(|error| Error::storage(file.clone(), error))?.size;
        let end = bytes.end.min(size);
        let pieces =
            (bytes.start..end).step_by(PIECE_BYTES).map(move |begin| begin..end.min(begin + PIECE_BYTES as u64));
        let read = move |piece| {
            let (store, at, file) = (store.clone(), at.clone(), file.clone());
            // Some servers answer a range that is the whole file with 200, which the library refuses.
            let options =
                GetOptions { range: (piece != (0..size)).then_some(GetRange::Bounded(piece)), ..GetOptions::default() };
            async move { store.get_opts(&at, options).await?.bytes().await }
                .map_err(|error| Error::storage(file, error))
        };
        Ok(stream::iter(pieces).then(read).boxed())
    }

    /// Reads a file, and fails at its end if it is not the expected one.
    pub(crate) async fn stream_checked(&self, path: &str, expected: FileInfo) -> Result<Pieces, Error> {
        Ok(expected.checking(self.shown(path), self.stream(path).await?))
    }

    /// Reads a file and compares it with its checksum (B2).
    pub(crate) async fn check(&self, path: &str, expected: FileInfo) -> Result<(), Error> {
        self.stream_checked(path, expected).await?.try_for_each(|_| async { Ok(()) }).await
    }

    /// Like [`check`](Self::check). Returns the checksums of the file's slices, of which all but the last have `slice_bytes`.
    pub(crate) async fn check_in_slices(
        &self,
        path: &str,
        expected: FileInfo,
        slice_bytes: u64,
    ) -> Result<Vec<u64>, Error> {
        let mut pieces = self.stream_checked(path, expected).await?;
        let (mut checksums, mut hasher, mut room) = (Vec::new(), Box::<Xxh3>::default(), slice_bytes);
        while let Some(mut piece) = pieces.try_next().await? {
            while piece.len() as u64 > room {
                hasher.update(&piece.split_to(room as usize));
                checksums.push(std::mem::take(&mut hasher).digest());
                room = slice_bytes;
            }
            hasher.update(&piece);
            room -= piece.len() as u64;
        }
        checksums.push(hasher.digest());
        Ok(checksums)
    }

    /// Reads a slice of a file, and compares it with a checksum from [`check_in_slices`](Self::check_in_slices).
    pub(crate) async fn check_slice(&self, path: &str, bytes: Range<u64>, checksum: u64) -> Result<(), Error> {
        let (mut pieces, mut hasher) = (self.stream_within(path, bytes).await?, Box::<Xxh3>::default());
        while let Some(piece) = pieces.try_next().await? {
            hasher.update(&piece);
        }
        if hasher.digest() == checksum {
            Ok(())
        } else {
            Err(Error::damaged(self.shown(path), "its checksum does not match"))
        }
    }

    pub(crate) async fn write(&self, path: &str, bytes: impl Into<Bytes>) -> Result<(), Error> {
        let written = self.uploads.put(&Path::from(path), bytes.into().into()).await;
        written.map(drop).map_err(|error| Error::storage(self.shown(path), error))
    }

    /// Writes a file that must not exist yet. Returns false if there is another one.
    pub(crate) async fn write_new(&self, path: &str, bytes: impl Into<Bytes>) -> Result<bool, Error> {
        let bytes = bytes.into();
        let created = self.uploads.put_opts(&Path::from(path), bytes.clone().into(), PutMode::Create.into()).await;
        let is_taken = match created {
            Ok(_) => return Ok(true),
            Err(error) => matches!(error, object_store::Error::AlreadyExists { .. }),
        };
        match self.read(path, bytes.len() as u64).await {
            // The request may have been repeated after it had succeeded.
            Ok(found) => Ok(found == bytes),
            Err(Error::Damaged { .. }) => Ok(false),
            // The other one is being written.
            Err(Error::Missing { .. }) if is_taken => Ok(false),
            // Some disks have no hard links, and some servers no conditional writes, which this needs.
            Err(Error::Missing { .. }) => self.write(path, bytes).await.map(|()| true),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn writer(&self, path: &str) -> FileWriter {
        FileWriter::new(self.uploads.clone(), Path::from(path), self.shown(path))
    }

    /// Removes a backup, its manifest first (B1).
    pub(crate) async fn remove(&self, backup: &BackupName) -> Result<(), Error> {
        let shown = self.shown(&backup.to_string());
        if let Some(folder) = &self.folder {
            let backup = folder.join(backup.to_string());
            let removing = spawn_blocking(move || {
                for file in [manifest::COPY, manifest::FILE] {
                    match fs::remove_file(backup.join(file)) {
                        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
                        _ => fs::File::open(&backup)?.sync_all()?,
                    }
                }
                fs::remove_dir_all(backup)
            });
            let removed = removing.await.expect("invariant: the removal does not panic and is not cancelled");
            return removed
                .map_err(|error| Error::Target { target: shown, why: format!("cannot be removed: {error}") });
        }
        let path = Path::from(backup.to_string());
        let removed = async {
            for file in [manifest::COPY, manifest::FILE] {
                match self.store.delete(&path.clone().join(file)).await {
                    Err(error) if !matches!(error, object_store::Error::NotFound { .. }) => return Err(error),
                    _ => {}
                }
            }
            let files = self.store.list(Some(&path)).map_ok(|file| file.location).boxed();
            self.store.delete_stream(files).try_for_each(|_| async { Ok(()) }).await
        };
        removed.await.map_err(|error| Error::storage(shown, error))
    }

    /// Removes what a run that was killed has left of unfinished files. They have a name with `#`, and are in no
    /// listing.
    pub(crate) fn sweep(&self, backup: &BackupName) {
        let entries = self.folder.iter().filter_map(|folder| fs::read_dir(folder.join(backup.to_string())).ok());
        let unfinished = entries.flatten().flatten().filter(|entry| entry.file_name().to_string_lossy().contains('#'));
        // They only take space. The next backup does not depend on them.
        unfinished.for_each(|entry| drop(fs::remove_file(entry.path())));
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_byte_of_a_file_is_in_exactly_one_slice() {
        let (folder, content) = (tempfile::tempdir().unwrap(), *b"0123456789");
        let target = Target::open(folder.path().to_str().unwrap()).unwrap();
        for slice_bytes in [3, 5, 10, 11] {
            target.write("f", content.to_vec()).await.unwrap();
            let checksums = target.check_in_slices("f", FileInfo::of(&content), slice_bytes).await.unwrap();
            assert_eq!(checksums.len() as u64, 10_u64.div_ceil(slice_bytes));
            for at in 0..10 {
                let mut damaged = content;
                damaged[at as usize] ^= 1;
                fs::write(folder.path().join("f"), damaged).unwrap();
                for (number, checksum) in (0..).zip(&checksums) {
                    let bytes = number * slice_bytes..(number + 1) * slice_bytes;
                    assert_eq!(target.check_slice("f", bytes.clone(), *checksum).await.is_err(), bytes.contains(&at));
                }
            }
        }
    }
}
