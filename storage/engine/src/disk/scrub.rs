//! The *scrub* reads all tables in the background, so that damage is found while the other replicas still have the
//! rows.
//!
//! The store calls [`Engine::scrub`](crate::Engine::scrub) repeatedly, and each call reads the next few bytes of the
//! current *pass* over the tables. Reading is all that is needed: it verifies the checksum of each block, and records
//! any mismatch in the engine's list of damage.

use std::sync::Arc;

use super::core::Core;
use super::row::{ReadError, key_after};
use super::table::Table;
use crate::{EngineError, ScrubProgress};

/// Tables are read in pieces of this size.
const READ_BYTES: usize = 256 << 10;

/// The position of the current pass. Tables are read in the order of their ids.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// The tables with lower ids are done.
    table_id: u64,
    /// The last key that was read in the table `table_id`.
    last_key: Option<Vec<u8>>,
    /// The number of rows that were read in that table, up to `last_key`.
    rows_read: u64,
    /// Tables from this id on belong to the next pass, so that a pass ends even under constant writes. `None` before
    /// the first step of a pass.
    end_id: Option<u64>,
}

impl Scrub {
    /// Reads about `bytes_max` bytes of rows. After an error, the next step tries the unread part again.
    pub(super) fn step(&mut self, core: &Core, bytes_max: u64) -> Result<ScrubProgress, EngineError> {
        // The engine's current tables.
        let contents = core.table_set.now();
        let mut tables: Vec<_> = contents.all_tables().collect();
        tables.sort_unstable_by_key(|table| table.info.id);

        let id_after_newest = tables.last().map_or(0, |newest| newest.info.id + 1);
        let end_id = *self.end_id.get_or_insert(id_after_newest);
        tables.retain(|table| (self.table_id..end_id).contains(&table.info.id));

        let mut bytes = 0;
        for table in &tables {
            if table.info.id != self.table_id {
                self.move_to_table(table.info.id);
            }

            let from = self.last_key.as_deref().map(key_after).unwrap_or_default();
            let mut rows_read = self.rows_read;
            for row in table.rows(&from, None, READ_BYTES) {
                let row = match row {
                    Ok(row) => row,
                    // The read has already recorded the damage.
                    Err(ReadError::Damaged(_)) => continue,
                    Err(error) => return Err(error.into()),
                };

                rows_read += 1;
                bytes += row.payload_bytes() as u64;
                if bytes >= bytes_max {
                    self.last_key = Some(row.key.to_vec());
                    self.rows_read = rows_read;
                    return Ok(ScrubProgress { bytes, left_bytes: self.estimate_left_bytes(table, &tables) });
                }
            }
            self.move_to_table(table.info.id + 1);
        }

        // The pass is complete, and the next step begins a new one.
        *self = Self::default();
        Ok(ScrubProgress { bytes, left_bytes: 0 })
    }

    fn move_to_table(&mut self, id: u64) {
        self.table_id = id;
        self.last_key = None;
        self.rows_read = 0;
    }

    /// Estimates the rest of the pass, which has stopped within `current`, one of `tables`. Returns at least 1, because
    /// 0 means that the pass is complete.
    fn estimate_left_bytes(&self, current: &Table, tables: &[&Arc<Table>]) -> u64 {
        // The file may be compressed, so the bytes of the rows that were read cannot be subtracted from its length.
        let rows_left = current.info.rows.saturating_sub(self.rows_read);
        let share_left = rows_left as f64 / current.info.rows as f64;
        let current_bytes = (current.info.bytes as f64 * share_left) as u64;

        let later_tables = tables.iter().filter(|table| table.info.id > current.info.id);
        let later_bytes: u64 = later_tables.map(|table| table.info.bytes).sum();
        (current_bytes + later_bytes).max(1)
    }
}
