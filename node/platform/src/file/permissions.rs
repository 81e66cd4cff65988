//! Atomic replacement of files whose Unix permissions matter, such as secrets, keys and stored values.
//!
//! The temporary file has a random name, and gets its owner and mode before any content is written to it.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::{parent_of, sync_parent, write_and_commit};

/// The mode that [`replace`] gives to a new file, before the umask. Other users must not read the content.
const NEW_FILE_MODE: u32 = 0o660;
/// The mode of a temporary file until it gets the permissions of the old file.
const PRIVATE_MODE: u32 = 0o600;
/// The longest chain of symbolic links that is followed, as on Linux.
const LINKS_MAX: usize = 40;

/// Fails if [`replace`] cannot succeed, for example because the directory is missing. Changes nothing.
pub fn check(path: &Path) -> io::Result<()> {
    let path = follow_links(path)?;
    create_temporary_like(&path).map(drop)
}

/// Replaces or creates a file, atomically and durably. The file keeps its owner and mode, and a symbolic link to it
/// stays a link.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = follow_links(path)?;
    let (file, temporary) = create_temporary_like(&path)?.keep()?;
    write_and_commit(file, &temporary, &path, content)?;
    Ok(sync_parent(&path)?)
}

/// Puts a new file with `mode`, less the umask, in the place of whatever is at `path`. Does not sync the directory.
pub fn replace_with_mode(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let (file, temporary) = create_temporary(path, mode)?.keep()?;
    Ok(write_and_commit(file, &temporary, path, content)?)
}

/// Follows symbolic links. Unlike [`fs::canonicalize`], it also follows a link to a file that does not exist yet.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path = parent_of(&path).join(target);
    }
    Ok(path)
}

/// Creates an empty file beside `path`, with the owner and mode of the file at `path` if there is one.
fn create_temporary_like(path: &Path) -> io::Result<NamedTempFile> {
    let old = match fs::metadata(path) {
        Ok(old) if old.is_file() => old,
        Ok(_) => return Err(io::Error::other("it is not a regular file")),
        Err(error) if error.kind() == ErrorKind::NotFound => return create_temporary(path, NEW_FILE_MODE),
        Err(error) => return Err(error),
    };

    let temporary = create_temporary(path, PRIVATE_MODE)?;
    fchown(temporary.as_file(), Some(old.uid()), Some(old.gid()))?;
    temporary.as_file().set_permissions(old.permissions())?;
    Ok(temporary)
}

/// Creates an empty file beside `path`. Its name begins with a dot, so that shell patterns do not match it.
fn create_temporary(path: &Path, mode: u32) -> io::Result<NamedTempFile> {
    let permissions = Permissions::from_mode(mode);
    tempfile::Builder::new().prefix(".rondo").permissions(permissions).tempfile_in(parent_of(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_link_a_mode_and_an_open_file_stay() {
        let folder = tempfile::tempdir().unwrap();
        let (link, file) = (folder.path().join("link"), folder.path().join("file"));
        symlink("file", &link).unwrap();
        replace(&link, b"old").unwrap();
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o007, 0);
        fs::set_permissions(&file, Permissions::from_mode(0o604)).unwrap();
        let open = fs::File::open(&link).unwrap();
        replace(&link, b"new").unwrap();
        assert_eq!((io::read_to_string(open).unwrap(), fs::read(&file).unwrap()), ("old".into(), b"new".into()));
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o604);
        assert!(link.is_symlink() && fs::read_dir(folder.path()).unwrap().count() == 2);
    }

    #[test]
    fn a_given_mode_replaces_the_old_one() {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join("key");
        fs::write(&key, "old").unwrap();
        fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
        replace_with_mode(&key, b"new", 0o600).unwrap();
        assert_eq!(fs::read(&key).unwrap(), b"new");
        assert_eq!(fs::metadata(&key).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn only_a_regular_file_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        symlink("loop", folder.path().join("loop")).unwrap();
        for name in [".", "loop", "missing/file"] {
            assert!(check(&folder.path().join(name)).is_err(), "{name}");
        }
    }
}
