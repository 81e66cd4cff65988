//! A table: blocks of rows from its first byte on, by key and then newest first. An index and a summary follow.

use std::path::PathBuf;

use bytes::Bytes;

use crate::block::Block;
use crate::input::{Input, InputFile};
use crate::{Damage, ReadError, Version, archive};

pub(crate) struct Table {
    path: PathBuf,
    pub(crate) bytes: u64,
    /// `None` if it is damaged. The table may then have any key.
    summary: Option<Summary>,
}

struct Summary {
    id: u64,
    first: Bytes,
    last: Bytes,
    last_sequence: u64,
    versions: u64,
    /// The offset at which the blocks of rows end.
    rows_end: u64,
}

impl Summary {
    fn read(file: &InputFile) -> Result<Option<Self>, ReadError> {
        let Some(place) = archive::sections(file)?.remove("meta") else { return Ok(None) };
        Ok(Block::read(file, place.start)?.and_then(|block| Self::decode(&block.versions()?)))
    }

    fn decode(fields: &[Version]) -> Option<Self> {
        let field = |name: &str| fields.iter().find(|field| field.key == name)?.value.clone();
        let number = |name| Input(&field(name)?).number(8);
        Some(Self {
            id: number("table_id")?,
            first: field("key#min")?,
            last: field("key#max")?,
            last_sequence: number("seqno#max")?,
            versions: number("item_count")?,
            rows_end: number("file_size")?,
        })
    }
}

impl Table {
    /// Reads the summary, and closes the file again. `None` if the file is missing.
    pub(crate) fn open(path: PathBuf, id: u64, damage: &Damage) -> Result<Option<Self>, ReadError> {
        let Some(file) = InputFile::open(&path)? else {
            damage.note(&path, "the table is missing");
            return Ok(None);
        };
        let summary = Summary::read(&file)?.filter(|summary| summary.id == id);
        if summary.is_none() {
            damage.note(&path, "the end of the table is damaged");
        }
        Ok(Some(Self { path, bytes: file.len, summary }))
    }

    pub(crate) fn first_key(&self) -> &[u8] {
        self.summary.as_ref().map_or(&[], |summary| &summary.first)
    }

    pub(crate) fn has_keys_after(&self, key: &[u8]) -> bool {
        self.summary.as_ref().is_none_or(|summary| *summary.last > *key)
    }

    pub(crate) fn last_sequence(&self) -> u64 {
        self.summary.as_ref().map_or(0, |summary| summary.last_sequence)
    }

    pub(crate) fn scan<'a>(&'a self, damage: &'a Damage) -> Result<Scan<'a>, ReadError> {
        let gone = || ReadError::at(&self.path)(std::io::ErrorKind::NotFound.into());
        let file = InputFile::open(&self.path)?.ok_or_else(gone)?;
        Ok(Scan { table: self, file, damage, next_block: Some(0), block: Vec::new().into_iter(), count: 0 })
    }
}

/// The versions in the intact blocks of a table.
pub(crate) struct Scan<'a> {
    table: &'a Table,
    file: InputFile,
    damage: &'a Damage,
    next_block: Option<u64>,
    block: std::vec::IntoIter<Version>,
    count: u64,
}

impl Scan<'_> {
    fn read_block(&mut self, offset: u64) -> Result<(), ReadError> {
        let block = Block::read(&self.file, offset)?.filter(|block| block.has_rows);
        if let Some((versions, end)) = block.and_then(|block| Some((block.versions()?, block.end))) {
            self.count += versions.len() as u64;
            (self.block, self.next_block) = (versions.into_iter(), Some(end));
        } else {
            self.damage.note(&self.table.path, &format!("the block at byte {offset} is damaged"));
            self.next_block = self.block_after(offset)?;
        }
        Ok(())
    }

    /// Asks the index. A search for the next header could find one inside a client's value.
    fn block_after(&self, offset: u64) -> Result<Option<u64>, ReadError> {
        let mut sections = archive::sections(&self.file)?;
        let mut index = sections.remove("index").or_else(|| sections.remove("tli")).unwrap_or_default();
        while !index.is_empty() {
            let Some(part) = Block::read(&self.file, index.start)? else { break };
            if let Some(next) = part.offset_after(offset) {
                return Ok(Some(next));
            }
            index.start = part.end;
        }
        Ok(None)
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Version, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let summary = self.table.summary.as_ref();
        loop {
            if let Some(version) = self.block.next() {
                return Some(Ok(version));
            }
            let Some(offset) = self.next_block.filter(|&at| summary.is_none_or(|it| at < it.rows_end)) else { break };
            if let Err(error) = self.read_block(offset) {
                return Some(Err(error));
            }
        }
        if summary.is_some_and(|summary| summary.versions != self.count) {
            self.damage.note(&self.table.path, "the table lacks rows");
        }
        None
    }
}
