//! The background threads: one flushes memtables, the others merge tables.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::core::Core;
use super::damaged_files;
use super::files::write_error;
use super::levels::Merge;
use super::merge_iterator::MergeIterator;
use super::row::{ReadError, Row, Source};
use super::signal::BackgroundWork;
use super::table::{Codec, Table, TableKind, TableWriter, WriteBack};
use crate::engine::{EngineError, Keyspace};

/// A merge reads its tables in steps of this size.
const MERGE_READ_BYTES: usize = 256 << 10;
/// Size limit of level 1, as a multiple of the size of the memtables.
const LEVEL_MEMTABLES: u64 = 4;
/// Tables are compressed from this level on. Tables above it are soon rewritten, unless their rows came in the order of
/// their keys. Such tables only move, so they are compressed at once.
const COMPRESSED_FROM: usize = 2;

/// Writes waiting memtables to tables, and removes the log segments that are no longer needed.
pub(super) fn flush_loop(core: &Core) {
    let mut seen = 0;
    while !core.signal.wait_for_work(&mut seen) {
        if !core.catalogue.now().waiting().is_empty() {
            core.signal.begin(BackgroundWork::Flush);
            let flushed = flush(core);
            report(core, BackgroundWork::Flush, flushed.as_ref().err());
            if flushed.is_ok() {
                core.counters.flushes.fetch_add(1, Ordering::Relaxed);
                core.signal.request();
            }
        }
        if let Err(error) = core.catalogue.note_given_up() {
            tracing::warn!(%error, "the manifest could not be written; the engine will retry");
        }
        core.log.release(core.catalogue.released.load(Ordering::Acquire));
    }
}

/// Writes one table per keyspace. If several memtables have a row, the newest version is written.
fn flush(core: &Core) -> Result<(), EngineError> {
    let waiting = core.catalogue.now().waiting().to_vec();
    // If the rows have bypassed the log, no write is logged before they are flushed.
    let has_copies = waiting.iter().any(|memtables| memtables.highest_sequence() > core.log.written());
    let (write_back, codec) =
        if has_copies { (WriteBack::AtFullSpeed, Codec::Lz4) } else { (WriteBack::Gently, Codec::Plain) };
    let mut made = NewTables::new(core, write_back);
    let mut tables = [const { None }; 4];
    for keyspace in Keyspace::ALL {
        let sources = waiting.iter().map(|memtables| memtables.of(keyspace).source(&[], None, u64::MAX));
        made.write(keyspace, codec, u64::MAX, MergeIterator::new(sources))?;
        tables[keyspace as usize] = made.tables.pop();
    }
    core.catalogue.flushed(waiting, tables).map_err(|error| write_error(&error))?;
    made.keep();
    Ok(())
}

/// Merges tables of these keyspaces until there is nothing left to do, one merge of each keyspace in turn.
pub(super) fn merge_loop(core: &Core, keyspaces: &[Keyspace]) {
    let mut seen = 0;
    while !core.signal.wait_for_work(&mut seen) {
        let mut left = keyspaces.to_vec();
        while !left.is_empty() && !core.signal.is_stopping() {
            left.retain(|&keyspace| {
                let Some(merge) = next_merge(core, keyspace) else { return false };
                let work = BackgroundWork::Merge(keyspace);
                core.signal.begin(work);
                let merged = carry_out(core, keyspace, merge);
                report(core, work, merged.as_ref().err());
                core.counters.compactions.fetch_add(u64::from(merged.is_ok()), Ordering::Relaxed);
                merged.is_ok()
            });
        }
    }
}

fn next_merge(core: &Core, keyspace: Keyspace) -> Option<Merge> {
    let level_bytes = LEVEL_MEMTABLES * core.options.memtable_bytes;
    core.catalogue.now().tables[keyspace as usize].next_merge(level_bytes, &core.catalogue.shared.damages)
}

fn carry_out(core: &Core, keyspace: Keyspace, merge: Merge) -> Result<(), EngineError> {
    if let Some(moved) = merge.movable(core.options.table_bytes) {
        return core.catalogue.merged(keyspace, merge, moved).map_err(|error| write_error(&error));
    }
    let damages = &core.catalogue.shared.damages;
    for table in merge.tables().filter(|table| damages.is_given_up(table.info.id)) {
        damaged_files::keep(&core.catalogue.path_of(table.info.id));
    }
    let mut made = NewTables::new(core, WriteBack::Gently);
    let sources =
        merge.sources.iter().map(|run| Box::new(run.iter().flat_map(|table| intact_rows(core, table))) as Source);
    let rows = MergeIterator::new(sources)
        .filter(|row| !(merge.is_deepest && row.as_ref().is_ok_and(|row| row.value.is_none())));
    let will_only_move = merge.sources.len() > 2 && merge.in_order().is_some();
    let codec = if merge.to >= COMPRESSED_FROM || will_only_move { Codec::Lz4 } else { Codec::Plain };
    let table_bytes = if merge.to == 0 { u64::MAX } else { core.options.table_bytes };
    made.write(keyspace, codec, table_bytes, rows)?;
    core.catalogue.merged(keyspace, merge, std::mem::take(&mut made.tables)).map_err(|error| write_error(&error))?;
    made.keep();
    Ok(())
}

/// Returns the rows of a table. Damaged blocks are skipped only if the store has given them up.
fn intact_rows<'a>(core: &'a Core, table: &'a Table) -> impl Iterator<Item = Result<Row, ReadError>> + 'a {
    let is_given_up = |row: &Result<Row, ReadError>| {
        matches!(row, Err(ReadError::Damaged(_))) && core.catalogue.shared.damages.is_given_up(table.info.id)
    };
    table.rows(&[], None, MERGE_READ_BYTES).filter(move |row| !is_given_up(row))
}

fn report(core: &Core, work: BackgroundWork, error: Option<&EngineError>) {
    if let Some(error) = error
        && !core.signal.is_stopping()
    {
        tracing::warn!(?work, %error, "tables could not be written; the engine will retry");
    }
    core.signal.finish(work, error.cloned());
}

/// New tables. Their files are removed on drop, unless `keep` was called.
struct NewTables<'a> {
    core: &'a Core,
    write_back: WriteBack,
    ids: Vec<u64>,
    tables: Vec<Arc<Table>>,
}

impl<'a> NewTables<'a> {
    fn new(core: &'a Core, write_back: WriteBack) -> Self {
        Self { core, write_back, ids: Vec::new(), tables: Vec::new() }
    }

    /// Writes rows to tables of about `table_bytes` each.
    fn write(
        &mut self,
        keyspace: Keyspace,
        codec: Codec,
        table_bytes: u64,
        rows: impl Iterator<Item = Result<Row, ReadError>>,
    ) -> Result<(), EngineError> {
        let mut writer: Option<TableWriter> = None;
        for row in rows {
            let row = row?;
            if self.core.signal.is_stopping() {
                return Err(EngineError::Closed);
            }
            if let Some(full) = writer.take_if(|writer| writer.bytes() >= table_bytes) {
                self.finish(keyspace, full)?;
            }
            let writer = match &mut writer {
                Some(writer) => writer,
                none => none.insert(self.begin(keyspace, codec).map_err(|error| write_error(&error))?),
            };
            writer.add(&row).map_err(|error| write_error(&error))?;
        }
        writer.map_or(Ok(()), |last| self.finish(keyspace, last))
    }

    fn begin(&mut self, keyspace: Keyspace, codec: Codec) -> io::Result<TableWriter> {
        let id = self.core.catalogue.take_id();
        self.ids.push(id);
        let mut writer = TableWriter::create(&self.core.catalogue.tables_dir(), id, TableKind::of(keyspace), codec)?;
        writer.write_back = self.write_back;
        Ok(writer)
    }

    fn finish(&mut self, keyspace: Keyspace, writer: TableWriter) -> Result<(), EngineError> {
        let dir = self.core.catalogue.tables_dir();
        let info = writer.finish().map_err(|error| write_error(&error))?;
        let table = Table::open(&dir, info, keyspace, &self.core.catalogue.shared)?;
        if !table.is_whole() {
            return Err(EngineError::Write("a table that was just written cannot be read back".to_owned()));
        }
        self.tables.push(Arc::new(table));
        Ok(())
    }

    fn keep(mut self) {
        self.ids.clear();
    }
}

impl Drop for NewTables<'_> {
    fn drop(&mut self) {
        self.ids.iter().for_each(|&id| self.core.catalogue.remove(id));
    }
}
