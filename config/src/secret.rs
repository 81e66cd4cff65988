//! The cluster secret, with which nodes prove to each other that they belong to the cluster, and its file.
//!
//! The file normally has one secret. While the secret is being [rotated](ClusterSecret::rotate), a line that begins
//! with `next` or `previous` adds a second one. A node always proves the first secret, and accepts both. To *prove* a
//! secret is to show another node that this one knows it.
//!
//! An editor on Windows may add a byte order mark or CRLF line endings to one node's copy of the file. (Line endings
//! matter because a secret can have several lines.) The nodes must still work together, so a secret has several forms.
//! Suppose that Ann's node has `SECRET`, and Bob's has the same with a byte order mark, `<BOM>SECRET`:
//!
//! | method | used for | on Ann's node | on Bob's node |
//! |---|---|---|---|
//! | `as_bytes` | the secret as written | `SECRET` | `<BOM>SECRET` |
//! | `all` | handshakes between nodes | `SECRET` | both forms |
//! | `spellings` | checking contexts and access tokens | both forms | both forms |
//!
//! `all` adds the *normalised* form, without the editor's additions, so the two nodes have a secret in common.
//! `spellings` also adds the edited forms, because a client may bring Ann's node a context that Bob's has signed.

use std::fmt::{self, Write as _};
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The permissions that a secret file must not have: any for its group or for other users.
const FORBIDDEN_MODE: u32 = 0o077;
/// If root owns the file, its group may read it. An orchestrator mounts a secret as a file that root owns, and an
/// unprivileged process then reads it through the group.
const FORBIDDEN_MODE_FOR_ROOT: u32 = 0o037;

/// The secrets in a secret file, without the white space around them. They are never printed.
///
/// A node proves the first secret as it is written, including any byte order mark and CRLF line endings, because nodes
/// of earlier releases with the same file accept nothing else. It also accepts the normalised form.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    /// The secret that this node proves.
    first: String,
    /// The other secret that this node accepts during a rotation.
    second: Option<(SecondSecret, String)>,
    /// The normalised forms of `first` and `second`.
    normalised: Vec<String>,
}

/// The role of a file's second secret during a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecondSecret {
    /// It will replace the first secret.
    Next,
    /// The first secret has replaced it.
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

    /// Reads and checks a secret file. Each secret in it must be at least 16 bytes long, and other users must not have
    /// access to the file.
    pub fn read(path: &Path) -> Result<Self, SecretError> {
        let bytes = read_private_file(path)?;

        // `decoded` is the file converted to UTF-8, without a byte order mark. `text` is the file exactly as written,
        // and falls back to `decoded` only for another encoding, such as UTF-16.
        let decoded = rondo_text::decode(&bytes).ok();
        let Some(text) = std::str::from_utf8(&bytes).ok().or(decoded.as_deref()) else {
            return Err(SecretError::NotText { path: path.into() });
        };

        let (first, second) = split_secrets(text);
        let second = match second {
            Some((role, second)) => {
                if has_second_secret(first) || has_second_secret(second) {
                    return Err(SecretError::TooMany { path: path.into() });
                }
                Some((role, trim_and_check_length(second, path)?))
            }
            None => None,
        };
        let first = trim_and_check_length(first, path)?;

        // The normalised forms come from `decoded`, so that they are the same whatever the file's encoding.
        let normalised = decoded.as_deref().map(normalised_secrets).unwrap_or_default();
        Ok(Self { first, second, normalised })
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

        Self::read(path)?;
        Ok(false)
    }

    /// Takes the next of the three steps that rotate the secret. Each step must have reached every node before the next
    /// one is taken. Returns the role of the file's second secret afterwards, if it has one.
    ///
    /// 1. The random bytes are added as the next secret, which nodes accept.
    /// 2. The next secret becomes the first, which nodes prove. The previous one is still accepted.
    /// 3. The previous secret is removed.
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

    /// Returns all secrets that this node accepts, beginning with the one that it proves.
    pub fn all(&self) -> impl Iterator<Item = &[u8]> {
        let second = self.second.iter().map(|(_, secret)| secret);
        let as_written = std::iter::once(&self.first).chain(second);

        // A normalised form is added only if it differs from the secret as written.
        let pairs = self.normalised.iter().zip(as_written.clone());
        let normalised = pairs.filter(|(normalised, written)| normalised != written).map(|(normalised, _)| normalised);

        as_written.chain(normalised).map(String::as_bytes)
    }

    /// Returns [`all`](Self::all), followed by the secrets with a byte order mark, CRLF line endings or both.
    ///
    /// Another node may have its file in such a form. It derives contexts and access tokens from the secret as written,
    /// and this node must accept those when a client presents them.
    pub fn spellings(&self) -> Vec<Vec<u8>> {
        let mut spellings: Vec<Vec<u8>> = self.all().map(Vec::from).collect();

        for plain in &self.normalised {
            let crlf = plain.replace('\n', "\r\n");
            let edited_forms = [format!("\u{feff}{plain}"), format!("\u{feff}{crlf}"), crlf];
            for edited in edited_forms.map(String::into_bytes) {
                if !spellings.contains(&edited) {
                    spellings.push(edited);
                }
            }
        }
        spellings
    }

    /// Returns the role of the second secret, if there is one.
    pub fn second(&self) -> Option<SecondSecret> {
        self.second.as_ref().map(|(role, _)| *role)
    }
}

/// Reads a file, after checking that it is a small regular file to which other users have no access.
fn read_private_file(path: &Path) -> Result<Vec<u8>, SecretError> {
    let unreadable = |source| SecretError::Unreadable { path: path.into(), source };
    let metadata = std::fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(unreadable(io::Error::other("not a file")));
    }

    let mode = metadata.mode() & 0o7777;
    let is_owned_by_root = metadata.uid() == 0;
    let forbidden = if is_owned_by_root { FORBIDDEN_MODE_FOR_ROOT } else { FORBIDDEN_MODE };
    if mode & forbidden != 0 {
        return Err(SecretError::Exposed { path: path.into(), mode });
    }

    if metadata.len() > ClusterSecret::BYTES_MAX {
        return Err(SecretError::TooLong { path: path.into(), bytes: metadata.len() });
    }
    std::fs::read(path).map_err(unreadable)
}

fn trim_and_check_length(secret: &str, path: &Path) -> Result<String, SecretError> {
    let secret = secret.trim();
    if secret.len() < ClusterSecret::BYTES_MIN {
        return Err(SecretError::TooShort { path: path.into(), bytes: secret.len() });
    }
    Ok(secret.to_string())
}

/// Returns the secrets of a file without byte order marks, and with LF as their line endings.
fn normalised_secrets(text: &str) -> Vec<String> {
    let (first, second) = split_secrets(text);
    let mut secrets = vec![first];
    if let Some((_, second)) = second {
        secrets.push(second);
    }

    // Normalising can make a secret too short to accept. One that consists only of byte order marks becomes empty.
    let normalised = secrets.into_iter().map(|secret| rondo_text::trim(secret).replace("\r\n", "\n"));
    normalised.filter(|secret| secret.len() >= ClusterSecret::BYTES_MIN).collect()
}

/// Splits the text of a file into its first secret and, if there is one, its second secret with its role. A secret can
/// have several lines, so only a line that begins with `next` or `previous` starts the second.
fn split_secrets(text: &str) -> (&str, Option<(SecondSecret, &str)>) {
    for (marker, role) in [("\nnext ", SecondSecret::Next), ("\nprevious ", SecondSecret::Previous)] {
        if let Some((first, second)) = text.split_once(marker) {
            return (first, Some((role, second)));
        }
    }
    (text, None)
}

fn has_second_secret(text: &str) -> bool {
    let (_, second) = split_secrets(text);
    second.is_some()
}

fn hexadecimal(random: &[u8; 32]) -> String {
    let mut text = String::new();
    for byte in random {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// Creates a secret file completely and durably, or not at all. Fails with `AlreadyExists` if the file exists.
fn write_new(path: &Path, random: &[u8; 32]) -> io::Result<()> {
    let mut new = NamedTempFile::new_in(folder(path))?;
    writeln!(new, "{}", hexadecimal(random))?;
    new.as_file().sync_all()?;

    new.persist_noclobber(path)?;
    File::open(folder(path))?.sync_all()
}

/// Returns the folder that contains the file, which is `.` for a bare file name.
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
