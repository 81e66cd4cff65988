//! Finds the tables (SSTables) of one keyspace in format 1, the storage format of Rondo's first release.
//!
//! A *keyspace*, such as the objects or the hints, is an LSM tree in a directory of its own:
//! - `tables/<id>` is a table.
//! - `v<number>` is a list of the tables that make up the tree.
//! - `current` has the number and the checksum of the list that is in force.

use std::fs;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_128;

use crate::input::{Input, InputFile, ids_in, if_found};
use crate::table::Table;
use crate::{Damage, ReadError, archive};

/// The length of the unused fields after each table's id in the list: a checksum type, a checksum, and an offset of
/// sequence numbers that is always 0.
const UNUSED_ENTRY_BYTES: u64 = 1 + 16 + 8;

/// Returns the tables in the order of their first keys. A missing or damaged file is no error: it is noted in `damage`.
pub(crate) fn open_tables(dir: &Path, damage: &Damage) -> Result<Vec<Table>, ReadError> {
    let ids = match listed_ids(dir)? {
        Some(ids) => ids,
        None => {
            // Without the list, read all table files. They may include tables that a compaction has replaced, but the
            // outdated rows in those lose to newer ones, which have higher sequence numbers.
            damage.note(dir, "the list of tables is damaged or missing");
            file_ids(dir)?
        }
    };

    let mut tables = Vec::new();
    for id in ids {
        if let Some(table) = Table::open(table_path(dir, id), id, damage)? {
            tables.push(table);
        }
    }

    tables.sort_by(|a, b| a.first_key().cmp(b.first_key()));
    Ok(tables)
}

/// Returns the size of all table files, whether they are listed or not.
pub(crate) fn table_bytes(dir: &Path) -> Result<u64, ReadError> {
    let mut bytes = 0;
    for id in file_ids(dir)? {
        if let Some(file) = InputFile::open(&table_path(dir, id))? {
            bytes += file.len;
        }
    }
    Ok(bytes)
}

fn table_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("tables/{id}"))
}

/// Returns the ids of all table files.
fn file_ids(dir: &Path) -> Result<Vec<u64>, ReadError> {
    ids_in(&dir.join("tables"), |name| name.parse().ok())
}

/// Returns the ids in the current list, or `None` if the list is damaged or missing.
fn listed_ids(dir: &Path) -> Result<Option<Vec<u64>>, ReadError> {
    let Some(current) = read_file(&dir.join("current"))? else { return Ok(None) };
    let mut current = Input(&current);
    // `number(n)` consumes a little-endian number of `n` bytes.
    let Some(number) = current.number(8) else { return Ok(None) };
    let Some(checksum) = current.checksum() else { return Ok(None) };

    let Some(list) = read_file(&dir.join(format!("v{number}")))? else { return Ok(None) };
    if xxh3_128(&list) != checksum {
        return Ok(None);
    }
    Ok(decode_list(&list))
}

/// Returns `None` if the file is missing.
fn read_file(path: &Path) -> Result<Option<Vec<u8>>, ReadError> {
    if_found(path, fs::read(path))
}

/// Returns the ids of the tables in a list, which groups them by level and by sorted run.
fn decode_list(list: &[u8]) -> Option<Vec<u64>> {
    // The file consists of named sections. Find them, and skip to the one called "tables".
    let sections = archive::decode(list, 0)?;
    let mut input = Input(list);
    input.take(sections.get("tables")?.start)?;

    let mut ids = Vec::new();
    let level_count = input.number(1)?;
    for _level in 0..level_count {
        let run_count = input.number(1)?;
        for _run in 0..run_count {
            let table_count = input.number(4)?;
            for _table in 0..table_count {
                ids.push(input.number(8)?);
                input.take(UNUSED_ENTRY_BYTES)?;
            }
        }
    }
    Some(ids)
}
