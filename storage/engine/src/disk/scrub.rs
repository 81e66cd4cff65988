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
            for row in table.rows(&from, None, READ_BYTES) {
                let row = match row {
                    Ok(row) => row,
                    // The read has already recorded the damage.
                    Err(ReadError::Damaged(_)) => continue,
                    Err(error) => return Err(error.into()),
                };

                bytes += row.payload_bytes() as u64;
                if bytes >= bytes_max {
                    self.last_key = Some(row.key.to_vec());
                    return Ok(ScrubProgress { bytes, left_bytes: estimate_left_bytes(&tables, bytes) });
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
    }
}

/// Estimates the rest of the pass from the tables that were unfinished before this step. Returns at least 1, because 0
/// means that the pass is complete.
fn estimate_left_bytes(tables: &[&Arc<Table>], bytes_read: u64) -> u64 {
    let table_bytes: u64 = tables.iter().map(|table| table.info.bytes).sum();
    table_bytes.saturating_sub(bytes_read).max(1)
}
