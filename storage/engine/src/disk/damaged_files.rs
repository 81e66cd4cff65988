//! Keeps copies of damaged files in `damaged/`, so that they can be examined after the engine has replaced them.

use std::fs;
use std::io;
use std::path::Path;

const DIR: &str = "damaged";
/// Maximum number of copies.
const FILES_MAX: usize = 16;

/// Copies a file from the engine's `log` or `tables`.
pub(super) fn keep(path: &Path) {
    if let Err(error) = copy(path) {
        tracing::warn!(path = %path.display(), %error, "a damaged file could not be copied for examination");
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
