//! The directory of a keyspace. The file `current` names a list, and the list names the tables.

use std::fs;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_128;

use crate::input::{Input, InputFile, ids_in, if_found};
use crate::table::Table;
use crate::{Damage, ReadError, archive};

/// The tables in the order of their first keys. Without an intact list, these are all files. Those that a merge has
/// replaced do no harm, because each row has its sequence number.
pub(crate) fn tables(dir: &Path, damage: &Damage) -> Result<Vec<Table>, ReadError> {
    let listed = listed(dir)?;
    if listed.is_none() {
        damage.note(dir, "the list of tables is damaged or missing");
    }
    let mut tables = Vec::new();
    for id in listed.map_or_else(|| files(dir), Ok)? {
        tables.extend(Table::open(dir.join(format!("tables/{id}")), id, damage)?);
    }
    tables.sort_by(|a, b| a.first_key().cmp(b.first_key()));
    Ok(tables)
}

/// The size of the files of tables.
pub(crate) fn bytes(dir: &Path) -> Result<u64, ReadError> {
    let len = |id| Ok(InputFile::open(&dir.join(format!("tables/{id}")))?.map_or(0, |file| file.len));
    files(dir)?.into_iter().map(len).sum()
}

fn files(dir: &Path) -> Result<Vec<u64>, ReadError> {
    ids_in(&dir.join("tables"), |name| name.parse().ok())
}

fn listed(dir: &Path) -> Result<Option<Vec<u64>>, ReadError> {
    let read = |name: &str| if_found(&dir.join(name), fs::read(dir.join(name)));
    let current = read("current")?.unwrap_or_default();
    let mut current = Input(&current);
    let Some((number, checksum)) = current.number(8).zip(current.checksum()) else { return Ok(None) };
    Ok(read(&format!("v{number}"))?.filter(|list| xxh3_128(list) == checksum).and_then(|list| decode(&list)))
}

fn decode(list: &[u8]) -> Option<Vec<u64>> {
    let (mut input, mut ids) = (Input(list), Vec::new());
    input.take(archive::decode(list, 0)?.get("tables")?.start)?;
    for _level in 0..input.number(1)? {
        for _run in 0..input.number(1)? {
            for _table in 0..input.number(4)? {
                ids.push(input.number(8)?);
                // The kind of a checksum, the checksum, and an offset of sequence numbers that is always 0.
                input.take(1 + 16 + 8)?;
            }
        }
    }
    Some(ids)
}
