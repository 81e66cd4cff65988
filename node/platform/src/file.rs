//! Replaces a file atomically, so that a reader finds the old content or the new one, even after a crash.
//!
//! Every replacement has the same steps:
//!
//! 1. The content is written to a temporary file in the same directory.
//! 2. [`commit`] syncs the temporary file, and renames it over the old file.
//! 3. [`sync_parent`] syncs the directory. Without this step, a power cut can bring the old file back.
//!
//! The functions below differ in how they get the temporary file. Only [`replace`] includes step 3.
//!
//! | function | temporary name | permissions | a symbolic link | for example |
//! |---|---|---|---|---|
//! | [`replace`] | random | those of the old file | is followed | the cluster secret |
//! | [`replace_with_mode`] | random | the caller's | is replaced | certificates and keys |
//! | [`replace_via`] | the caller's | the default | is replaced | the files of the store |
//!
//! A caller that writes its content bit by bit, such as `rondo dump`, does step 1 itself.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

#[cfg(unix)]
mod permissions;

#[cfg(unix)]
pub use permissions::{check, replace, replace_with_mode};

/// The step of a replacement that failed. Converting it to an [`io::Error`] keeps only the `source`.
#[derive(Debug)]
pub struct ReplaceError {
    /// The verb for a message such as "cannot write PATH": `create`, `write`, `fsync`, `replace` or `open`.
    pub action: &'static str,
    /// The file or directory on which the step failed.
    pub path: PathBuf,
    /// The error of the operating system.
    pub source: io::Error,
}

impl ReplaceError {
    /// For `map_err`: adds the action that failed and its file.
    fn during(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self { action, path: path.into(), source }
    }
}

impl From<ReplaceError> for io::Error {
    fn from(error: ReplaceError) -> Self {
        error.source
    }
}

/// Writes `content` to `temporary`, and renames that file to `path`. Does not sync the directory.
///
/// An existing file at `temporary` is overwritten. A caller that always passes the same name therefore leaves at most
/// one file behind, however often it crashes, but must not run two replacements at once.
pub fn replace_via(temporary: &Path, path: &Path, content: &[u8]) -> Result<(), ReplaceError> {
    let created = File::create(temporary).map_err(ReplaceError::during("create", temporary));
    let file = created.inspect_err(|_| discard(temporary))?;
    write_and_commit(file, temporary, path, content)
}

/// Fills and commits `file`, which is empty and open at `temporary`. Removes it if that fails.
fn write_and_commit(mut file: File, temporary: &Path, path: &Path, content: &[u8]) -> Result<(), ReplaceError> {
    let written = file.write_all(content).map_err(ReplaceError::during("write", temporary));
    let committed = written.and_then(|()| commit(file, temporary, path));
    committed.inspect_err(|_| discard(temporary))
}

/// Removes the temporary file of a failed attempt. On a full disk, it would take the space that the next attempt needs.
fn discard(temporary: &Path) {
    let _ = fs::remove_file(temporary);
}

/// Syncs and closes `file`, which is complete and open at `temporary`, and renames it to `path`. Does not sync the
/// directory. After an error, the temporary file remains.
pub fn commit(file: File, temporary: &Path, path: &Path) -> Result<(), ReplaceError> {
    // If the new name reached the disk before the content, a power cut could leave an incomplete file under it.
    file.sync_all().map_err(ReplaceError::during("fsync", temporary))?;
    drop(file);

    fs::rename(temporary, path).map_err(ReplaceError::during("replace", path))
}

/// Makes a rename or a creation in the directory of `path` durable.
pub fn sync_parent(path: &Path) -> Result<(), ReplaceError> {
    let parent = parent_of(path);
    let directory = File::open(parent).map_err(ReplaceError::during("open", parent))?;
    directory.sync_all().map_err(ReplaceError::during("fsync", parent))
}

/// Returns the directory that contains `path`. For a bare file name, that is the working directory.
fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_file_from_a_crash_is_reused() {
        let folder = tempfile::tempdir().unwrap();
        let (temporary, path) = (folder.path().join("file.new"), folder.path().join("file"));
        fs::write(&temporary, "left by a crash").unwrap();
        replace_via(&temporary, &path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert!(!temporary.exists());
    }

    #[test]
    fn a_failure_names_its_step_and_leaves_no_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let (temporary, path) = (folder.path().join("file.new"), folder.path().join("file"));
        fs::create_dir(&path).unwrap();
        let error = replace_via(&temporary, &path, b"new").unwrap_err();
        assert_eq!((error.action, error.path), ("replace", path));
        assert!(!temporary.exists());
    }

    #[test]
    fn the_directory_of_a_bare_name_can_be_synced() {
        sync_parent(Path::new("file")).unwrap();
    }
}
