//! Opens the engine's directory at startup: reads the *manifest*, the file that lists all tables, and opens these
//! tables. In a new directory it creates the first manifest instead.
//!
//! Writes arrive in numbered *batches*, which stay in the files of the commit log (*segments*) until they are flushed
//! to tables. Each of the four *keyspaces*, the engine's separate maps, has its own levels of tables.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{TABLES_DIR, log_dir};
use crate::disk::files::{sync_parent_dir, unopenable};
use crate::disk::levels::{LEVELS, Levels};
use crate::disk::manifest::{self, Manifest};
use crate::disk::table::{self, Table, TableInfo, TableKind, TablesShared};
use crate::disk::values::{ValueList, ValueTable, Values};
use crate::{EngineError, Keyspace};

const FIRST_MANIFEST_NUMBER: u64 = 1;

/// Returns the current manifest with its number.
pub(super) fn read_or_create_manifest(dir: &Path) -> Result<(u64, Manifest), EngineError> {
    match Manifest::read(dir) {
        Ok(Some(found)) => Ok(found),
        Ok(None) => begin(dir, 0),
        // No manifest is intact. If there are no tables or log segments either, a crash has interrupted the creation of
        // the directory, and `begin` starts it again. If there are, `begin` refuses, and the damage is reported.
        Err(damaged @ EngineError::Damaged(_)) => begin(dir, 0).map_err(|_| damaged),
        Err(error) => Err(error),
    }
}

/// Creates the first manifest of an engine whose batches have the numbers after `flushed`. Returns it with its number.
///
/// Fails if there are tables or log segments, which means that the manifest was lost. With a new, empty manifest, the
/// engine would delete those tables as leftovers of a crash.
pub(in crate::disk) fn begin(dir: &Path, flushed: u64) -> Result<(u64, Manifest), EngineError> {
    let dir_with_data = create_data_dirs(dir).map_err(|error| unopenable(dir, &error))?;
    if let Some(data_dir) = dir_with_data {
        return Err(EngineError::Damaged(format!("the manifest is missing, and {} is not empty", data_dir.display())));
    }

    let first = Manifest { flushed, ..Manifest::default() };
    write_first_manifest(dir, &first).map_err(|error| unopenable(dir, &error))?;
    Ok((FIRST_MANIFEST_NUMBER, first))
}

/// Creates the directories of the tables and of the log. Stops at one that already has files, and returns it.
fn create_data_dirs(dir: &Path) -> io::Result<Option<PathBuf>> {
    for data_dir in [dir.join(TABLES_DIR), log_dir(dir)] {
        fs::create_dir_all(&data_dir)?;
        if fs::read_dir(&data_dir)?.next().is_some() {
            return Ok(Some(data_dir));
        }
    }
    Ok(None)
}

fn write_first_manifest(dir: &Path, first: &Manifest) -> io::Result<()> {
    // No manifest has the number 0, so this removes any that an interrupted creation has left.
    manifest::remove_others(dir, 0)?;
    first.write(dir, FIRST_MANIFEST_NUMBER)?;

    // `dir` itself may be new.
    sync_parent_dir(dir)
}

/// Returns the ids of all table files, whether the manifest names them or not.
pub(super) fn table_file_ids(tables_dir: &Path) -> io::Result<Vec<u64>> {
    let mut ids = Vec::new();

    for entry in fs::read_dir(tables_dir)? {
        let path = entry?.path();
        let Some(stem) = path.file_stem().and_then(|stem| stem.to_str()) else { continue };
        let Ok(id) = u64::from_str_radix(stem, 16) else { continue };

        // Only a file with the exact name of a table belongs to the engine.
        if path == table::path(tables_dir, id) {
            ids.push(id);
        }
    }
    Ok(ids)
}

/// Opens the value tables, which hold the large values of objects.
pub(super) fn open_values(
    tables_dir: &Path,
    list: ValueList,
    shared: &Arc<TablesShared>,
) -> Result<Values, EngineError> {
    let mut tables = Vec::new();
    // `origins` are the ids of the tables to which a table's values were first written. `list.gap` is the range of keys
    // whose large values may have been lost to damage.
    for (origins, info) in list.tables {
        let table = open_table(tables_dir, info, Keyspace::Objects, TableKind::Values, shared)?;
        tables.push(ValueTable { origins, table });
    }
    Ok(Values { tables, lost: list.gap, is_used: true })
}

/// Opens all other tables, and returns the levels of each keyspace.
pub(super) fn open_levels(
    tables_dir: &Path,
    manifest: Manifest,
    shared: &Arc<TablesShared>,
) -> Result<[Arc<Levels>; 4], EngineError> {
    let mut tables: [[Vec<Arc<Table>>; LEVELS]; 4] = Default::default();

    for (keyspace, infos_by_level) in Keyspace::ALL.into_iter().zip(manifest.tables) {
        for (level, infos) in infos_by_level.into_iter().enumerate() {
            for info in infos {
                let table = open_table(tables_dir, info, keyspace, TableKind::of(keyspace), shared)?;
                tables[keyspace as usize][level].push(table);
            }
        }
    }
    Ok(tables.map(|levels| Arc::new(Levels::new(levels))))
}

fn open_table(
    tables_dir: &Path,
    info: TableInfo,
    keyspace: Keyspace,
    kind: TableKind,
    shared: &Arc<TablesShared>,
) -> Result<Arc<Table>, EngineError> {
    match Table::open(tables_dir, info, keyspace, kind, shared) {
        Ok(table) => Ok(Arc::new(table)),
        Err(error) => Err(unopenable(tables_dir, &format!("{error:?}"))),
    }
}
