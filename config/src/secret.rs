//! The cluster secret, with which nodes prove to each other that they belong to the cluster.

use std::fmt::{self, Write as _};
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The content of a secret file: the secret that nodes prove, without white space around it. While the cluster changes
/// its secret, a second one that they accept as well follows on a new line. Secrets are never printed.
///
/// A byte order mark and the line ends within a secret are part of what a node proves, because nodes of earlier releases
/// with the same file accept nothing else. The secret without them is accepted too.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    first: String,
    second: Option<(SecondSecret, String)>,
    /// The same secrets without what an editor has added.
    plain: Vec<String>,
}

/// What the second secret of a file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecondSecret {
    /// The one that replaces the first.
    Next,
    /// The one that the first has replaced.
    Previous,
}

/// Reason why a secret file was not accepted.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SecretError {
    #[error("{}: the secret file cannot be read: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error(
        "{}: other users have access to the secret file (mode {mode:04o}); the mode must be 0600, or 0640 if root owns \
         the file: chmod 600 {}",
        path.display(), path.display()
    )]
    Exposed { path: PathBuf, mode: u32 },
    #[error("{}: the secret is {bytes} bytes long; the minimum is {}", path.display(), ClusterSecret::BYTES_MIN)]
    TooShort { path: PathBuf, bytes: usize },
    #[error("{}: the secret file is {bytes} bytes long; the maximum is {}", path.display(), ClusterSecret::BYTES_MAX)]
    TooLong { path: PathBuf, bytes: u64 },
    #[error("{}: the secret is not UTF-8 text", path.display())]
    NotText { path: PathBuf },
    #[error("{}: more than one line begins with \"next\" or \"previous\"", path.display())]
    TooMany { path: PathBuf },
    #[error("{}: the secret file cannot be created: {source}", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("{}: the secret file cannot be replaced, and is unchanged: {source}", path.display())]
    Unchanged { path: PathBuf, source: io::Error },
}

impl ClusterSecret {
    /// Minimum length in bytes, without white space around it.
    pub const BYTES_MIN: usize = 16;
    /// Maximum size of the file in bytes.
    pub const BYTES_MAX: u64 = 4_096;

    /// Reads and checks a secret file. Each secret in it must have at least 16 bytes, and other users must not have access
    /// to the file.
    pub fn read(path: &Path) -> Result<Self, SecretError> {
        let unreadable = |source| SecretError::Unreadable { path: path.into(), source };
        let metadata = std::fs::metadata(path).map_err(unreadable)?;
        if !metadata.is_file() {
            return Err(unreadable(io::Error::other("not a file")));
        }
        // An orchestrator mounts the secret as a file of root. An unprivileged process reads it through the group. A
        // file of any other user needs no access for a group.
        let mode = metadata.mode() & 0o7777;
        let forbidden = if metadata.uid() == 0 { 0o037 } else { 0o077 };
        if mode & forbidden != 0 {
            return Err(SecretError::Exposed { path: path.into(), mode });
        }
        if metadata.len() > Self::BYTES_MAX {
            return Err(SecretError::TooLong { path: path.into(), bytes: metadata.len() });
        }
        let bytes = std::fs::read(path).map_err(unreadable)?;
        let decoded = rondo_text::decode(&bytes).ok();
        let text = std::str::from_utf8(&bytes).ok().or(decoded.as_deref());
        let (first, second) = split(text.ok_or_else(|| SecretError::NotText { path: path.into() })?);
        if second.is_some_and(|(_, second)| split(first).1.is_some() || split(second).1.is_some()) {
            return Err(SecretError::TooMany { path: path.into() });
        }
        let checked = |secret: &str| match secret.trim() {
            secret if secret.len() < Self::BYTES_MIN => {
                Err(SecretError::TooShort { path: path.into(), bytes: secret.len() })
            }
            secret => Ok(secret.to_string()),
        };
        let second = second.map(|(kind, secret)| Ok((kind, checked(secret)?))).transpose()?;
        Ok(Self { first: checked(first)?, second, plain: decoded.as_deref().map(plain).unwrap_or_default() })
    }

    /// Creates a secret file from these random bytes, readable by its owner only. Folders that are missing on its path
    /// are created, and only their owner can enter them. An existing file is not changed, but checked. Returns true if
    /// the file was created.
    pub fn make(path: &Path, random: &[u8; 32]) -> Result<bool, SecretError> {
        let unwritable = |source| SecretError::Unwritable { path: path.into(), source };
        if !path.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(folder(path)).map_err(unwritable)?;
            match write_new(path, random) {
                Ok(()) => return Ok(true),
                // Another process created the file first.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(unwritable(error)),
            }
        }
        Self::read(path).map(|_| false)
    }

    /// Makes the next step of a change of the secret, which needs three. Each must have reached every node before the next
    /// one. Returns what the second secret of the file is now.
    ///
    /// 1. These random bytes become the next secret, which nodes accept.
    /// 2. They become the first secret, which nodes prove. The previous one is still accepted.
    /// 3. The previous secret goes.
    pub fn rotate(path: &Path, random: &[u8; 32]) -> Result<Option<SecondSecret>, SecretError> {
        let Self { first, second, .. } = Self::read(path)?;
        let (text, second) = match second {
            None => (format!("{first}\nnext {}\n", hexadecimal(random)), Some(SecondSecret::Next)),
            Some((SecondSecret::Next, next)) => (format!("{next}\nprevious {first}\n"), Some(SecondSecret::Previous)),
            Some((SecondSecret::Previous, _)) => (format!("{first}\n"), None),
        };
        rondo_platform::file::replace(path, text.as_bytes())
            .map_err(|source| SecretError::Unchanged { path: path.into(), source })?;
        Ok(second)
    }

    /// Returns the bytes of the secret that nodes prove to each other.
    pub fn as_bytes(&self) -> &[u8] {
        self.first.as_bytes()
    }

    /// Returns all secrets that nodes accept, first the one that they prove.
    pub fn all(&self) -> impl Iterator<Item = &[u8]> {
        let written = [&self.first].into_iter().chain(self.second.iter().map(|(_, secret)| secret));
        let plain = self.plain.iter().zip(written.clone()).filter(|(plain, written)| plain != written);
        written.chain(plain.map(|(plain, _)| plain)).map(String::as_bytes)
    }

    /// Returns [`all`](Self::all), and what other nodes prove if an editor has saved their copy of the file. Clients
    /// bring contexts and access tokens from those nodes.
    pub fn spellings(&self) -> Vec<Vec<u8>> {
        let mut spellings: Vec<Vec<u8>> = self.all().map(Vec::from).collect();
        for plain in &self.plain {
            let crlf = plain.replace('\n', "\r\n");
            for saved in [format!("\u{feff}{plain}"), format!("\u{feff}{crlf}"), crlf].map(String::into_bytes) {
                if !spellings.contains(&saved) {
                    spellings.push(saved);
                }
            }
        }
        spellings
    }

    /// Returns what the second secret is, if there is one.
    pub fn second(&self) -> Option<SecondSecret> {
        self.second.as_ref().map(|(kind, _)| *kind)
    }
}

/// Returns the secrets of a file without byte order marks, and with LF as their line ends.
fn plain(text: &str) -> Vec<String> {
    let (first, second) = split(text);
    let secrets = [first].into_iter().chain(second.map(|(_, secret)| secret));
    let plain = secrets.map(|secret| rondo_text::trim(secret).replace("\r\n", "\n"));
    plain.filter(|secret| secret.len() >= ClusterSecret::BYTES_MIN).collect()
}

/// Splits the text of a file before the line of its second secret. A secret itself can have several lines.
fn split(text: &str) -> (&str, Option<(SecondSecret, &str)>) {
    let kinds = [("\nnext ", SecondSecret::Next), ("\nprevious ", SecondSecret::Previous)];
    let found = |(word, kind)| text.split_once(word).map(|(first, second)| (first, Some((kind, second))));
    kinds.into_iter().find_map(found).unwrap_or((text, None))
}

fn hexadecimal(random: &[u8; 32]) -> String {
    random.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Writes the file completely and durably, or not at all.
fn write_new(path: &Path, random: &[u8; 32]) -> io::Result<()> {
    let mut new = NamedTempFile::new_in(folder(path))?;
    writeln!(new, "{}", hexadecimal(random))?;
    new.as_file().sync_all()?;
    new.persist_noclobber(path)?;
    File::open(folder(path))?.sync_all()
}

fn folder(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn file(text: &[u8], mode: u32) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        std::fs::set_permissions(file.path(), PermissionsExt::from_mode(mode)).unwrap();
        file
    }

    #[test]
    fn white_space_around_the_secret_is_ignored_and_debug_hides_it() {
        let secret = ClusterSecret::read(file(b"\n 0123456789abcdef \n", 0o600).path()).unwrap();
        assert_eq!(secret.as_bytes(), b"0123456789abcdef");
        assert!(!format!("{secret:?}").contains("0123"));
        assert!(ClusterSecret::read(file(b"0123456789abcdef", 0o400).path()).is_ok());
    }

    #[test]
    fn a_file_of_windows_proves_its_bytes_and_agrees_with_the_plain_one() {
        let (text, saved) = ("0123456789abcdef\ngh", "\u{feff}0123456789abcdef\r\ngh");
        let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let read = |bytes: &[u8]| ClusterSecret::read(file(bytes, 0o600).path()).unwrap();
        let all = [read(text.as_bytes()), read(saved.as_bytes()), read(&utf16)];
        assert_eq!(all[1].as_bytes(), saved.as_bytes(), "earlier releases know only this one");
        for one in &all {
            assert!(one.all().any(|secret| secret == text.as_bytes()));
            assert!(all.iter().all(|other| one.spellings().contains(&other.as_bytes().to_vec())));
        }
        assert_eq!(read("\u{feff}".repeat(6).as_bytes()).all().count(), 1, "the empty secret is not accepted");
    }

    #[test]
    fn a_secret_is_made_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        assert!(ClusterSecret::make(&path, &[0xab; 32]).unwrap());
        assert_eq!(ClusterSecret::read(&path).unwrap().as_bytes(), "ab".repeat(32).as_bytes());
        assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert!(!ClusterSecret::make(&path, &[0xcd; 32]).unwrap());
        assert_eq!(ClusterSecret::read(&path).unwrap().as_bytes(), "ab".repeat(32).as_bytes());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);

        std::fs::write(&path, "short").unwrap();
        let bad = ClusterSecret::make(&path, &[0xcd; 32]).unwrap_err().to_string();
        assert!(bad.contains("is 5 bytes long"), "{bad}");
        // A file cannot be a folder.
        let nowhere = path.join("secret");
        let refused = ClusterSecret::make(&nowhere, &[0; 32]).unwrap_err().to_string();
        let expected = format!("{}: the secret file cannot be created", nowhere.display());
        assert!(refused.starts_with(&expected), "{refused}");
    }

    #[test]
    fn a_secret_changes_in_three_steps_and_the_file_keeps_its_mode() {
        let file = file(b"0123456789abcdef", 0o400);
        let link = file.path().with_extension("link");
        std::os::unix::fs::symlink(file.path(), &link).unwrap();
        let [old, new] = ["0123456789abcdef".to_string(), "ab".repeat(32)];
        let steps = [
            (Some(SecondSecret::Next), format!("{old}\nnext {new}\n")),
            (Some(SecondSecret::Previous), format!("{new}\nprevious {old}\n")),
            (None, format!("{new}\n")),
        ];
        for (second, text) in steps {
            assert_eq!(ClusterSecret::rotate(&link, &[0xab; 32]).unwrap(), second);
            assert_eq!(std::fs::read_to_string(file.path()).unwrap(), text);
            let read = ClusterSecret::read(file.path()).unwrap();
            assert_eq!((read.second(), read.all().count()), (second, 1 + usize::from(second.is_some())));
            assert_eq!(std::fs::metadata(file.path()).unwrap().mode() & 0o777, 0o400);
        }
        assert!(link.is_symlink(), "a link to the file stays a link");
        std::fs::remove_file(link).unwrap();
    }

    #[test]
    fn secrets_of_several_lines_change_as_well() {
        let file = file(b"0123456789abcdef\nghijkl\n", 0o600);
        assert_eq!(ClusterSecret::read(file.path()).unwrap().as_bytes(), b"0123456789abcdef\nghijkl");
        for _ in 0..2 {
            ClusterSecret::rotate(file.path(), &[0xab; 32]).unwrap();
            let read = ClusterSecret::read(file.path()).unwrap();
            assert!(read.all().any(|secret| secret == b"0123456789abcdef\nghijkl"));
        }
        std::fs::write(file.path(), "0123456789abcdef\nnext 0123456789abcdef\nprevious 0123456789abcdef").unwrap();
        let refused = ClusterSecret::rotate(file.path(), &[0xab; 32]).unwrap_err().to_string();
        assert!(refused.contains("more than one line"), "{refused}");
    }

    #[test]
    fn missing_folders_are_made_for_the_owner_only() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path().join("etc/rondo");
        assert!(ClusterSecret::make(&folder.join("secret"), &[0xab; 32]).unwrap());
        for made in [folder.as_path(), folder.parent().unwrap()] {
            assert_eq!(std::fs::metadata(made).unwrap().mode() & 0o777, 0o700, "{}", made.display());
        }
        assert!(ClusterSecret::read(&folder.join("secret")).is_ok());
    }

    #[test]
    fn a_bad_secret_file_is_refused_by_name() {
        let read = |text: &[u8], mode| ClusterSecret::read(file(text, mode).path()).unwrap_err().to_string();
        assert!(read(b"   0123456789abcde   ", 0o600).contains("is 15 bytes long; the minimum is 16"));
        assert!(read(b"", 0o600).contains("is 0 bytes long"));
        assert!(read(b"0123456789abcdef\nnext 0123", 0o600).contains("is 4 bytes long"));
        assert!(read(b"0123456789abcdef", 0o660).contains("mode 0660"));
        assert!(read(b"0123456789abcdef", 0o604).contains("chmod 600"));
        assert!(read(&[0xff; 32], 0o600).contains("not UTF-8"));
        assert!(read(&[b'a'; 5_000], 0o600).contains("the maximum is 4096"));
        let missing = ClusterSecret::read(Path::new("/nowhere/secret")).unwrap_err().to_string();
        assert!(missing.starts_with("/nowhere/secret: the secret file cannot be read"));
        assert!(ClusterSecret::read(Path::new("/")).unwrap_err().to_string().contains("not a file"));
    }
}
