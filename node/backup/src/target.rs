//! Lists, reads, writes and removes files in a *target*: the directory or S3 prefix that holds a cluster's backups.
//!
//! All access to backups goes through [`Target`]. The `object_store` library hides most differences between the two
//! kinds. Paths are relative to the target, and each backup is a directory at its top.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, fs, io};

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode};
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::error::Error;
use crate::file::{ByteStream, FileInfo, FileWriter};
use crate::name::BackupName;
use crate::{manifest, s3};

const S3_SCHEME: &str = "s3://";

/// Maximum number of bytes that one request reads.
const PIECE_BYTES: usize = 4 << 20;

/// The directory that ext4 creates at the root of a disk.
const LOST_AND_FOUND: &str = "lost+found";

/// The files that make a backup complete: its *manifest*, which lists all other files, and a copy of the manifest.
///
/// They are removed before the other files, so that a half-removed backup never looks complete (invariant B1 in
/// `lib.rs`). The copy goes first, because a copy without its manifest would look like a damaged backup.
const MANIFEST_FILES: [&str; 2] = [manifest::COPY, manifest::FILE];

/// A directory or an S3 prefix. A file appears there once it is complete and durable.
#[derive(Clone, Debug)]
pub struct Target {
    /// The client for everything but uploads.
    store: Arc<dyn ObjectStore>,

    /// A client for the same location. For S3, it has a longer timeout.
    uploads: Arc<dyn ObjectStore>,

    /// The location as the user gave it.
    location: String,

    /// The local directory, or `None` for S3.
    directory: Option<PathBuf>,
}

/// The names at the top of a target.
#[derive(Debug, Default)]
pub(crate) struct TargetListing {
    pub(crate) backups: Vec<BackupName>,

    /// All other names, except those of hidden files.
    pub(crate) others: Vec<String>,
}

impl Target {
    /// Opens an existing directory or `s3://bucket/prefix`. The usual environment variables have the credentials and
    /// the address of the server: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`, `AWS_ENDPOINT_URL`.
    pub fn open(location: &str) -> Result<Self, Error> {
        let refused = |why: String| Error::Target { target: location.into(), why };

        if let Some(bucket_and_prefix) = location.strip_prefix(S3_SCHEME) {
            let s3::Clients { store, uploads } = s3::open(bucket_and_prefix).map_err(refused)?;
            return Ok(Self { store, uploads, location: location.into(), directory: None });
        }
        if location.contains("://") {
            return Err(refused("expected a directory or s3://BUCKET/PREFIX".into()));
        }

        let directory = PathBuf::from(location);
        if !directory.is_dir() {
            let why = if directory.exists() { "this is a file, not a directory" } else { "there is no such directory" };
            return Err(refused(why.into()));
        }

        let store = LocalFileSystem::new_with_prefix(&directory).map_err(|error| refused(error.to_string()))?;
        let store = Arc::new(store.with_fsync(true));
        Ok(Self { store: store.clone(), uploads: store, location: location.into(), directory: Some(directory) })
    }

    /// Like [`open`](Self::open), but creates the directory. Its parent must exist, because a missing parent may mean
    /// that a disk is not mounted.
    pub fn create(location: &str) -> Result<Self, Error> {
        let is_local = !location.contains("://");
        if is_local && !PathBuf::from(location).exists() {
            fs::create_dir(location).map_err(|error| Error::Target {
                target: location.into(),
                why: format!("the directory cannot be created: {error}"),
            })?;
        }

        Self::open(location)
    }

    /// The name of a file in errors.
    pub(crate) fn full_path(&self, path: &str) -> String {
        format!("{}/{path}", self.location.trim_end_matches('/'))
    }

    pub(crate) async fn list(&self) -> Result<TargetListing, Error> {
        let found = self.store.list_with_delimiter(None).await;
        let found = found.map_err(|error| Error::storage(self.location.clone(), error))?;

        // Some servers ignore the delimiter, and list the files within the directories. So each path is cut to its
        // first part.
        let paths = found.common_prefixes.iter().chain(found.objects.iter().map(|file| &file.location));
        let first_parts = paths.filter_map(|path| path.parts().next());
        let names: BTreeSet<String> = first_parts.map(|part| part.as_ref().to_owned()).collect();

        let mut listing = TargetListing::default();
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
        let sizes = files.map_ok(|file| (file.location.filename().unwrap_or_default().to_owned(), file.size));
        sizes.try_collect().await.map_err(|error| Error::storage(self.full_path(&backup.to_string()), error))
    }

    /// For each backup that has files, a hash of their names, sizes, times and ETags. It shows whether the backup has
    /// changed since it was last checked.
    pub(crate) async fn fingerprints(&self, listing: &TargetListing) -> Result<BTreeMap<BackupName, u64>, Error> {
        // In S3, one listing of the whole target saves a request for each backup. But if the target has other content
        // too, that listing could be very long.
        let lists_whole_target = self.directory.is_none() && listing.others.is_empty();
        let prefixes = if lists_whole_target {
            vec![None]
        } else {
            listing.backups.iter().map(|name| Some(Path::from(name.to_string()))).collect()
        };

        let mut files = stream::iter(prefixes).flat_map(|prefix| self.store.list(prefix.as_ref()));
        let mut fingerprints = BTreeMap::<BackupName, u64>::new();
        while let Some(file) = files.try_next().await.map_err(|error| Error::storage(self.location.clone(), error))? {
            let Some(directory) = file.location.parts().next() else { continue };
            let Ok(backup) = directory.as_ref().parse() else { continue };

            // With XOR, the order in which the files are listed does not matter.
            let etag = file.e_tag.unwrap_or_default();
            let attributes = format!("{} {} {} {}", file.location, file.size, file.last_modified, etag);
            *fingerprints.entry(backup).or_default() ^= xxh3_64(attributes.as_bytes());
        }
        Ok(fingerprints)
    }

    /// Removes a file, and ignores any failure.
    pub(crate) async fn discard(&self, path: &str) {
        drop(self.store.delete(&Path::from(path)).await);
    }

    /// Reads a whole file. One that is larger than `bytes_max` counts as damaged.
    pub(crate) async fn read(&self, path: &str, bytes_max: u64) -> Result<Bytes, Error> {
        let mut bytes = BytesMut::new();
        let mut content = self.stream(path).await?;

        while let Some(piece) = content.try_next().await? {
            bytes.extend_from_slice(&piece);
            if bytes.len() as u64 > bytes_max {
                return Err(Error::damaged(self.full_path(path), format!("it is larger than {bytes_max} bytes")));
            }
        }
        Ok(bytes.freeze())
    }

    /// Reads a file with a separate request for each piece, so that no connection has to wait for a slow reader.
    pub(crate) async fn stream(&self, path: &str) -> Result<ByteStream, Error> {
        self.stream_range(path, 0..u64::MAX).await
    }

    /// Reads a range of a file. The range may extend beyond the file's end.
    async fn stream_range(&self, path: &str, range: Range<u64>) -> Result<ByteStream, Error> {
        let store = self.store.clone();
        let file = self.full_path(path);
        let path = Path::from(path);
        let metadata = store.head(&path).await.map_err(|error| Error::storage(file.clone(), error))?;
        let file_bytes = metadata.size;

        let end = range.end.min(file_bytes);
        let starts = (range.start..end).step_by(PIECE_BYTES);
        let pieces = starts.map(move |start| start..end.min(start + PIECE_BYTES as u64));

        let content = stream::iter(pieces).then(move |piece| {
            let file = file.clone();
            read_piece(store.clone(), path.clone(), piece, file_bytes).map_err(|error| Error::storage(file, error))
        });
        Ok(content.boxed())
    }

    /// Reads a file. The stream ends with an error if the file does not have the expected checksum.
    pub(crate) async fn stream_checked(&self, path: &str, expected: FileInfo) -> Result<ByteStream, Error> {
        let content = self.stream(path).await?;
        Ok(expected.check_stream(self.full_path(path), content))
    }

    /// Reads a file, and compares it with its checksum (B2).
    pub(crate) async fn check(&self, path: &str, expected: FileInfo) -> Result<(), Error> {
        let mut content = self.stream_checked(path, expected).await?;
        while content.try_next().await?.is_some() {}
        Ok(())
    }

    /// Like [`check`](Self::check), but also cuts the file into slices of `slice_bytes`, and returns their checksums.
    /// The last slice may be shorter.
    pub(crate) async fn check_in_slices(
        &self,
        path: &str,
        expected: FileInfo,
        slice_bytes: u64,
    ) -> Result<Vec<u64>, Error> {
        let mut content = self.stream_checked(path, expected).await?;
        let mut checksums = Vec::new();
        let mut hasher = Box::<Xxh3>::default();
        let mut left_in_slice = slice_bytes;

        while let Some(mut piece) = content.try_next().await? {
            while piece.len() as u64 > left_in_slice {
                hasher.update(&piece.split_to(left_in_slice as usize));
                checksums.push(hasher.digest());

                *hasher = Xxh3::default();
                left_in_slice = slice_bytes;
            }

            hasher.update(&piece);
            left_in_slice -= piece.len() as u64;
        }

        checksums.push(hasher.digest());
        Ok(checksums)
    }

    /// Reads a slice of a file, and compares it with a checksum from [`check_in_slices`](Self::check_in_slices).
    pub(crate) async fn check_slice(&self, path: &str, range: Range<u64>, checksum: u64) -> Result<(), Error> {
        let mut content = self.stream_range(path, range).await?;
        let mut hasher = Box::<Xxh3>::default();
        while let Some(piece) = content.try_next().await? {
            hasher.update(&piece);
        }

        if hasher.digest() != checksum {
            return Err(Error::damaged(self.full_path(path), "its checksum does not match"));
        }
        Ok(())
    }

    /// Creates or replaces a file.
    pub(crate) async fn write(&self, path: &str, bytes: impl Into<Bytes>) -> Result<(), Error> {
        let bytes: Bytes = bytes.into();
        let written = self.uploads.put(&Path::from(path), bytes.into()).await;
        written.map(drop).map_err(|error| Error::storage(self.full_path(path), error))
    }

    /// Writes a file that must not exist yet. Returns false if another writer has created it.
    pub(crate) async fn write_new(&self, path: &str, bytes: impl Into<Bytes>) -> Result<bool, Error> {
        let bytes = bytes.into();
        let created = self.uploads.put_opts(&Path::from(path), bytes.clone().into(), PutMode::Create.into()).await;
        let Err(error) = created else { return Ok(true) };
        let already_exists = matches!(error, object_store::Error::AlreadyExists { .. });

        match self.read(path, bytes.len() as u64).await {
            // Equal content means that the file is this writer's own: the request succeeded, and only its retry failed.
            Ok(found) => Ok(found == bytes),

            // The file is longer than `bytes`, so it is another writer's.
            Err(Error::Damaged { .. }) => Ok(false),

            // Another writer's file is still being written.
            Err(Error::Missing { .. }) if already_exists => Ok(false),

            // The conditional write failed although there is no file. It needs hard links on a disk, or support in an
            // S3 server, so fall back to a plain write.
            Err(Error::Missing { .. }) => {
                self.write(path, bytes).await?;
                Ok(true)
            }

            Err(error) => Err(error),
        }
    }

    /// Starts a file that is written piece by piece.
    pub(crate) fn writer(&self, path: &str) -> FileWriter {
        FileWriter::new(self.uploads.clone(), Path::from(path), self.full_path(path))
    }

    /// Removes a backup, its manifest first (B1).
    pub(crate) async fn remove(&self, backup: &BackupName) -> Result<(), Error> {
        let full_path = self.full_path(&backup.to_string());
        let Some(directory) = &self.directory else {
            return self.remove_from_s3(backup).await.map_err(|error| Error::storage(full_path, error));
        };

        let backup = directory.join(backup.to_string());
        let removal = spawn_blocking(move || remove_from_disk(&backup));
        let removed = removal.await.expect("invariant: the removal does not panic and is not cancelled");
        removed.map_err(|error| Error::Target { target: full_path, why: format!("cannot be removed: {error}") })
    }

    async fn remove_from_s3(&self, backup: &BackupName) -> object_store::Result<()> {
        let path = Path::from(backup.to_string());
        for file in MANIFEST_FILES {
            match self.store.delete(&path.clone().join(file)).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }

        let files = self.store.list(Some(&path)).map_ok(|file| file.location).boxed();
        self.store.delete_stream(files).try_for_each(|_| async { Ok(()) }).await
    }

    /// Removes the temporary files that a killed run has left in a local backup. The library puts a `#` in their names,
    /// and hides them from its listings.
    ///
    /// Failures are ignored, because these files only waste space.
    pub(crate) fn remove_unfinished_files(&self, backup: &BackupName) {
        let Some(directory) = &self.directory else { return };
        let Ok(entries) = fs::read_dir(directory.join(backup.to_string())) else { return };

        for entry in entries.flatten() {
            if entry.file_name().to_string_lossy().contains('#') {
                drop(fs::remove_file(entry.path()));
            }
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

/// Reads a range of a file with one request.
async fn read_piece(
    store: Arc<dyn ObjectStore>,
    path: Path,
    piece: Range<u64>,
    file_bytes: u64,
) -> object_store::Result<Bytes> {
    // If a range covers the whole file, some servers respond with 200 instead of 206, which the library refuses.
    let is_whole_file = piece == (0..file_bytes);
    let range = if is_whole_file { None } else { Some(GetRange::Bounded(piece)) };

    let response = store.get_opts(&path, GetOptions { range, ..GetOptions::default() }).await?;
    response.bytes().await
}

/// Removes the directory of a local backup.
fn remove_from_disk(backup: &std::path::Path) -> io::Result<()> {
    for file in MANIFEST_FILES {
        if let Err(error) = fs::remove_file(backup.join(file))
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }

        // Without this, a power cut could bring back the manifest of a backup whose other files are gone.
        fs::File::open(backup)?.sync_all()?;
    }

    fs::remove_dir_all(backup)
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
