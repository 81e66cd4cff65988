//! Files with credentials, which may be replaced while a client runs (K7).
//!
//! A file is read again when it is used, so no task is needed and an idle client does nothing. Its content cannot tell whether
//! it is complete: half a token looks like a token. So the last value that has worked is kept as a fallback.

pub(crate) mod ca_file;
pub(crate) mod token_file;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::{Error, Result};

/// How long a value is used before its file is read again.
const REREAD_AFTER: Duration = Duration::from_secs(1);
/// The time that a program may take to write a file.
const WRITTEN_WITHIN: Duration = Duration::from_secs(2);

/// The value in a file. While the file is missing or invalid, the previous value stays.
struct Followed<T> {
    path: PathBuf,
    read: fn(&Path) -> Result<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    current: T,
    read_at: Instant,
    /// The last value that has worked, or else the first one.
    fallback: T,
}

impl<T: Clone> Followed<T> {
    fn open(path: &Path, read: fn(&Path) -> Result<T>) -> Result<Self> {
        let current = read(path)?;
        let state = State { fallback: current.clone(), current, read_at: Instant::now() }.into();
        // The program may change its working directory.
        Ok(Self { path: std::path::absolute(path).map_err(Error::invalid)?, read, state })
    }

    fn current(&self) -> T {
        self.not_older_than(REREAD_AFTER)
    }

    fn reread(&self) -> T {
        self.not_older_than(Duration::ZERO)
    }

    fn not_older_than(&self, age: Duration) -> T {
        let mut state = self.state.lock();
        if state.read_at.elapsed() >= age {
            state.read_at = Instant::now();
            // A pipe can be read only once, and opening it again could block.
            if let Some(Ok(value)) = self.path.is_file().then(|| (self.read)(&self.path)) {
                state.current = value;
            }
        }
        state.current.clone()
    }

    fn has_worked(&self, value: &T) {
        self.state.lock().fallback.clone_from(value);
    }

    fn fallback(&self) -> T {
        self.state.lock().fallback.clone()
    }

    /// Uses this value until the file is read again.
    fn prefer(&self, value: T) {
        self.state.lock().current = value;
    }
}

impl<T> fmt::Debug for Followed<T> {
    /// Leaves out the value, which may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}
