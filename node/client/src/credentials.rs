//! Reloads token files and CA files, which may be replaced while a client runs.
//!
//! A file is read again when it is used, so no task is needed and an idle client does nothing. A read may find the file
//! half written, and cannot tell: half a token looks like a token. So the last value that has worked is kept as a
//! *fallback*.
//!
//! This file only stores the values. The two submodules decide which to use, for example for a token:
//!
//! 1. A node accepts `abc123`, and `record_success` makes that the fallback.
//! 2. Another program begins to write `xyz789`. `current` returns `xyz`, which a node rejects.
//! 3. `reread` still finds `xyz`, so the request is retried with the `fallback`. After `set_current`, other requests
//!    use that too.
//! 4. A second later, `current` reads the file again, and returns `xyz789`.

pub(crate) mod ca_file;
pub(crate) mod token_file;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::{Error, Result};

/// How long a value is used before its file is read again.
const REREAD_AFTER: Duration = Duration::from_secs(1);

/// How long another program may take to write a file. For this long, a rejected request waits for a new token, and the
/// fallback of a changed CA file is still trusted.
const WRITTEN_WITHIN: Duration = Duration::from_secs(2);

/// A value that is reloaded from a file. While the file is missing or invalid, the previous value stays.
struct ReloadingFile<T> {
    path: PathBuf,
    read: fn(&Path) -> Result<T>,
    loaded: Mutex<Loaded<T>>,
}

struct Loaded<T> {
    current: T,
    read_at: Instant,

    /// The last value that has worked, or else the first one.
    fallback: T,
}

impl<T: Clone> ReloadingFile<T> {
    fn open(path: &Path, read: fn(&Path) -> Result<T>) -> Result<Self> {
        let current = read(path)?;
        let loaded = Loaded { fallback: current.clone(), current, read_at: Instant::now() };

        // The program may change its working directory, and a relative path would then name another file.
        let path = std::path::absolute(path).map_err(Error::invalid)?;

        Ok(Self { path, read, loaded: Mutex::new(loaded) })
    }

    fn current(&self) -> T {
        self.not_older_than(REREAD_AFTER)
    }

    fn reread(&self) -> T {
        self.not_older_than(Duration::ZERO)
    }

    /// Returns the value, after reading the file again if the last attempt to do so was at least `age` ago.
    fn not_older_than(&self, age: Duration) -> T {
        let mut loaded = self.loaded.lock();

        if loaded.read_at.elapsed() >= age {
            loaded.read_at = Instant::now();

            // Only a regular file is read again. A pipe can be read once, and opening it again could block.
            if self.path.is_file()
                && let Ok(value) = (self.read)(&self.path)
            {
                loaded.current = value;
            }
        }

        loaded.current.clone()
    }

    /// Makes a value that has worked the fallback.
    fn record_success(&self, value: &T) {
        self.loaded.lock().fallback.clone_from(value);
    }

    fn fallback(&self) -> T {
        self.loaded.lock().fallback.clone()
    }

    /// Uses this value until the file is read again.
    fn set_current(&self, value: T) {
        self.loaded.lock().current = value;
    }
}

impl<T> fmt::Debug for ReloadingFile<T> {
    /// Leaves out the value, which may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}
