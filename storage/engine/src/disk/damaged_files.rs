//! Keeps copies of damaged files in the directory `damaged/`, so that an operator can examine them after the engine has
//! replaced the originals.
//!
//! Recovery copies a damaged log segment, and a compaction copies a damaged table before it drops the unreadable rows.
//! The copies may contain deleted data, so an [erasure](crate::Engine::erase) deletes them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::files::remove_if_present;

const DIR: &str = "damaged";
/// The maximum number of copies.
const FILES_MAX: usize = 16;

/// Copies a file from the engine's directory `log` or `tables`. A failure is only logged.
pub(super) fn keep(path: &Path) {
    if let Err(error) = copy(path) {
        tracing::warn!(path = %path.display(), %error, "a damaged file could not be copied for examination");
    }
}

/// Returns the paths of all copies.
pub(super) fn list(engine_dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(engine_dir.join(DIR)) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Deletes a copy, unless an operator has already done so.
pub(super) fn remove(copy: &Path) -> io::Result<()> {
    remove_if_present(copy)
}

fn copy(original: &Path) -> io::Result<()> {
    let Some(engine_dir) = original.parent().and_then(Path::parent) else { return Ok(()) };
    let Some(name) = original.file_name() else { return Ok(()) };

    let dir = engine_dir.join(DIR);
    fs::create_dir_all(&dir)?;
    if fs::read_dir(&dir)?.count() >= FILES_MAX {
        return Err(io::Error::other(format!("{} already has {FILES_MAX} files", dir.display())));
    }

    let copy = dir.join(name);
    if copy.exists() || !original.exists() {
        return Ok(());
    }

    if let Err(error) = fs::copy(original, &copy) {
        // A partial copy is useless and takes space.
        let _ = fs::remove_file(&copy);
        return Err(error);
    }
    Ok(())
}
