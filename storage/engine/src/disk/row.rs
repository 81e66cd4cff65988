//! Rows of memtables and tables, and the errors of reading them.

use bytes::Bytes;

use crate::EngineError;

/// The latest row of a key in a memtable or table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: Bytes,
    /// `None`: the row was removed. A removal hides the rows of the key in deeper tables.
    pub(super) value: Option<Bytes>,
    /// True if `value` is a [`Reference`](super::values::Reference) to the value.
    pub(super) is_reference: bool,
}

impl Row {
    pub(super) fn new(key: Bytes, value: Option<Bytes>) -> Self {
        Self { key, value, is_reference: false }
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
    fn from(unread: ReadError) -> Self {
        match unread {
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

/// Rows in key order, each key once. After an error the source continues behind the rows that it could not read.
pub(super) type Source<'a> = Box<dyn Iterator<Item = Result<Row, ReadError>> + 'a>;
