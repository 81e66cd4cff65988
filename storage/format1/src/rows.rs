//! Merges the SSTables and the commit log of one keyspace, such as the objects or the hints, into its current rows.
//! The migration from format 1, the storage format of Rondo's first release, copies these rows.
//!
//! A *version* is one write of a row: its key, its sequence number, and a value or a removal. Each table, and the log,
//! is a *source* of versions in key order. Of all versions of a key, only the one with the highest sequence number
//! counts. A table is opened only when the merge reaches its first key, so that few files and blocks are held at a time
//! (invariant W4 in `lib.rs`).

use std::cmp::Reverse;

use bytes::Bytes;

use crate::table::Table;
use crate::{Damage, ReadError, Version};

/// Versions in key order. The versions of one key come newest first.
pub(crate) type Source<'a> = Box<dyn Iterator<Item = Result<Version, ReadError>> + 'a>;

/// The keys and values of a keyspace, in order. Do not continue after an error.
pub struct Rows<'a> {
    /// The tables that begin after the current key, in the order of their first keys.
    unopened: &'a [Table],
    /// The log and the open tables. There are about as many as the LSM tree has levels, so a linear search is enough.
    sources: Vec<OpenSource<'a>>,
    /// Keys up to and including this one are skipped. At first it is the caller's bound, and then the last merged key.
    after: Bytes,
    /// Where the scans of tables note the damaged blocks that they skip.
    damage: &'a Damage,
}

/// A source that has at least one more version.
struct OpenSource<'a> {
    next: Version,
    rest: Source<'a>,
}

impl<'a> Rows<'a> {
    pub(crate) fn new(
        tables: &'a [Table],
        log: Source<'a>,
        after: &[u8],
        damage: &'a Damage,
    ) -> Result<Self, ReadError> {
        let mut rows = Self { unopened: tables, sources: Vec::new(), after: Bytes::copy_from_slice(after), damage };
        rows.add_source(log)?;
        Ok(rows)
    }

    /// Reads the next version of a source and adds it to the merge, unless the source has ended.
    fn add_source(&mut self, mut source: Source<'a>) -> Result<(), ReadError> {
        if let Some(next) = source.next().transpose()? {
            self.sources.push(OpenSource { next, rest: source });
        }
        Ok(())
    }

    /// Opens the tables that begin at or before the next key of the merge.
    fn open_reached_tables(&mut self) -> Result<(), ReadError> {
        while let Some((table, later_tables)) = self.unopened.split_first() {
            let is_reached = self.sources.iter().all(|source| *table.first_key() <= *source.next.key);
            if !is_reached {
                break;
            }

            self.unopened = later_tables;
            if table.has_keys_after(&self.after) {
                let scan = table.scan(self.damage)?;
                self.add_source(Box::new(scan))?;
            }
        }
        Ok(())
    }

    /// Takes the newest version of the lowest key from the sources.
    fn next_version(&mut self) -> Result<Option<Version>, ReadError> {
        self.open_reached_tables()?;

        let candidates = self.sources.iter().map(|source| &source.next).enumerate();
        let first = candidates.min_by_key(|(_, version)| (&version.key, Reverse(version.sequence)));
        let Some((index, _)) = first else { return Ok(None) };

        let source = self.sources.swap_remove(index);
        self.add_source(source.rest)?;
        Ok(Some(source.next))
    }

    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        while let Some(Version { key, value, .. }) = self.next_version()? {
            // The newest version of a key comes first, so this also skips all of its older versions.
            if key <= self.after {
                continue;
            }
            self.after = key.clone();

            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<(Bytes, Bytes), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_row().transpose()
    }
}
