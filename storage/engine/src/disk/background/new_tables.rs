//! Writes the tables of one flush or merge, and puts large values into value tables.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::disk::core::Core;
use crate::disk::files::write_error;
use crate::disk::row::{ReadError, Row};
use crate::disk::table::{Codec, Table, TableKind, TableWriter, WriteBack};
use crate::disk::values::{APART_BYTES_MIN, Reference, ValueChange, ValueTable};
use crate::{EngineError, Keyspace};

/// A summary must be so small that this many of it fit into its value.
const SUMMARIES_PER_VALUE: usize = 8;

/// New tables. Their files are removed on drop, unless they were committed.
pub(super) struct NewTables<'a> {
    core: &'a Core,
    write_back: WriteBack,
    ids: Vec<u64>,
    /// The value table that takes large values.
    apart: Option<TableWriter>,
    pub(super) values: ValueChange,
}

impl<'a> NewTables<'a> {
    pub(super) fn new(core: &'a Core, write_back: WriteBack) -> Self {
        Self { core, write_back, ids: Vec::new(), apart: None, values: ValueChange::default() }
    }

    /// Writes rows to tables of about `table_bytes` each, and returns those.
    pub(super) fn write(
        &mut self,
        keyspace: Keyspace,
        codec: Codec,
        table_bytes: u64,
        rows: impl Iterator<Item = Result<Row, ReadError>>,
    ) -> Result<Vec<Arc<Table>>, EngineError> {
        let separates = keyspace == Keyspace::Objects && self.core.keeps_values_apart.load(Ordering::SeqCst);
        let (mut tables, mut writer) = (Vec::new(), None::<TableWriter>);
        for row in rows {
            let row = if separates { self.set_apart(row?)? } else { row? };
            self.check_running()?;
            if let Some(full) = writer.take_if(|writer| writer.bytes() >= table_bytes) {
                tables.push(self.finish(keyspace, full)?);
            }
            let writer = match &mut writer {
                Some(writer) => writer,
                none => none.insert(self.begin(TableKind::of(keyspace), codec)?),
            };
            writer.add(&row).map_err(|error| write_error(&error))?;
        }
        tables.extend(writer.map(|last| self.finish(keyspace, last)).transpose()?);
        self.finish_values(None)?;
        Ok(tables)
    }

    /// Writes the live values of these origins to one value table.
    pub(super) fn write_values(
        &mut self,
        origins: RangeInclusive<u64>,
        rows: impl Iterator<Item = Result<Row, ReadError>>,
    ) -> Result<(), EngineError> {
        for row in rows {
            self.check_running()?;
            self.add_value(&row?)?;
        }
        self.finish_values(Some(origins))
    }

    /// Enters the tables into the catalogue with `change`.
    pub(super) fn commit(mut self, change: impl FnOnce(ValueChange) -> io::Result<()>) -> Result<(), EngineError> {
        change(std::mem::take(&mut self.values)).map_err(|error| write_error(&error))?;
        self.ids.clear();
        Ok(())
    }

    /// Returns the row that the levels get.
    fn set_apart(&mut self, row: Row) -> Result<Row, EngineError> {
        let is_large = |value: &&bytes::Bytes| value.len() >= APART_BYTES_MIN && !row.is_reference;
        let Some(value) = row.value.as_ref().filter(is_large) else { return Ok(row) };
        if self.apart.as_ref().is_some_and(|writer| writer.bytes() >= self.core.options.table_bytes) {
            self.finish_values(None)?;
        }
        let reference = self.add_value(&row)?;
        let summarize = *self.core.summarize.lock();
        let summary = summarize(value, value.len() / SUMMARIES_PER_VALUE);
        Ok(reference.row(row.key, &summary.unwrap_or_default()))
    }

    fn add_value(&mut self, row: &Row) -> Result<Reference, EngineError> {
        let writer = match self.apart.take() {
            Some(writer) => writer,
            None => self.begin(TableKind::Values, Codec::Lz4)?,
        };
        let writer = self.apart.insert(writer);
        let place = writer.add_alone(row).map_err(|error| write_error(&error))?;
        Ok(Reference { origin: writer.id(), place })
    }

    /// Without `origins` the table is the origin of its values.
    fn finish_values(&mut self, origins: Option<RangeInclusive<u64>>) -> Result<(), EngineError> {
        let Some(writer) = self.apart.take() else { return Ok(()) };
        let origins = origins.unwrap_or(writer.id()..=writer.id());
        let table = self.finish(Keyspace::Objects, writer)?;
        self.values.added.push(ValueTable { origins, table });
        Ok(())
    }

    fn check_running(&self) -> Result<(), EngineError> {
        if self.core.signal.is_stopping() { Err(EngineError::Closed) } else { Ok(()) }
    }

    fn begin(&mut self, kind: TableKind, codec: Codec) -> Result<TableWriter, EngineError> {
        let id = self.core.catalogue.take_id();
        self.ids.push(id);
        let created = TableWriter::create(&self.core.catalogue.tables_dir(), id, kind, codec);
        let mut writer = created.map_err(|error| write_error(&error))?;
        writer.write_back = self.write_back;
        Ok(writer)
    }

    fn finish(&self, keyspace: Keyspace, writer: TableWriter) -> Result<Arc<Table>, EngineError> {
        let (dir, kind) = (self.core.catalogue.tables_dir(), writer.kind());
        let info = writer.finish().map_err(|error| write_error(&error))?;
        let table = Table::open(&dir, info, keyspace, kind, &self.core.catalogue.shared)?;
        if !table.is_whole() {
            return Err(EngineError::Write("a table that was just written cannot be read back".to_owned()));
        }
        Ok(Arc::new(table))
    }
}

impl Drop for NewTables<'_> {
    fn drop(&mut self) {
        for &id in &self.ids {
            self.core.catalogue.remove(id);
        }
    }
}
