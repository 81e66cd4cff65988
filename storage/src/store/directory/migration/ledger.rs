//! The ledger records what a migration from format 1 has written to the new engine so far. An interrupted migration
//! resumes from it, and a finished one is checked against it.
//!
//! The ledger is a row of the new engine, and every batch of copied rows includes it. A crash loses only whole batches,
//! and only the latest ones, so the ledger always agrees with the rows (E1, E7).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::MigrationProgress;
use crate::engine::{Engine, EngineError, Keyspace, Write};

const ROW: &[u8] = b"store/migration";
const PAGE_ROWS: usize = 4_096;

/// The progress of a migration.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct MigrationLedger {
    /// The fingerprint of the old engine: a number that changes if the first release opens it again. A migration
    /// resumes only if it is unchanged.
    pub(super) source: u64,
    /// The last key that was copied, by keyspace.
    pub(super) after: [Bytes; 4],
    /// The checksum of all rows that were written, except for the ledger itself.
    pub(super) written: RowSum,
    /// A description of the first damage that was found in the old engine.
    pub(super) damage: Option<String>,
}

/// A checksum of rows that does not depend on their order.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RowSum {
    rows: u64,
    hash: u64,
}

impl RowSum {
    pub(super) fn add(&mut self, keyspace: Keyspace, key: &[u8], value: &[u8]) {
        let key_hash = xxh3_64_with_seed(key, keyspace as u64);
        let row_hash = xxh3_64_with_seed(value, key_hash);

        self.rows += 1;
        self.hash = self.hash.wrapping_add(row_hash);
    }
}

impl MigrationLedger {
    /// Reads the ledger of an engine. `None` if it is missing or cannot be read.
    pub(super) fn read(engine: &dyn Engine) -> Option<Self> {
        let Ok(Some(value)) = engine.get(Keyspace::Meta, ROW) else { return None };
        postcard::from_bytes(&value).ok()
    }

    /// The write that stores this ledger.
    pub(super) fn row(&self) -> Write {
        let value = postcard::to_vec(self).expect("invariant: writing to a vector cannot fail");
        Write { keyspace: Keyspace::Meta, key: Bytes::from_static(ROW), value: Some(value.into()) }
    }

    /// Reads all rows of the engine. Returns true if they are exactly those that were written.
    pub(super) fn matches(&self, engine: &dyn Engine, report: &dyn Fn(MigrationProgress)) -> Result<bool, EngineError> {
        let mut found = RowSum::default();

        for keyspace in Keyspace::ALL {
            let mut from = Vec::new();
            loop {
                let rows = match engine.scan(keyspace, &from, None, PAGE_ROWS) {
                    Err(EngineError::Damaged(_)) => return Ok(false),
                    rows => rows?,
                };
                let Some((last, _)) = rows.last() else { break };

                // The next page begins at the smallest key after `last`.
                from = [last, &[0][..]].concat();

                for (key, value) in &rows {
                    let is_ledger = keyspace == Keyspace::Meta && key == ROW;
                    if !is_ledger {
                        found.add(keyspace, key, value);
                    }
                }

                let percent = 100 * found.rows / self.written.rows.max(1);
                report(MigrationProgress::Checked(percent.min(100) as u8));
            }
        }

        Ok(found == self.written && engine.damage().is_empty())
    }
}
