//! Helpers for all files of the engine.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::EngineError;

const RETRY_AFTER: Duration = Duration::from_millis(50);
/// How long [`retry_or_end`] repeats an action.
const RETRY_FOR: Duration = Duration::from_secs(3);

/// Makes new names in a directory durable.
///
/// # Errors
/// The directory could not be opened or synced.
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Repeats an action until it succeeds. If it keeps failing, the process ends: the state of the disk is then unknown,
/// and the next start determines it. Do not use this for a sync. After a failed sync, another one may succeed without
/// having written anything.
pub(super) fn retry_or_end(what: &str, mut action: impl FnMut() -> io::Result<()>) {
    let started = Instant::now();
    while let Err(error) = action() {
        if started.elapsed() > RETRY_FOR {
            end_process(&format!("cannot {what}: {error}"));
        }
        std::thread::sleep(RETRY_AFTER);
    }
}

/// Ends the process. Continuing could lose acknowledged writes or hang forever. The cluster can do without a node that
/// is down, and the next start reads what is on disk.
pub(super) fn end_process(reason: &str) -> ! {
    tracing::error!(reason, "the storage engine is terminating the process");

    // The reason must be visible without a log subscriber. A test harness would capture `eprintln!`, and lose it in the abort.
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

/// Converts an I/O error that keeps the engine from opening.
pub(super) fn unopenable(path: &Path, error: &dyn std::fmt::Display) -> EngineError {
    EngineError::Unopenable(format!("{}: {error}", path.display()))
}
