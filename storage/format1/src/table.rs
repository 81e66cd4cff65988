//! Reads one table (SSTable) from beginning to end, and skips its damaged blocks. The table has format 1, the storage
//! format of Rondo's first release, and is read for the migration to the present format.
//!
//! A table has blocks of rows from its first byte on, in key order and with the newest version of a key first. They are
//! followed by named sections, among them an index of the blocks and a *summary*, which has the table's key range and
//! counts. The blocks of rows follow each other, so a scan needs the index only to get past a damaged one.
//!
//! A *version* is one write of a row: its key, its sequence number, and a value or a removal. Damage is not an error
//! here: it is noted in `Damage`, and the reading goes on.

use std::path::PathBuf;

use bytes::Bytes;

use crate::block::Block;
use crate::input::{Input, InputFile};
use crate::{Damage, ReadError, Version, archive};

pub(crate) struct Table {
    path: PathBuf,
    /// The length of the file.
    pub(crate) bytes: u64,
    /// `None` if the summary is damaged. The table may then have any key.
    summary: Option<TableSummary>,
}

struct TableSummary {
    id: u64,
    first_key: Bytes,
    last_key: Bytes,
    last_sequence: u64,
    version_count: u64,
    /// The offset at which the blocks of rows end.
    rows_end: u64,
}

impl TableSummary {
    /// Returns `None` if the summary is damaged.
    fn read(file: &InputFile) -> Result<Option<Self>, ReadError> {
        let Some(section) = archive::sections(file)?.remove("meta") else { return Ok(None) };
        let Some(block) = Block::read(file, section.start)? else { return Ok(None) };
        let Some(fields) = block.versions() else { return Ok(None) };
        Ok(Self::decode(&fields))
    }

    /// The summary is stored like a block of rows, with the name of each field as its key.
    fn decode(fields: &[Version]) -> Option<Self> {
        let field = |name: &str| fields.iter().find(|field| field.key == name)?.value.clone();
        let number = |name| Input(&field(name)?).number(8);

        Some(Self {
            id: number("table_id")?,
            first_key: field("key#min")?,
            last_key: field("key#max")?,
            last_sequence: number("seqno#max")?,
            version_count: number("item_count")?,
            rows_end: number("file_size")?,
        })
    }
}

impl Table {
    /// Reads the summary, and closes the file again. Returns `None` if the file is missing.
    pub(crate) fn open(path: PathBuf, id: u64, damage: &Damage) -> Result<Option<Self>, ReadError> {
        let Some(file) = InputFile::open(&path)? else {
            damage.note(&path, "the table is missing");
            return Ok(None);
        };

        let summary = TableSummary::read(&file)?.filter(|summary| summary.id == id);
        if summary.is_none() {
            damage.note(&path, "the end of the table is damaged");
        }
        Ok(Some(Self { path, bytes: file.len, summary }))
    }

    /// No key of the table is lower than this one.
    pub(crate) fn first_key(&self) -> &[u8] {
        match &self.summary {
            Some(summary) => &summary.first_key,
            None => &[],
        }
    }

    /// False only if the table is known to have no key that is greater than `key`.
    pub(crate) fn has_keys_after(&self, key: &[u8]) -> bool {
        self.summary.as_ref().is_none_or(|summary| *summary.last_key > *key)
    }

    /// The highest sequence number in the table, or 0 if it is unknown.
    pub(crate) fn last_sequence(&self) -> u64 {
        self.summary.as_ref().map_or(0, |summary| summary.last_sequence)
    }

    /// Opens the file again, to read its rows.
    pub(crate) fn scan<'a>(&'a self, damage: &'a Damage) -> Result<TableScan<'a>, ReadError> {
        let Some(file) = InputFile::open(&self.path)? else {
            return Err(ReadError { path: self.path.clone(), source: std::io::ErrorKind::NotFound.into() });
        };

        let block = Vec::new().into_iter();
        Ok(TableScan { table: self, file, damage, next_block: Some(0), block, versions_read: 0 })
    }
}

/// Iterates over the versions in the intact blocks of a table.
pub(crate) struct TableScan<'a> {
    table: &'a Table,
    file: InputFile,
    damage: &'a Damage,
    /// The offset of the next block, or `None` if no block was found after a damaged one.
    next_block: Option<u64>,
    /// The remaining versions of the current block.
    block: std::vec::IntoIter<Version>,
    versions_read: u64,
}

impl TableScan<'_> {
    /// Returns the offset of the next block, unless the rows have ended.
    fn next_offset(&self) -> Option<u64> {
        let offset = self.next_block?;
        match &self.table.summary {
            Some(summary) if offset >= summary.rows_end => None,
            _ => Some(offset),
        }
    }

    /// Makes the block at `offset` the current one, or steps over it if it is damaged.
    fn read_block(&mut self, offset: u64) -> Result<(), ReadError> {
        if let Some(block) = Block::read(&self.file, offset)?
            && block.has_rows
            && let Some(versions) = block.versions()
        {
            self.versions_read += versions.len() as u64;
            self.block = versions.into_iter();
            self.next_block = Some(block.end);
            return Ok(());
        }

        self.damage.note(&self.table.path, &format!("the block at byte {offset} is damaged"));
        self.next_block = self.block_after(offset)?;
        Ok(())
    }

    /// Looks up in the index where the block after a damaged one begins. Searching the file for the next block header
    /// would be unsafe, because a client's value can contain one.
    fn block_after(&self, offset: u64) -> Result<Option<u64>, ReadError> {
        // An index with two levels lists the blocks of rows in the section "index". An index with one level lists them
        // in "tli", the top-level index.
        let mut sections = archive::sections(&self.file)?;
        let mut unread_index = sections.remove("index").or_else(|| sections.remove("tli")).unwrap_or_default();

        while !unread_index.is_empty() {
            let Some(index_block) = Block::read(&self.file, unread_index.start)? else { break };
            if let Some(next) = index_block.offset_after(offset) {
                return Ok(Some(next));
            }
            unread_index.start = index_block.end;
        }
        Ok(None)
    }

    /// Notes damage if the finished scan has not found as many versions as the summary states.
    fn check_version_count(&self) {
        if let Some(summary) = &self.table.summary
            && summary.version_count != self.versions_read
        {
            self.damage.note(&self.table.path, "the table lacks rows");
        }
    }
}

impl Iterator for TableScan<'_> {
    type Item = Result<Version, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(version) = self.block.next() {
                return Some(Ok(version));
            }

            let Some(offset) = self.next_offset() else {
                self.check_version_count();
                return None;
            };
            if let Err(error) = self.read_block(offset) {
                return Some(Err(error));
            }
        }
    }
}
