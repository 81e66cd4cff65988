//! Verifies tables in the background, so that damage is found while the other replicas still have the rows.

use super::core::Core;
use crate::{EngineError, ScrubProgress};

/// The position of the current pass. Tables are read in the order of their numbers.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    table: u64,
    /// Tables from this number on belong to the next pass. So a pass ends even under constant writes.
    until: Option<u64>,
    /// Last key of that table that was read.
    after: Option<Vec<u8>>,
}

impl Scrub {
    /// See [`Engine::scrub`](crate::Engine::scrub).
    pub(super) fn step(&mut self, core: &Core, bytes_max: u64) -> Result<ScrubProgress, EngineError> {
        let contents = core.catalogue.now();
        let mut tables: Vec<_> = contents.all_tables().collect();
        tables.sort_unstable_by_key(|table| table.info.id);
        let until = *self.until.get_or_insert_with(|| tables.last().map_or(0, |newest| newest.info.id + 1));
        tables.retain(|table| (self.table..until).contains(&table.info.id));
        let mut bytes = 0;
        for table in &tables {
            if table.info.id != self.table {
                (self.table, self.after) = (table.info.id, None);
            }
            let from = self.after.as_ref().map(|after| [after, &[0][..]].concat()).unwrap_or_default();
            for row in table.rows(&from, None, 256 << 10) {
                let row = match row {
                    // The read has added it to the list of damages.
                    Err(super::row::ReadError::Damaged(_)) => continue,
                    row => row?,
                };
                bytes += (row.key.len() + row.value.map_or(0, |value| value.len())) as u64;
                if bytes >= bytes_max {
                    self.after = Some(row.key.to_vec());
                    return Ok(ScrubProgress { bytes, left_bytes: left(tables.iter().map(|it| it.info.bytes), bytes) });
                }
            }
            (self.table, self.after) = (table.info.id + 1, None);
        }
        *self = Self::default();
        Ok(ScrubProgress { bytes, left_bytes: 0 })
    }
}

/// Estimates the rest of the pass. At least 1, because 0 means that the pass is complete.
fn left(tables: impl Iterator<Item = u64>, bytes: u64) -> u64 {
    tables.sum::<u64>().saturating_sub(bytes).max(1)
}
