//! A file whose content is replaced in one step.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Mode of a new file, before the umask. Values are not for other users.
const MODE: u32 = 0o660;
/// Most links in a row, as on Linux.
const LINKS_MAX: usize = 40;

/// Fails if [`replace`] cannot succeed, for example because the folder is missing. Changes nothing.
pub fn check(path: &Path) -> io::Result<()> {
    beside(&resolved(path)?).map(drop)
}

/// Gives the file this content, durably. A reader sees the old content or the new one. Owner, mode and links to it stay.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = resolved(path)?;
    let mut new = beside(&path)?;
    new.write_all(content)?;
    new.as_file().sync_all()?;
    new.persist(&path)?;
    fs::File::open(folder(&path))?.sync_all()
}

/// Follows links, also to a file that does not exist yet.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path = folder(&path).join(target);
    }
    Ok(path)
}

/// Creates an empty file that can take the place of `path`. Its name begins with a dot, so that patterns do not match it.
fn beside(path: &Path) -> io::Result<NamedTempFile> {
    let create = |mode| {
        tempfile::Builder::new().prefix(".rondo").permissions(Permissions::from_mode(mode)).tempfile_in(folder(path))
    };
    let old = match fs::metadata(path) {
        Ok(old) if old.is_file() => old,
        Ok(_) => return Err(io::Error::other("it is not a regular file")),
        Err(error) if error.kind() == ErrorKind::NotFound => return create(MODE),
        Err(error) => return Err(error),
    };
    let new = create(0o600)?;
    fchown(new.as_file(), Some(old.uid()), Some(old.gid()))?;
    new.as_file().set_permissions(old.permissions())?;
    Ok(new)
}

fn folder(absolute: &Path) -> &Path {
    absolute.parent().unwrap_or(absolute)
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
    fn only_a_regular_file_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        symlink("loop", folder.path().join("loop")).unwrap();
        for name in [".", "loop", "missing/file"] {
            assert!(check(&folder.path().join(name)).is_err(), "{name}");
        }
    }
}
