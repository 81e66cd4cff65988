//! Writes the tables of one flush or merge, and removes their files again if the work fails.
//!
//! The caller passes rows in key order to [`NewTables::write`], and then calls [`NewTables::commit`] to enter the
//! tables into the table set, the engine's durable record of its tables.
//!
//! On the way, large values of objects are diverted into *value tables*, so that later merges need not copy them. The
//! key's row keeps a [`ValueReference`], and a short summary of the value, such as its digest, which is all that many
//! readers need.
//!
//! The reference has the value's position, and its *origin*: the id of the value table to which it was first written.
//! Say `write` creates the value tables 7 and 9. Later, `write_values` copies their live values into table 20, and
//! records that this has the origins `7..=9`. A reference to origin 7 then leads to table 20, where the value is looked
//! up by its key. So no reference has to be rewritten.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::disk::core::Core;
use crate::disk::files::write_error;
use crate::disk::row::{ReadError, Row};
use crate::disk::table::{Codec, Table, TableKind, TableWriter, WriteBack};
use crate::disk::values::{APART_BYTES_MIN, ValueChange, ValueReference, ValueTable};
use crate::{EngineError, Keyspace};

/// A summary may be as long as its value divided by this.
const SUMMARY_DIVISOR: usize = 8;

/// The tables that one flush or merge writes. Their files are removed on drop, unless they were committed.
pub(super) struct NewTables<'a> {
    core: &'a Core,
    /// Whether a table is synced piece by piece, which is slower but does not hold up the syncs of the commit log.
    write_back: WriteBack,
    /// The tables whose files are removed on drop.
    uncommitted_ids: Vec<u64>,
    /// The value table that is being written, if any.
    value_writer: Option<TableWriter>,
    /// How the commit changes the list of value tables. This type adds those that it has finished. The caller adds
    /// those that they replace, and the range of any keys that it has left out because they are damaged.
    pub(super) value_change: ValueChange,
}

impl<'a> NewTables<'a> {
    pub(super) fn new(core: &'a Core, write_back: WriteBack) -> Self {
        Self { core, write_back, uncommitted_ids: Vec::new(), value_writer: None, value_change: ValueChange::default() }
    }

    /// Writes rows to tables of about `table_bytes` each, and returns these tables. Any value tables that it writes go
    /// into `value_change` instead.
    pub(super) fn write(
        &mut self,
        keyspace: Keyspace,
        codec: Codec,
        table_bytes: u64,
        rows: impl Iterator<Item = Result<Row, ReadError>>,
    ) -> Result<Vec<Arc<Table>>, EngineError> {
        let keeps_values_apart = keyspace == Keyspace::Objects && self.core.keeps_values_apart.load(Ordering::SeqCst);
        let mut tables = Vec::new();
        let mut current: Option<TableWriter> = None;

        for row in rows {
            let mut row = row?;
            if keeps_values_apart {
                row = self.divert_large_value(row)?;
            }
            self.check_running()?;

            if let Some(full) = current.take_if(|writer| writer.bytes() >= table_bytes) {
                tables.push(self.finish_table(keyspace, full)?);
            }

            let writer = match &mut current {
                Some(writer) => writer,
                None => current.insert(self.begin_table(TableKind::of(keyspace), codec)?),
            };
            writer.add(&row).map_err(|error| write_error(&error))?;
        }

        if let Some(last) = current {
            tables.push(self.finish_table(keyspace, last)?);
        }
        self.finish_value_table(None)?;
        Ok(tables)
    }

    /// Writes one value table that replaces others. `origins` are the ids of the tables to which its values were first
    /// written, and by which references name them.
    pub(super) fn write_values(
        &mut self,
        origins: RangeInclusive<u64>,
        rows: impl Iterator<Item = Result<Row, ReadError>>,
    ) -> Result<(), EngineError> {
        for row in rows {
            self.check_running()?;
            self.add_value(&row?)?;
        }
        self.finish_value_table(Some(origins))
    }

    /// Calls `enter`, which must enter the tables into the table set. If it succeeds, their files are kept.
    pub(super) fn commit(mut self, enter: impl FnOnce(ValueChange) -> io::Result<()>) -> Result<(), EngineError> {
        let value_change = std::mem::take(&mut self.value_change);
        enter(value_change).map_err(|error| write_error(&error))?;

        self.uncommitted_ids.clear();
        Ok(())
    }

    /// Writes a large value to a value table, and returns a row that refers to it. Returns any other row unchanged.
    fn divert_large_value(&mut self, row: Row) -> Result<Row, EngineError> {
        let Some(value) = &row.value else { return Ok(row) };
        if value.len() < APART_BYTES_MIN || row.is_reference {
            return Ok(row);
        }

        if let Some(writer) = &self.value_writer
            && writer.bytes() >= self.core.options.table_bytes
        {
            self.finish_value_table(None)?;
        }
        let reference = self.add_value(&row)?;

        // `summarize` returns `None` if it has no summary within this length. Readers then read the value itself.
        let summarize = *self.core.summarize.lock();
        let summary = summarize(value, value.len() / SUMMARY_DIVISOR).unwrap_or_default();
        Ok(reference.into_row(row.key, &summary))
    }

    /// Appends a row to the current value table, which is created if there is none.
    fn add_value(&mut self, row: &Row) -> Result<ValueReference, EngineError> {
        let writer = match self.value_writer.take() {
            Some(writer) => writer,
            None => self.begin_table(TableKind::Values, Codec::Lz4)?,
        };
        let writer = self.value_writer.insert(writer);

        let place = writer.add_in_own_block(row).map_err(|error| write_error(&error))?;
        Ok(ValueReference { origin: writer.id(), place })
    }

    /// Finishes the current value table, if there is one. Without `origins`, its values are new, and it is their
    /// origin.
    fn finish_value_table(&mut self, origins: Option<RangeInclusive<u64>>) -> Result<(), EngineError> {
        let Some(writer) = self.value_writer.take() else { return Ok(()) };
        let origins = origins.unwrap_or(writer.id()..=writer.id());

        let table = self.finish_table(Keyspace::Objects, writer)?;
        self.value_change.added.push(ValueTable { origins, table });
        Ok(())
    }

    /// Fails if the engine is closing, so that it need not wait for a long merge.
    fn check_running(&self) -> Result<(), EngineError> {
        if self.core.signal.is_stopping() { Err(EngineError::Closed) } else { Ok(()) }
    }

    fn begin_table(&mut self, kind: TableKind, codec: Codec) -> Result<TableWriter, EngineError> {
        let id = self.core.table_set.take_id();
        self.uncommitted_ids.push(id);

        let dir = self.core.table_set.tables_dir();
        let mut writer = TableWriter::create(&dir, id, kind, codec).map_err(|error| write_error(&error))?;
        writer.write_back = self.write_back;
        Ok(writer)
    }

    /// Completes and syncs the file, and opens it for reading.
    fn finish_table(&self, keyspace: Keyspace, writer: TableWriter) -> Result<Arc<Table>, EngineError> {
        let kind = writer.kind();
        let info = writer.finish().map_err(|error| write_error(&error))?;

        let table_set = &self.core.table_set;
        let table = Table::open(&table_set.tables_dir(), info, keyspace, kind, &table_set.shared)?;
        if !table.is_whole() {
            return Err(EngineError::Write("a table that was just written cannot be read back".to_owned()));
        }
        Ok(Arc::new(table))
    }
}

impl Drop for NewTables<'_> {
    fn drop(&mut self) {
        for &id in &self.uncommitted_ids {
            self.core.table_set.remove_table_file(id);
        }
    }
}
