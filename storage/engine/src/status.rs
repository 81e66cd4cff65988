//! What an engine reports about itself: counters for the node's metrics and health checks, the key ranges that are
//! damaged, and the progress of a scrub, which reads all data on disk to find damage.

use bytes::Bytes;

use crate::Keyspace;

/// Counters for metrics and tests. Totals count from the start of the engine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the field names say what is counted, with the unit last")]
pub struct EngineStatus {
    pub batches_total: u64,
    /// The number of group commits. Each commits one or more batches of writes together.
    pub groups_total: u64,
    pub log_bytes_total: u64,
    pub fsyncs_total: u64,
    /// The total duration of the commit log syncs that `fsyncs_total` counts.
    pub fsync_time_total: std::time::Duration,
    /// The age of the commit log's write or sync in progress, or zero. It grows while the disk hangs.
    pub log_wait: std::time::Duration,
    /// The age of the oldest read of a table that is in progress, or zero.
    pub read_wait: std::time::Duration,
    pub flushes_total: u64,
    pub compactions_total: u64,
    /// The time for which the writer has paused or waited because flushes or merges were behind.
    pub stall_ms_total: u64,
    pub memtable_bytes: u64,
    pub log_bytes: u64,
    pub table_bytes: u64,
    /// The number of batches that wait for the writer.
    pub queue_len: usize,
    /// Writes fail now or will fail soon. Reads continue.
    pub failing: bool,
    /// The last write has failed. Unlike `failing`, this stays false for damage that has not made a write fail.
    pub last_write_failed: bool,
    /// The reason why tables cannot be written or read: a full disk, an I/O error or damage.
    pub trouble: Option<String>,
    /// The sequence number of the last batch that readers can see. A restart continues from the last batch on disk.
    pub published: u64,
    /// The sequence number up to which all batches are in tables.
    pub flushed: u64,
}

impl EngineStatus {
    /// The size of the data, including what has yet to be written to a table.
    pub fn data_bytes(&self) -> u64 {
        self.table_bytes + self.memtable_bytes
    }
}

/// A range of keys that the engine cannot read completely, because a checksum does not match. Rows outside the range
/// are intact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The keyspace of the range.
    pub keyspace: Keyspace,
    /// The first key that may be affected.
    pub first: Bytes,
    /// The last key that may be affected. `None`: the range has no upper end.
    pub last: Option<Bytes>,
}

impl Damage {
    /// Damage of a single row.
    pub fn of_row(keyspace: Keyspace, key: Bytes) -> Self {
        Self { keyspace, first: key.clone(), last: Some(key) }
    }

    /// True if the range contains the key.
    pub fn covers(&self, keyspace: Keyspace, key: &[u8]) -> bool {
        let is_before_the_end = self.last.as_ref().is_none_or(|last| *key <= **last);
        keyspace == self.keyspace && *self.first <= *key && is_before_the_end
    }
}

/// Progress of a scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// Bytes read by this step.
    pub bytes: u64,
    /// Estimated bytes left in the current pass. 0: the pass is complete, and the next step begins a new one.
    pub left_bytes: u64,
}
