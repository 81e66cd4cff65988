//! Keeps copies of damaged files in `damaged/`, so that they can be examined after the engine has replaced them. An
//! erasure deletes them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const DIR: &str = "damaged";
/// Maximum number of copies.
const FILES_MAX: usize = 16;

/// Copies a file from the engine's `log` or `tables`.
pub(super) fn keep(path: &Path) {
    if let Err(error) = copy(path) {
        tracing::warn!(path = %path.display(), %error, "a damaged file could not be copied for examination");
    }
}

/// Returns the copies in an engine's directory.
pub(super) fn list(engine: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(engine.join(DIR)) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Deletes a copy, unless an operator has done so.
pub(super) fn remove(copy: &Path) -> io::Result<()> {
    match fs::remove_file(copy) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn copy(path: &Path) -> io::Result<()> {
    let (Some(engine), Some(name)) = (path.parent().and_then(Path::parent), path.file_name()) else { return Ok(()) };
    let dir = engine.join(DIR);
    fs::create_dir_all(&dir)?;
    if fs::read_dir(&dir)?.count() >= FILES_MAX {
        return Err(io::Error::other(format!("{} already has {FILES_MAX} files", dir.display())));
    }
    let copy = dir.join(name);
    if copy.exists() || !path.exists() {
        return Ok(());
    }
    fs::copy(path, &copy).map(drop).inspect_err(|_| {
        // A partial copy is useless and takes space.
        let _ = fs::remove_file(&copy);
    })
}
