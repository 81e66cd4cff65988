//! Reads a storage engine of format 1: a commit log, and for each keyspace the tables of `lsm-tree` 3.1.
//! `docs/internals/formats.md` describes the files.
//!
//! - **W1** No file is written, so the release that wrote them can still open them.
//! - **W2** Of intact files, the rows are those which that release reads, also after it was killed.
//! - **W3** Damage costs only the block or record that has it, as long as the next one can be found. It is always
//!   reported by [`OldEngine::damage`]. An error of the disk is no damage, but a [`ReadError`].
//! - **W4** Memory holds one segment of the log, the keys that were in the memtables, and one block of each table that
//!   spans the current key.
//!
//! The library itself is not used. It removes files when it opens a tree, ends a scan at the first damage, and has
//! 30,000 lines to compile.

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

/// The keyspaces that can be read. The names are not among them, because they follow from the objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keyspace {
    /// Row key → envelope.
    Objects,
    /// Target ‖ row key → hint.
    Hints,
    /// Records of the node.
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

/// The first damage that was found.
#[derive(Default)]
struct Damage(OnceCell<String>);

impl Damage {
    fn note(&self, path: &Path, what: &str) {
        self.0.get_or_init(|| format!("{}: {what}", path.display()));
    }
}

/// An engine of format 1. No process may write to it meanwhile.
pub struct OldEngine {
    /// By keyspace, in the order of their first keys.
    tables: [Vec<Table>; 3],
    log: Log,
    names_bytes: u64,
    damage: Damage,
}

impl OldEngine {
    /// Returns true if the engine in `dir` has format 1, even if its file `FORMAT` was lost or not yet written.
    pub fn is_in(dir: &Path) -> Result<bool, ReadError> {
        let has = |name| dir.join(name).try_exists().map_err(ReadError::at(dir));
        Ok(has("FORMAT")? || (has("objects")? && !has("tables")?))
    }

    /// Reads the lists of tables and the commit log.
    pub fn open(dir: &Path) -> Result<Self, ReadError> {
        let damage = Damage::default();
        let tree = |name| tree::tables(&dir.join(name), &damage);
        let tables = [tree("objects")?, tree("hints")?, tree("meta")?];
        let flushed = tables.each_ref().map(|tables| tables.iter().map(Table::last_sequence).max().unwrap_or(0));
        let log = Log::read(&dir.join("log"), flushed, &damage)?;
        Ok(Self { tables, log, names_bytes: tree::bytes(&dir.join("names"))?, damage })
    }

    /// The rows whose keys are greater than `after`, in order.
    pub fn rows(&self, keyspace: Keyspace, after: &[u8]) -> Result<Rows<'_>, ReadError> {
        Rows::new(&self.tables[keyspace as usize], self.log.versions(keyspace), after, &self.damage)
    }

    /// The highest sequence number of any batch.
    pub fn last_sequence(&self) -> u64 {
        self.log.last_sequence
    }

    /// The size of all tables, and of the rows that only the log has.
    pub fn bytes(&self) -> u64 {
        self.tables.iter().flatten().map(|table| table.bytes).sum::<u64>() + self.names_bytes + self.log.bytes()
    }

    /// A number that changes if the release of this format opens the engine again, because it then begins a segment.
    pub fn fingerprint(&self) -> u64 {
        xxh3_64([self.log.last_segment, self.last_sequence(), self.bytes()].map(u64::to_le_bytes).as_flattened())
    }

    /// The first damage in what was read so far. Rows may then be missing, or have an older value.
    pub fn damage(&self) -> Option<&str> {
        self.damage.0.get().map(String::as_str)
    }
}
