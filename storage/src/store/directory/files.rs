//! Reads and replaces the small files of the data directory, such as `node.json`. A replacement is atomic: the new file
//! is written beside the old one, fsynced and renamed, and then the directory is fsynced. A *sealed* file is JSON with
//! a checksum.
//!
//! A start has to replace some of these files, even on a full disk. A file of zeros, the *reserve*, therefore holds
//! some space. It is removed if there is no other space, and created again at once in the space that the replaced file
//! leaves free.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::Path;

use rondo_platform::file::ReplaceError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::store::DirectoryError;

/// The file that reserves space.
pub(super) const RESERVE_FILE: &str = "reserve";
const RESERVE_BYTES: u64 = 1 << 20;
/// The reserve grows in steps of this size. On a full disk it gets as many of them as possible.
const RESERVE_STEP_BYTES: u64 = 64 << 10;

/// Replaces a file, durably. After a crash it has the old or the new content.
pub(in crate::store) fn replace(path: &Path, content: &[u8]) -> Result<(), DirectoryError> {
    match replace_with_room(path, content) {
        Err(DirectoryError::Io { source, .. }) if source.kind() == ErrorKind::StorageFull => {
            let reserve = path.with_file_name(RESERVE_FILE);
            // If there was no reserve, the second attempt returns the error.
            let _ = fs::remove_file(&reserve);

            let replaced = replace_with_room(path, content);
            keep_reserve(&reserve);
            replaced
        }
        replaced => replaced,
    }
}

/// Reserves space in the directory for replacing its files.
pub(in crate::store) fn reserve(directory: &Path) {
    // A simulation must not depend on the disk space of the machine that runs it.
    if !rondo_simulation::is_running() {
        keep_reserve(&directory.join(RESERVE_FILE));
    }
}

/// Fills the reserve. An error is only logged: the file system may be full or may not support reservations.
fn keep_reserve(reserve: &Path) {
    if let Err(error) = fill_reserve(reserve) {
        tracing::debug!(%error, "no more space can be reserved for the files of the data directory");
    }
}

fn fill_reserve(reserve: &Path) -> io::Result<()> {
    let mut reserved_bytes = fs::metadata(reserve).map_or(0, |metadata| metadata.len());
    while reserved_bytes < RESERVE_BYTES {
        let file = OpenOptions::new().create(true).append(true).open(reserve)?;
        rondo_platform::extend(&file, reserved_bytes, RESERVE_STEP_BYTES)?;
        reserved_bytes += RESERVE_STEP_BYTES;
    }
    Ok(())
}

/// Replaces a file, durably, without the reserve for a full disk. After a crash it has the old or the new content.
pub fn replace_with_room(path: &Path, content: &[u8]) -> Result<(), DirectoryError> {
    // The temporary name is fixed, so that repeated crashes do not leave more and more files behind.
    let temporary = path.with_extension("new");
    rondo_platform::file::replace_via(&temporary, path, content).map_err(directory_error)?;
    sync_parent(path)
}

/// Makes a rename or a creation in the directory of `path` durable.
pub(in crate::store) fn sync_parent(path: &Path) -> Result<(), DirectoryError> {
    rondo_platform::file::sync_parent(path).map_err(directory_error)
}

fn directory_error(ReplaceError { action, path, source }: ReplaceError) -> DirectoryError {
    DirectoryError::Io { action, path, source }
}

/// Reads a file. `None` if it does not exist.
pub(in crate::store) fn read(path: &Path) -> Result<Option<Vec<u8>>, DirectoryError> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(DirectoryError::io("read", path)(error)),
    }
}

/// JSON with a hash of its content, the *seal*. People can read it, and damage is detected.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sealed<T> {
    /// The xxh3-64 hash, in hex, of the content as compact JSON.
    xxh3: String,
    content: T,
}

fn seal_of(content: &impl Serialize) -> String {
    let compact = serde_json::to_vec(content).expect("the store's own records always have a JSON form");
    format!("{:016x}", xxh3_64(&compact))
}

/// The seal of the content's bytes in the file, for records of earlier releases. Such a record lacks the fields that
/// were added since, so it would have another seal if it were encoded again.
fn seal_as_written(file: &[u8]) -> Option<String> {
    const CONTENT_FIELD: &[u8] = br#""content":"#;

    // The content is the last field, so it extends to the closing brace.
    let compact = without_whitespace(file);
    let start = memchr::memmem::find(&compact, CONTENT_FIELD)? + CONTENT_FIELD.len();
    let content = compact[start..].strip_suffix(b"}")?;

    Some(format!("{:016x}", xxh3_64(content)))
}

/// Makes JSON compact by removing the whitespace outside of its strings.
fn without_whitespace(json: &[u8]) -> Vec<u8> {
    let mut compact = Vec::with_capacity(json.len());
    let mut in_string = false;
    let mut is_escaped = false;

    for &byte in json {
        if byte == b'"' && !is_escaped {
            in_string = !in_string;
        }
        is_escaped = byte == b'\\' && !is_escaped;

        if in_string || !byte.is_ascii_whitespace() {
            compact.push(byte);
        }
    }
    compact
}

/// Replaces a sealed JSON file, durably.
pub(in crate::store) fn replace_sealed<T: Serialize>(path: &Path, content: &T) -> Result<(), DirectoryError> {
    let sealed = Sealed { xxh3: seal_of(content), content };
    let mut text = serde_json::to_vec_pretty(&sealed).expect("the store's own records always have a JSON form");
    text.push(b'\n');
    replace(path, &text)
}

/// Reads a sealed JSON file. `None` if it does not exist.
pub(in crate::store) fn read_sealed<T: Serialize + DeserializeOwned>(path: &Path) -> Result<Option<T>, DirectoryError> {
    let Some(text) = read(path)? else { return Ok(None) };
    let damaged = |reason: String| DirectoryError::Damaged { path: path.into(), reason };
    let sealed: Sealed<T> = serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;

    let is_intact = sealed.xxh3 == seal_of(&sealed.content) || Some(sealed.xxh3) == seal_as_written(&text);
    if !is_intact {
        return Err(damaged("its checksum does not match".into()));
    }
    Ok(Some(sealed.content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_file_comes_back_and_any_changed_letter_is_seen() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.json");
        assert!(read_sealed::<Vec<u64>>(&path).unwrap().is_none());
        replace_sealed(&path, &vec![1_u64, 2, 34]).unwrap();
        assert_eq!(read_sealed::<Vec<u64>>(&path).unwrap(), Some(vec![1, 2, 34]));

        let text = fs::read_to_string(&path).unwrap();
        for at in (0..text.len()).filter(|&at| text.as_bytes()[at].is_ascii_alphanumeric()) {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'7' { b'8' } else { b'7' };
            fs::write(&path, bytes).unwrap();
            let error = read_sealed::<Vec<u64>>(&path).unwrap_err();
            assert!(matches!(error, DirectoryError::Damaged { .. }), "position {at}: {error}");
        }
    }

    #[test]
    fn a_record_that_lacks_a_later_field_is_intact() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Later {
            text: String,
            added: Option<u8>,
        }
        let dir = tempfile::tempdir().unwrap();
        let (path, text) = (dir.path().join("x.json"), r#"a " b \"#);
        replace_sealed(&path, &serde_json::json!({ "text": text })).unwrap();
        assert_eq!(read_sealed(&path).unwrap(), Some(Later { text: text.into(), added: None }));
    }

    #[test]
    fn a_failed_replacement_leaves_the_old_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.json");
        replace(&path, b"old").unwrap();
        fs::create_dir(dir.path().join("x.new")).unwrap();
        assert!(replace(&path, b"new").is_err());
        assert_eq!(read(&path).unwrap().unwrap(), b"old");
    }
}
