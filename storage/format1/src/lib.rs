//! Reads the files that the storage engine of Rondo's first release wrote ("format 1"). A node that starts on such a
//! directory uses this crate to copy its rows into the present engine.
//!
//! Format 1 has a commit log that is divided into files (*segments*), and several *keyspaces*: separate sorted maps.
//! Each keyspace is a tree of SSTables (*tables*) written by the library `lsm-tree` 3.1.
//! `docs/internals/formats.md` describes the files. The library itself is not used, because it removes files when it
//! opens a tree, ends a scan at the first damage, and has 30,000 lines to compile.
//!
//! Start reading at [`OldEngine`]. It finds the tables of each keyspace (`tree.rs`) and reads the commit log
//! (`log.rs`). [`Rows`] then merges the tables (`table.rs`, `block.rs`) with the log.
//!
//! # Invariants
//! - **W1** No file is written, so the release that wrote them can still open them.
//! - **W2** If the files are intact, this crate reads the same rows as that release, also after it was killed.
//! - **W3** Damage costs only the block or record that has it, as long as the next one can be found. It is always
//!   reported by [`OldEngine::damage`]. An error of the disk is not damage, but a [`ReadError`].
//! - **W4** Memory holds one segment of the log, the keys that were in the memtables, and one block of each table that
//!   spans the current key.

mod archive;
mod block;
mod input;
mod log;
mod rows;
mod table;
mod tree;

use std::cell::OnceCell;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use log::Log;
pub use rows::Rows;
use table::Table;

/// The keyspaces that can be read.
///
/// A fourth keyspace, `names`, is the index for listings. It is not read, because it is rebuilt from the objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keyspace {
    /// Maps a row key to the encoded object (its envelope).
    Objects,
    /// Maps the node for which a hint is kept, followed by the row key, to the hint.
    Hints,
    /// The node's own metadata.
    Meta,
}

/// The disk returned an error. The file may be intact.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {path}: {source}")]
pub struct ReadError {
    /// The file or directory.
    pub path: PathBuf,
    /// The system's error.
    pub source: io::Error,
}

impl ReadError {
    /// Returns a function for `map_err` that adds the path to an I/O error.
    fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self { path: path.into(), source }
    }
}

/// One write of a row. Of several with the same key, the one with the highest sequence number counts.
struct Version {
    key: Bytes,
    sequence: u64,
    /// `None`: the row was removed.
    value: Option<Bytes>,
}

/// A description of the first damage that was found. Later damage is not recorded.
#[derive(Default)]
struct Damage(OnceCell<String>);

impl Damage {
    fn note(&self, path: &Path, what: &str) {
        self.0.get_or_init(|| format!("{}: {what}", path.display()));
    }
}

/// An engine of format 1, opened for reading. No process may write to its directory meanwhile.
pub struct OldEngine {
    /// The tables of each keyspace, in the order of their first keys.
    tables: [Vec<Table>; 3],
    log: Log,
    /// The size of the tables of the keyspace `names`, which are not read.
    names_bytes: u64,
    damage: Damage,
}

impl OldEngine {
    /// Returns true if the engine in `dir` has format 1, even if its file `FORMAT` was lost or not yet written.
    pub fn is_in(dir: &Path) -> Result<bool, ReadError> {
        let has = |name| dir.join(name).try_exists().map_err(ReadError::at(dir));
        if has("FORMAT")? {
            return Ok(true);
        }

        // Format 1 has a directory for each keyspace, whereas the present format has one for all tables.
        Ok(has("objects")? && !has("tables")?)
    }

    /// Reads the lists of tables and the commit log.
    pub fn open(dir: &Path) -> Result<Self, ReadError> {
        let damage = Damage::default();
        let open_tables = |keyspace| tree::open_tables(&dir.join(keyspace), &damage);
        let tables = [open_tables("objects")?, open_tables("hints")?, open_tables("meta")?];

        // The tables of a keyspace have all its writes up to this number, so only later ones are taken from the log.
        let flushed = tables.each_ref().map(|tables| highest_sequence(tables));
        let log = Log::read(&dir.join("log"), flushed, &damage)?;

        let names_bytes = tree::table_bytes(&dir.join("names"))?;
        Ok(Self { tables, log, names_bytes, damage })
    }

    /// The rows whose keys are greater than `after`, in order.
    pub fn rows(&self, keyspace: Keyspace, after: &[u8]) -> Result<Rows<'_>, ReadError> {
        Rows::new(&self.tables[keyspace as usize], self.log.versions(keyspace), after, &self.damage)
    }

    /// The highest sequence number of any batch of writes, in the log or the tables.
    pub fn last_sequence(&self) -> u64 {
        self.log.last_sequence
    }

    /// The size of all tables, and of the rows that only the log has.
    pub fn bytes(&self) -> u64 {
        let table_bytes: u64 = self.tables.iter().flatten().map(|table| table.bytes).sum();
        table_bytes + self.names_bytes + self.log.bytes()
    }

    /// A hash that shows whether the first release has run on this directory again, and may have changed its rows.
    ///
    /// Each start of that release begins a new log segment, which changes the hash. An interrupted migration continues
    /// only if the hash is still the same.
    pub fn fingerprint(&self) -> u64 {
        let numbers = [self.log.last_segment, self.last_sequence(), self.bytes()];
        xxh3_64(numbers.map(u64::to_le_bytes).as_flattened())
    }

    /// The first damage in what was read so far. Rows may then be missing, or have an older value.
    pub fn damage(&self) -> Option<&str> {
        self.damage.0.get().map(String::as_str)
    }
}

/// The highest sequence number in these tables, or 0 if there are none.
fn highest_sequence(tables: &[Table]) -> u64 {
    tables.iter().map(Table::last_sequence).max().unwrap_or(0)
}
