//! A value that is read from files, and reloaded when they change, such as a certificate with its key.
//!
//! The files are polled. They are reloaded only after they have stayed the same for two polls in a row, because an
//! update may write them in several steps.

use std::fmt::{self, Display};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

/// How often the files are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A value that was read from files. If changed files cannot be used, the previous value stays.
pub struct Reloaded<T> {
    /// The name of the value in the log.
    what: &'static str,

    files: Vec<PathBuf>,

    /// Reads the files, and returns the value or an error message.
    read: Box<dyn Fn() -> Result<T, String> + Send + Sync>,

    current: ArcSwap<T>,
    seen: Mutex<SeenVersions>,
}

/// The version of each file at two points in time. A file that does not exist has `None`.
struct SeenVersions {
    /// The versions at the last poll.
    last_polled: Vec<Option<FileVersion>>,

    /// The versions when the files were last read, with or without success.
    last_read: Vec<Option<FileVersion>>,
}

/// The metadata by which a change of a file is detected.
#[derive(Clone, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,

    /// The time of the last change of the file's content or permissions (`ctime`), in seconds since 1970.
    changed_s: i64,

    /// The nanoseconds of that time.
    changed_ns: i64,
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Reads the files for the first time. `what` names the value in the log.
    pub fn load<E: Display, const N: usize>(
        what: &'static str,
        files: [&Path; N],
        read: impl Fn([&Path; N]) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, E> {
        let paths = files.map(Path::to_path_buf);

        // The versions are taken before the files are read, so that a change during the read is noticed later.
        let versions = file_versions(&paths);
        let seen = SeenVersions { last_polled: versions.clone(), last_read: versions };
        let value = read(files)?;

        let files = paths.to_vec();
        let read_again = move || read(paths.each_ref().map(PathBuf::as_path)).map_err(|error| error.to_string());
        Ok(Arc::new(Self {
            what,
            files,
            read: Box::new(read_again),
            current: ArcSwap::from_pointee(value),
            seen: Mutex::new(seen),
        }))
    }

    /// The value that was read last.
    pub fn current(&self) -> Arc<T> {
        self.current.load_full()
    }

    /// Polls the files every second, and never returns. Calls `on_change` after each new value.
    pub async fn follow(self: Arc<Self>, on_change: impl Fn()) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;

            if self.poll_files() {
                on_change();

                // This is logged after `on_change`, because operators wait for the line before they take the next step
                // of a rotation.
                tracing::info!(file = %self.files[0].display(), "new {}", self.what);
            }
        }
    }

    /// Polls the files once, and reloads them if needed. Returns true if there is a new value.
    fn poll_files(&self) -> bool {
        let versions = file_versions(&self.files);
        let mut seen = self.seen.lock();

        // Files that have changed since the last poll may be incomplete, or may not match each other yet.
        if seen.last_polled != versions {
            seen.last_polled = versions;
            return false;
        }

        // These versions have already been read. If that failed, it is not tried again until they change.
        if seen.last_read == versions {
            return false;
        }

        seen.last_read = versions;
        match (self.read)() {
            Ok(value) => {
                self.current.store(Arc::new(value));
                true
            }
            Err(error) => {
                tracing::warn!(%error, "the new {} cannot be used; keeping the previous one", self.what);
                false
            }
        }
    }
}

impl<T> fmt::Debug for Reloaded<T> {
    /// Shows no value, because it may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloaded").field("files", &self.files).finish_non_exhaustive()
    }
}

fn file_versions(files: &[PathBuf]) -> Vec<Option<FileVersion>> {
    files.iter().map(|file| file_version(file)).collect()
}

fn file_version(file: &Path) -> Option<FileVersion> {
    let metadata = fs::metadata(file).ok()?;
    Some(FileVersion {
        inode: metadata.ino(),
        bytes: metadata.len(),
        changed_s: metadata.ctime(),
        changed_ns: metadata.ctime_nsec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(file: &Path) -> Result<u32, std::num::ParseIntError> {
        fs::read_to_string(file).unwrap().parse()
    }

    #[test]
    fn a_new_value_is_read_once_its_file_stays_the_same_for_a_second() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "1").unwrap();
        let followed = Reloaded::load("number", [file.path()], |[file]| number(file)).unwrap();
        assert!(!followed.poll_files());
        fs::write(file.path(), "20").unwrap();
        assert_eq!((followed.poll_files(), *followed.current()), (false, 1), "the file may be incomplete");
        assert_eq!((followed.poll_files(), *followed.current()), (true, 20));
        assert!(!followed.poll_files(), "it is not read twice");
    }

    #[test]
    fn the_previous_value_stays_until_the_file_is_good_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "1").unwrap();
        let followed = Reloaded::load("number", [file.path()], |[file]| number(file)).unwrap();
        fs::write(file.path(), "none").unwrap();
        assert_eq!((followed.poll_files(), followed.poll_files(), *followed.current()), (false, false, 1));
        fs::write(file.path(), "333").unwrap();
        assert_eq!((followed.poll_files(), followed.poll_files(), *followed.current()), (false, true, 333));
    }
}
