//! Reads and writes the *manifest*: the file that lists all tables of the engine.
//!
//! Each flush or compaction writes a complete new file `manifest-<number>`. When the engine opens, it uses the intact
//! manifest with the highest number. `docs/internals/formats.md` describes the bytes.
//!
//! A file that a manifest names is removed only after that manifest is durably gone. So it does not matter which
//! manifests remain after a crash: each of them, together with the commit log, has all data.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::files::{end_process, remove_if_present, retry_or_end, sync_dir, unopenable};
use super::levels::LEVELS;
use super::record::{u32_at, u64_at};
use super::table::TableInfo;
use super::values::ValueList;
use crate::EngineError;

const MAGIC: [u8; 8] = *b"RONDOMAN";
/// The format in which the other tables are followed by a list of *value tables*, which hold large values.
const VERSION: u32 = 3;
/// The format of an engine that has never written a value table. Release 0.1.0, which has none, can read it.
const VERSION_WITHOUT_VALUES: u32 = 2;

// A manifest is a header followed by the *list*: the serialised `Manifest`. The header begins with the magic. These are
// the offsets of its other fields.
const VERSION_AT: usize = 8;
const LIST_LEN_AT: usize = 16;
const CHECKSUM_AT: usize = 24;
const HEADER_BYTES: usize = 32;

const SECTOR_BYTES: usize = 4_096;
const PREFIX: &str = "manifest-";

/// The content of a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// All tables have lower ids.
    pub(super) next_id: u64,
    /// All batches of writes up to this sequence number are in tables. Only later ones are needed from the commit log.
    pub(super) flushed: u64,
    /// True if the commit log lacked batches that were on disk, and the store has not yet accepted their loss with
    /// [`Engine::give_up`](crate::Engine::give_up).
    pub(super) log_is_damaged: bool,
    /// The tables by keyspace (one of the engine's four separate maps) and level, in the order of
    /// [`Levels`](super::levels::Levels).
    pub(super) tables: [[Vec<TableInfo>; LEVELS]; 4],
    /// The value tables, which hold large values. They are encoded separately, because only format 3 has them.
    #[serde(skip)]
    pub(super) values: Option<ValueList>,
}

impl Manifest {
    /// Returns the ids of all tables, including the value tables.
    pub(super) fn table_ids(&self) -> impl Iterator<Item = u64> {
        let level_tables = self.tables.iter().flatten().flatten();
        let value_tables = self.values.iter().flat_map(|values| &values.tables).map(|(_, table)| table);
        level_tables.chain(value_tables).map(|table| table.id)
    }

    /// Encodes the manifest twice, each copy with its own checksum, so that damage to one copy does no harm.
    fn encode(&self) -> Vec<u8> {
        let (version, list) = match &self.values {
            Some(values) => (VERSION, postcard::to_vec(&(self, values))),
            None => (VERSION_WITHOUT_VALUES, postcard::to_vec(self)),
        };
        let list = list.expect("invariant: writing to a vector cannot fail");

        let mut copy = vec![0; HEADER_BYTES];
        copy[..VERSION_AT].copy_from_slice(&MAGIC);
        copy[VERSION_AT..VERSION_AT + 4].copy_from_slice(&version.to_le_bytes());
        copy[LIST_LEN_AT..CHECKSUM_AT].copy_from_slice(&(list.len() as u64).to_le_bytes());
        copy[CHECKSUM_AT..HEADER_BYTES].copy_from_slice(&xxh3_64(&list).to_le_bytes());
        copy.extend_from_slice(&list);

        // Each copy starts in a sector of its own.
        copy.resize(copy.len().next_multiple_of(SECTOR_BYTES), 0);
        copy.repeat(2)
    }

    /// Returns `None` if neither copy is intact.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (first_copy, second_copy) = bytes.split_at(bytes.len() / 2);
        Self::decode_copy(first_copy).or_else(|| Self::decode_copy(second_copy))
    }

    fn decode_copy(copy: &[u8]) -> Option<Self> {
        let (header, padded_list) = copy.split_at_checked(HEADER_BYTES)?;
        let list_len = usize::try_from(u64_at(header, LIST_LEN_AT)).ok()?;
        let list = padded_list.get(..list_len)?;
        if !header.starts_with(&MAGIC) || u64_at(header, CHECKSUM_AT) != xxh3_64(list) {
            return None;
        }

        let (manifest, rest) = postcard::take_from_bytes(list).ok()?;

        // The checksum does not cover the version, so the rest of the list must agree with it. Otherwise a flipped bit
        // could make the value tables disappear.
        match u32_at(header, VERSION_AT) {
            VERSION => {
                let values = postcard::from_bytes(rest).ok()?;
                Some(Self { values: Some(values), ..manifest })
            }
            VERSION_WITHOUT_VALUES if rest.is_empty() => Some(manifest),
            _ => None,
        }
    }

    /// Writes the manifest durably under this number.
    ///
    /// # Errors
    /// The disk returned an error. The file may exist until [`remove_failed`] has removed it.
    pub(super) fn write(&self, dir: &Path, number: u64) -> io::Result<()> {
        let mut file = File::create_new(path(dir, number))?;
        file.write_all(&self.encode())?;
        file.sync_all()?;

        if let Err(error) = sync_dir(dir) {
            // The new manifest may or may not survive a power loss, and no later sync can tell. Ending the process is
            // safe, because both the old and the new manifest still have all their files.
            end_process(&format!("cannot make a manifest durable: {error}"));
        }
        Ok(())
    }

    /// Returns the current manifest with its number, or `None` if the directory has no manifest.
    ///
    /// # Errors
    /// [`EngineError::Damaged`]: there are manifests, but none is intact. [`EngineError::Unopenable`]: the disk
    /// returned an error, or the manifest has a later format.
    pub(super) fn read(dir: &Path) -> Result<Option<(u64, Self)>, EngineError> {
        let mut newest_first = numbers_in(dir).map_err(|error| unopenable(dir, &error))?;
        newest_first.sort_unstable_by(|a, b| b.cmp(a));
        let Some(&newest) = newest_first.first() else { return Ok(None) };

        for number in newest_first {
            let path = path(dir, number);
            let bytes = fs::read(&path).map_err(|error| unopenable(&path, &error))?;

            if let Some(version) = later_version(&bytes) {
                let reason =
                    format!("its format is {version}, this release reads up to {VERSION}: use a later release");
                return Err(unopenable(&path, &reason));
            }

            if let Some(manifest) = Self::decode(&bytes) {
                return Ok(Some((number, manifest)));
            }
            tracing::warn!(path = %path.display(), "a manifest is damaged; an earlier one is used if there is one");
        }

        Err(EngineError::Damaged(format!("all manifests up to {}", path(dir, newest).display())))
    }
}

/// Returns the format version of a manifest if it is later than this release can read.
fn later_version(bytes: &[u8]) -> Option<u32> {
    let magic_and_version = bytes.get(..VERSION_AT + 4)?;
    if !magic_and_version.starts_with(&MAGIC) {
        return None;
    }

    let version = u32_at(magic_and_version, VERSION_AT);
    if version > VERSION { Some(version) } else { None }
}

/// Durably removes a manifest whose write has failed, so that the next start cannot use it. Ends the process if that is
/// impossible.
pub(super) fn remove_failed(dir: &Path, number: u64) {
    retry_or_end("remove a manifest that could not be written", || remove_if_present(&path(dir, number)));

    if let Err(error) = sync_dir(dir) {
        end_process(&format!("cannot remove a manifest that could not be written: {error}"));
    }
}

/// Durably removes all manifests except `number`.
///
/// # Errors
/// The disk returned an error.
pub(super) fn remove_others(dir: &Path, number: u64) -> io::Result<()> {
    for other in numbers_in(dir)? {
        if other != number {
            fs::remove_file(path(dir, other))?;
        }
    }
    sync_dir(dir)
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{number:016x}"))
}

/// Returns the numbers of the manifests in a directory, in no particular order.
fn numbers_in(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();

    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let Some(digits) = name.to_str().and_then(|name| name.strip_prefix(PREFIX)) else { continue };
        if let Ok(number) = u64::from_str_radix(digits, 16) {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(flushed: u64) -> Manifest {
        let table = TableInfo { id: 3, first: b"a".to_vec(), last: b"z".to_vec(), bytes: 100, rows: 2, removals: 0 };
        let mut manifest = Manifest { next_id: 4, flushed, ..Manifest::default() };
        manifest.tables[1][0].push(table);
        manifest
    }

    #[test]
    fn the_newest_list_counts_and_a_torn_one_does_not() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Manifest::read(dir.path()), Ok(None));
        manifest(1).write(dir.path(), 1).unwrap();
        manifest(2).write(dir.path(), 2).unwrap();
        assert_eq!(Manifest::read(dir.path()), Ok(Some((2, manifest(2)))));
        let bytes = fs::read(path(dir.path(), 2)).unwrap();
        for len in [0, 10, HEADER_BYTES, HEADER_BYTES + 20] {
            fs::write(path(dir.path(), 2), &bytes[..len]).unwrap();
            assert_eq!(Manifest::read(dir.path()), Ok(Some((1, manifest(1)))), "cut off after {len} bytes");
        }
        remove_others(dir.path(), 2).unwrap();
        assert!(matches!(Manifest::read(dir.path()), Err(EngineError::Damaged(_))));
        remove_failed(dir.path(), 2);
        remove_failed(dir.path(), 2);
        assert_eq!(Manifest::read(dir.path()), Ok(None));
    }

    #[test]
    fn a_later_format_is_not_damage() {
        let dir = tempfile::tempdir().unwrap();
        let mut bytes = manifest(1).encode();
        bytes[8] = VERSION as u8 + 1;
        fs::write(path(dir.path(), 1), bytes).unwrap();
        let refused = Manifest::read(dir.path()).unwrap_err();
        assert!(matches!(&refused, EngineError::Unopenable(text) if text.contains("use a later release")), "{refused}");
    }

    #[test]
    fn a_flipped_version_does_not_lose_the_value_tables() {
        assert_eq!(u32_at(&manifest(1).encode(), 8), 2, "earlier releases read it");
        let values = ValueList { tables: vec![(1..=2, TableInfo::default())], gap: None };
        let manifest = Manifest { values: Some(values), ..manifest(1) };
        let mut bytes = manifest.encode();
        bytes[8] ^= 1;
        assert_eq!(Manifest::decode(&bytes), Some(manifest));
    }

    #[test]
    fn one_damaged_place_does_no_harm() {
        let bytes = manifest(9).encode();
        for at in (0..bytes.len()).step_by(7) {
            let mut damaged = bytes.clone();
            damaged[at..(at + 1_000).min(4_096 * (at / 4_096 + 1))].fill(0x55);
            assert_eq!(Manifest::decode(&damaged), Some(manifest(9)), "byte {at}");
        }
    }
}
