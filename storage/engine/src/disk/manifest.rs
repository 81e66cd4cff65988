//! The manifest: the list of all tables. Each change writes a complete new file `manifest-<number>`. The intact one
//! with the highest number is used.
//!
//! A file that a manifest names is removed only after that manifest is durably gone. So it does not matter which
//! manifests remain after a crash: each of them is complete together with the commit log.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::files::{end_process, retry_or_end, sync_dir, unopenable};
use super::levels::LEVELS;
use super::record::{u32_at, u64_at};
use super::table::TableInfo;
use super::values::ValueList;
use crate::EngineError;

const MAGIC: [u8; 8] = *b"RONDOMAN";
/// The format in which the value tables follow the list.
const VERSION: u32 = 3;
/// The format of an engine that has never kept a value apart. Release f0c303f reads it.
const VERSION_WITHOUT_VALUES: u32 = 2;
/// Length of the header: magic, version, padding, length of the list, checksum.
const HEADER_BYTES: usize = 32;
const SECTOR_BYTES: usize = 4_096;
const PREFIX: &str = "manifest-";

/// The content of a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// All table files have lower numbers.
    pub(super) next_id: u64,
    /// All batches up to this number are in tables.
    pub(super) flushed: u64,
    /// True if the commit log lacked batches that were on disk, and the store has not given them up yet.
    pub(super) log_is_damaged: bool,
    /// The tables by keyspace and level, in the order of [`Levels`](super::levels::Levels).
    pub(super) tables: [[Vec<TableInfo>; LEVELS]; 4],
    #[serde(skip)]
    pub(super) values: Option<ValueList>,
}

impl Manifest {
    pub(super) fn table_ids(&self) -> impl Iterator<Item = u64> {
        let values = self.values.iter().flat_map(|values| &values.tables).map(|(_, table)| table);
        self.tables.iter().flatten().flatten().chain(values).map(|table| table.id)
    }

    /// Encodes the list twice, each copy with its own checksum, so that damage to one copy does no harm.
    fn encode(&self) -> Vec<u8> {
        let (version, list) = match &self.values {
            Some(values) => (VERSION, postcard::to_vec(&(self, values))),
            None => (VERSION_WITHOUT_VALUES, postcard::to_vec(self)),
        };
        let list = list.expect("invariant: writing to a vector cannot fail");
        let mut copy = vec![0; HEADER_BYTES];
        copy[..8].copy_from_slice(&MAGIC);
        copy[8..12].copy_from_slice(&version.to_le_bytes());
        copy[16..24].copy_from_slice(&(list.len() as u64).to_le_bytes());
        copy[24..32].copy_from_slice(&xxh3_64(&list).to_le_bytes());
        copy.extend_from_slice(&list);
        // Each copy starts in a sector of its own.
        copy.resize(copy.len().next_multiple_of(SECTOR_BYTES), 0);
        copy.repeat(2)
    }

    /// Returns `None` if neither copy is intact.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let halves = bytes.split_at(bytes.len() / 2);
        Self::decode_copy(halves.0).or_else(|| Self::decode_copy(halves.1))
    }

    fn decode_copy(copy: &[u8]) -> Option<Self> {
        let (header, list) = copy.split_at_checked(HEADER_BYTES)?;
        let list = list.get(..usize::try_from(u64_at(header, 16)).ok()?)?;
        let is_whole = u64_at(header, 24) == xxh3_64(list) && header[..8] == MAGIC;
        let (manifest, rest) = is_whole.then(|| postcard::take_from_bytes(list).ok()).flatten()?;
        // The checksum does not cover the version, so the rest must agree with it.
        match u32_at(header, 8) {
            VERSION => Some(Self { values: Some(postcard::from_bytes(rest).ok()?), ..manifest }),
            VERSION_WITHOUT_VALUES if rest.is_empty() => Some(manifest),
            _ => None,
        }
    }

    /// Writes the manifest durably as number `number`.
    ///
    /// # Errors
    /// The disk returned an error. The file may exist until [`remove_failed`] has removed it.
    pub(super) fn write(&self, dir: &Path, number: u64) -> io::Result<()> {
        let mut file = File::create_new(path(dir, number))?;
        file.write_all(&self.encode())?;
        file.sync_all()?;
        if let Err(error) = sync_dir(dir) {
            // The manifest may or may not survive a power loss, and no later sync can tell. Both manifests are
            // complete.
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
        let mut numbers = numbers(dir).map_err(|error| unopenable(dir, &error))?;
        numbers.sort_unstable_by(|a, b| b.cmp(a));
        for &number in &numbers {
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
        match numbers.first() {
            None => Ok(None),
            Some(&number) => Err(EngineError::Damaged(format!("all manifests up to {}", path(dir, number).display()))),
        }
    }
}

/// Returns the format version of the engine's files if it is later than this release's.
fn later_version(bytes: &[u8]) -> Option<u32> {
    let header = bytes.get(..12).filter(|header| header[..8] == MAGIC)?;
    Some(u32_at(header, 8)).filter(|&version| version > VERSION)
}

/// Durably removes a manifest whose write failed, or ends the process. Otherwise the next start could use it.
pub(super) fn remove_failed(dir: &Path, number: u64) {
    retry_or_end("remove a manifest that could not be written", || match fs::remove_file(path(dir, number)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    });
    if let Err(error) = sync_dir(dir) {
        end_process(&format!("cannot remove a manifest that could not be written: {error}"));
    }
}

/// Durably removes all manifests except `number`.
///
/// # Errors
/// The disk returned an error.
pub(super) fn remove_others(dir: &Path, number: u64) -> io::Result<()> {
    for other in numbers(dir)?.into_iter().filter(|&other| other != number) {
        fs::remove_file(path(dir, other))?;
    }
    sync_dir(dir)
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{number:016x}"))
}

fn numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        numbers.extend(number.and_then(|number| u64::from_str_radix(number, 16).ok()));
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
