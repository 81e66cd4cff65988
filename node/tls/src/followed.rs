//! Values that are read from files, and read again when the files change.

use std::fmt::{self, Display};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

/// How often the files are looked at.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The inode, the size, and the time of the last change of a file or its rights. `None` if it is not there.
type FileVersion = Option<(u64, u64, i64, i64)>;

/// A value that was read from files. While the new files cannot be used, the previous value stays.
pub struct Followed<T> {
    /// Names the value in the log.
    what: &'static str,
    files: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    current: ArcSwap<T>,
    looks: Mutex<Looks>,
}

/// What the files looked like.
struct Looks {
    /// At the last look.
    last: Vec<FileVersion>,
    /// When they were last read, with or without success.
    read: Vec<FileVersion>,
}

impl<T: Send + Sync + 'static> Followed<T> {
    /// Reads the files for the first time. `what` names the value in the log.
    pub fn load<E: Display, const N: usize>(
        what: &'static str,
        files: [&Path; N],
        read: impl Fn([&Path; N]) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, E> {
        let owned = files.map(Path::to_path_buf);
        // First, so that a change during the reading is noticed.
        let seen = versions(&owned);
        let looks = Mutex::new(Looks { last: seen.clone(), read: seen });
        let (current, files) = (ArcSwap::from_pointee(read(files)?), owned.to_vec());
        let read = Box::new(move || read(owned.each_ref().map(PathBuf::as_path)).map_err(|error| error.to_string()));
        Ok(Arc::new(Self { what, files, read, current, looks }))
    }

    /// The value that was read last.
    pub fn current(&self) -> Arc<T> {
        self.current.load_full()
    }

    /// Looks at the files every second, for as long as the process lives. Calls `on_change` after each new value.
    pub async fn follow(self: Arc<Self>, on_change: impl Fn()) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.look() {
                on_change();
                // Only now, because an operator takes the next step of a rotation at this line.
                tracing::info!(file = %self.files[0].display(), "new {}", self.what);
            }
        }
    }

    /// Looks at the files once. Returns true if there is a new value.
    fn look(&self) -> bool {
        let found = versions(&self.files);
        let mut looks = self.looks.lock();
        // Files that have changed since the last look may be incomplete, or not fit together yet.
        let are_complete = looks.last == found;
        looks.last.clone_from(&found);
        if !are_complete || looks.read == found {
            return false;
        }
        looks.read = found;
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

impl<T> fmt::Debug for Followed<T> {
    /// Shows no value, because it may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Followed").field("files", &self.files).finish_non_exhaustive()
    }
}

fn versions(files: &[PathBuf]) -> Vec<FileVersion> {
    let version = |file: &PathBuf| {
        let found = fs::metadata(file).ok()?;
        Some((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
    };
    files.iter().map(version).collect()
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
        let followed = Followed::load("number", [file.path()], |[file]| number(file)).unwrap();
        assert!(!followed.look());
        fs::write(file.path(), "20").unwrap();
        assert_eq!((followed.look(), *followed.current()), (false, 1), "the file may be incomplete");
        assert_eq!((followed.look(), *followed.current()), (true, 20));
        assert!(!followed.look(), "it is not read twice");
    }

    #[test]
    fn the_previous_value_stays_until_the_file_is_good_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "1").unwrap();
        let followed = Followed::load("number", [file.path()], |[file]| number(file)).unwrap();
        fs::write(file.path(), "none").unwrap();
        assert_eq!((followed.look(), followed.look(), *followed.current()), (false, false, 1));
        fs::write(file.path(), "333").unwrap();
        assert_eq!((followed.look(), followed.look(), *followed.current()), (false, true, 333));
    }
}
