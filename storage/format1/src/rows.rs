//! Merges the tables and the log of a keyspace into its rows.

use std::cmp::Reverse;

use bytes::Bytes;

use crate::table::Table;
use crate::{Damage, ReadError, Version};

/// Versions by key, and then newest first.
pub(crate) type Source<'a> = Box<dyn Iterator<Item = Result<Version, ReadError>> + 'a>;

/// The keys and values of a keyspace, in order. Do not continue after an error.
pub struct Rows<'a> {
    /// The tables that begin after the current key. Their files are not open yet.
    waiting: &'a [Table],
    /// Each with its next version. There are about as many as the tree has levels.
    sources: Vec<(Version, Source<'a>)>,
    after: Bytes,
    damage: &'a Damage,
}

impl<'a> Rows<'a> {
    pub(crate) fn new(
        tables: &'a [Table],
        log: Source<'a>,
        after: &[u8],
        damage: &'a Damage,
    ) -> Result<Self, ReadError> {
        let mut rows = Self { waiting: tables, sources: Vec::new(), after: Bytes::copy_from_slice(after), damage };
        rows.add(log)?;
        Ok(rows)
    }

    fn add(&mut self, mut source: Source<'a>) -> Result<(), ReadError> {
        self.sources.extend(source.next().transpose()?.map(|next| (next, source)));
        Ok(())
    }

    fn next_version(&mut self) -> Result<Option<Version>, ReadError> {
        while let Some((table, later)) = self.waiting.split_first()
            && self.sources.iter().all(|(next, _)| *table.first_key() <= *next.key)
        {
            self.waiting = later;
            if table.has_keys_after(&self.after) {
                self.add(Box::new(table.scan(self.damage)?))?;
            }
        }
        let first = self.sources.iter().enumerate().min_by_key(|(_, (next, _))| (&next.key, Reverse(next.sequence)));
        let Some((at, _)) = first else { return Ok(None) };
        let (version, source) = self.sources.swap_remove(at);
        self.add(source)?;
        Ok(Some(version))
    }

    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        while let Some(Version { key, value, .. }) = self.next_version()? {
            if key > self.after {
                self.after = key.clone();
                if let Some(value) = value {
                    return Ok(Some((key, value)));
                }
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
