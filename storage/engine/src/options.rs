//! The settings of the disk engine, their defaults and their allowed ranges.
//!
//! They are the `storage` section of the node's configuration. When the engine is opened, it checks them and lowers
//! the sizes that are too large for its file system.

use serde::{Deserialize, Serialize};

use super::EngineError;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// Sizes are lowered until the file system has room for at least this many full tables or memtables.
const TABLES_PER_VOLUME: u64 = 256;

/// Options of the disk engine. Sizes are in bytes, times in milliseconds. The defaults suit a node with 1 GiB of
/// memory. [`EngineOptions::validate`] checks the ranges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EngineOptions {
    /// Size of the block cache, which holds parts of the indexes of tables. Rows are cached by the kernel's page cache.
    /// 1 MiB to 1 TiB.
    pub cache_bytes: u64,
    /// Total size at which the memtables are flushed to tables. 4 KiB to 4 GiB. Up to four more sets of this size may
    /// wait for the flush.
    pub memtable_bytes: u64,
    /// Approximate size of a merged table. 16 KiB to 4 GiB. Each table uses a file descriptor.
    pub table_bytes: u64,
    /// Size of a commit log segment. 16 KiB to 1 GiB. The next segment is prepared before it is needed.
    pub log_segment_bytes: u64,
    /// Limits the commit log, which a restart reads back into memory. Repeated writes to the same keys grow the log but
    /// not the memtables, so these are also flushed once half of this size has been logged since the last flush. At
    /// least four segments, at most 1 TiB.
    pub log_bytes_max: u64,
    /// Maximum time until a write with `Durability::Interval` is synced to disk. 1 to 60,000 ms.
    pub sync_interval_ms: u64,
    /// Maximum number of batches waiting for the writer. Further batches are rejected as busy. 1 to 65,536.
    pub queue_len: usize,
    /// Maximum total size of the keys and values waiting for the writer. A batch beyond it is rejected as busy, unless
    /// the queue is at most half full. 64 KiB to 4 GiB.
    pub queue_bytes: u64,
    /// Maximum time that a write waits for flushes and compactions that make no progress. The limit is ten times as
    /// long while a flush or compaction is running. After that the process ends: the cluster recovers from a node that
    /// is down, but not from one that hangs. 100 to 600,000 ms.
    pub stall_limit_ms: u64,
    /// Time without heavy writes after which the engine looks for space that deletes and overwrites have freed. This
    /// delay does not apply to tables of large values, or on a disk that is nearly full. 0 to 3,600,000 ms.
    pub reclaim_after_ms: u64,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 32 * MIB,
            memtable_bytes: 64 * MIB,
            table_bytes: 64 * MIB,
            log_segment_bytes: 16 * MIB,
            log_bytes_max: 192 * MIB,
            sync_interval_ms: 100,
            queue_len: 4_096,
            queue_bytes: 64 * MIB,
            stall_limit_ms: 10_000,
            reclaim_after_ms: 5_000,
        }
    }
}

impl EngineOptions {
    /// Checks that every option is in its range.
    ///
    /// # Errors
    /// [`EngineError::Unopenable`] names the first option that is out of range and the allowed range.
    pub fn validate(&self) -> Result<(), EngineError> {
        check_range("cache_bytes", self.cache_bytes, MIB, 1024 * GIB)?;
        check_range("memtable_bytes", self.memtable_bytes, 4 * KIB, 4 * GIB)?;
        check_range("table_bytes", self.table_bytes, 16 * KIB, 4 * GIB)?;
        check_range("log_segment_bytes", self.log_segment_bytes, 16 * KIB, GIB)?;
        check_range("log_bytes_max", self.log_bytes_max, 4 * self.log_segment_bytes, 1024 * GIB)?;
        check_range("sync_interval_ms", self.sync_interval_ms, 1, 60_000)?;
        check_range("queue_len", self.queue_len as u64, 1, 65_536)?;
        check_range("queue_bytes", self.queue_bytes, 64 * KIB, 4 * GIB)?;
        check_range("stall_limit_ms", self.stall_limit_ms, 100, 600_000)?;
        check_range("reclaim_after_ms", self.reclaim_after_ms, 0, 3_600_000)
    }

    /// Lowers the sizes of memtables, tables and the log for a file system of `volume_bytes`.
    ///
    /// A flush and one step of a merge then fit into a quarter of the space that a node keeps free by default (the
    /// reserve). On a file system of 16 GiB or more, the default sizes are unchanged.
    pub(super) fn fitted_to(&self, volume_bytes: u64) -> Self {
        let table_bytes_max = (volume_bytes / TABLES_PER_VOLUME).max(MIB);

        Self {
            memtable_bytes: self.memtable_bytes.min(table_bytes_max),
            table_bytes: self.table_bytes.min(table_bytes_max),
            log_segment_bytes: self.log_segment_bytes.min(table_bytes_max / 4),
            log_bytes_max: self.log_bytes_max.min(3 * table_bytes_max),
            ..self.clone()
        }
    }
}

fn check_range(name: &str, value: u64, low: u64, high: u64) -> Result<(), EngineError> {
    if (low..=high).contains(&value) {
        return Ok(());
    }
    Err(EngineError::Unopenable(format!("engine option {name} is {value}; must be from {low} to {high}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_allowed() {
        assert_eq!(EngineOptions::default().validate(), Ok(()));
    }

    #[test]
    fn an_option_out_of_range_is_named_with_what_is_allowed() {
        let options = EngineOptions { queue_len: 0, ..EngineOptions::default() };
        let text = options.validate().unwrap_err().to_string();
        assert!(text.contains("queue_len is 0; must be from 1 to 65536"), "{text}");
    }

    #[test]
    fn an_unknown_option_is_refused() {
        let error = serde_json::from_str::<EngineOptions>(r#"{"memtable": 1}"#).unwrap_err().to_string();
        assert!(error.contains("unknown field `memtable`"), "{error}");
    }
}
