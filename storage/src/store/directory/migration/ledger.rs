//! What a migration has written so far. Every batch has this record, so the two agree after any crash (E1, E7).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::MigrationProgress;
use crate::engine::{Engine, EngineError, Keyspace, Write};

const ROW: &[u8] = b"store/migration";
const PAGE_ROWS: usize = 4_096;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The fingerprint of the old engine.
    pub(super) source: u64,
    /// The last key that was copied, by keyspace.
    pub(super) after: [Bytes; 4],
    pub(super) written: RowSum,
    /// The first damage of the old engine.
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
        self.rows += 1;
        self.hash = self.hash.wrapping_add(xxh3_64_with_seed(value, xxh3_64_with_seed(key, keyspace as u64)));
    }
}

impl Ledger {
    /// `None` if the engine has none that can be read.
    pub(super) fn read(engine: &dyn Engine) -> Option<Self> {
        postcard::from_bytes(&engine.get(Keyspace::Meta, ROW).ok()??).ok()
    }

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
                from = [last, &[0][..]].concat();
                let copied = rows.iter().filter(|(key, _)| keyspace != Keyspace::Meta || key != ROW);
                copied.for_each(|(key, value)| found.add(keyspace, key, value));
                report(MigrationProgress::Checked((100 * found.rows / self.written.rows.max(1)).min(100) as u8));
            }
        }
        Ok(found == self.written && engine.damage().is_empty())
    }
}
