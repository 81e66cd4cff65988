//! File operations that the commit log, the tables and the manifest share, and what the engine does when they fail:
//! it converts the error for its caller or, if the state of the disk has become unknown, ends the process.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::EngineError;

/// The pause between the attempts of [`retry_or_end`].
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// How long [`retry_or_end`] keeps trying.
const RETRY_FOR: Duration = Duration::from_secs(3);

/// Makes the creation and removal of files in a directory durable.
///
/// # Errors
/// The directory could not be opened or synced.
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Makes the name of a new directory durable, by syncing its parent. Does nothing if the path names no parent.
pub(super) fn sync_parent_dir(dir: &Path) -> io::Result<()> {
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => Ok(()),
    }
}

/// Removes a file. It is no error if the file is already gone.
pub(super) fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Retries an action until it succeeds. If it keeps failing, the process ends, because the state of the disk is then
/// unknown, and only the next start can determine it.
///
/// Do not use this for a sync. After a failed sync, another one may succeed without having written anything.
pub(super) fn retry_or_end(what: &str, mut action: impl FnMut() -> io::Result<()>) {
    let started = Instant::now();

    while let Err(error) = action() {
        if started.elapsed() > RETRY_FOR {
            end_process(&format!("cannot {what}: {error}"));
        }
        std::thread::sleep(RETRY_AFTER);
    }
}

/// Ends the process, for cases in which continuing could lose acknowledged writes or hang for ever. The cluster can do
/// without a node that is down, and the next start reads what is on disk.
pub(super) fn end_process(reason: &str) -> ! {
    tracing::error!(reason, "the storage engine is terminating the process");

    // The reason must be visible without a log subscriber. A test harness would capture the output of `eprintln!`, and
    // lose it in the abort.
    let _ = writeln!(
        io::stderr(),
        "rondo: the storage engine is terminating the process: {reason}; restart it to continue with the data on disk"
    );
    std::process::abort();
}

/// Converts the error of a failed write.
pub(super) fn write_error(error: &io::Error) -> EngineError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => EngineError::DiskFull,
        _ => EngineError::Write(error.to_string()),
    }
}

/// Converts an error that keeps the engine from opening.
pub(super) fn unopenable(path: &Path, error: &dyn std::fmt::Display) -> EngineError {
    EngineError::Unopenable(format!("{}: {error}", path.display()))
}
