//! The types that all readers of memtables and tables share: a row, a stream of rows, the errors of a read, and
//! whether a read may wait for the disk.

use bytes::Bytes;

use crate::EngineError;

/// The latest row of a key in one memtable or table. It hides the rows of the same key in older tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: Bytes,
    /// `None` marks the key as removed. Such a row is called a *removal*.
    pub(super) value: Option<Bytes>,
    /// True if the value is large and stored elsewhere, and `value` is only a
    /// [`ValueReference`](super::values::ValueReference).
    pub(super) is_reference: bool,
}

impl Row {
    pub(super) fn new(key: Bytes, value: Option<Bytes>) -> Self {
        Self { key, value, is_reference: false }
    }

    /// The size of the key and of the value or reference.
    pub(super) fn payload_bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Why a row could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReadError {
    /// The block is not in memory, and the caller does not wait for the disk.
    NeedsDisk,
    /// The disk returned an error. The table may be intact.
    Disk(String),
    /// A checksum does not match, or a file is missing or cut off.
    Damaged(String),
}

impl From<ReadError> for EngineError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NeedsDisk => Self::Read("the caller does not wait for the disk".to_owned()),
            ReadError::Disk(reason) => Self::Read(reason),
            ReadError::Damaged(reason) => Self::Damaged(reason),
        }
    }
}

/// Where a read may look for a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IoMode {
    /// In the block cache and the kernel's page cache. The read never waits.
    NonBlocking,
    /// On disk as well. The read may wait.
    Blocking,
}

/// Rows in key order, each key once. After an error, the source continues after the rows that it could not read.
pub(super) type RowSource<'a> = Box<dyn Iterator<Item = Result<Row, ReadError>> + 'a>;

/// Returns the lowest key that is greater than `key`.
pub(super) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
