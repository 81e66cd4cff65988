//! The arguments and results of the read methods of [`Engine`](crate::Engine).
//!
//! Several of them concern *summaries*. The disk engine keeps a large value apart from its key, and stores a short
//! summary of the value with the key. A read that accepts summaries saves the disk access for the value. The engine
//! does not interpret values or summaries, so the caller supplies the functions that do.

use bytes::Bytes;

/// Keys and values of one page of a scan, in byte order of the keys.
pub type Rows = Vec<(Bytes, Bytes)>;

/// The result of a read that accepts a summary in place of the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueOrSummary {
    /// The whole value.
    Value(Bytes),
    /// What [`Summarize`] returned for the value.
    Summary(Bytes),
}

/// Returns a summary of a large value, which is stored with its key. The second argument is the maximum size of the
/// summary in bytes. If this returns `None`, the value has no summary, and every read loads the value itself.
pub type Summarize = fn(&Bytes, usize) -> Option<Vec<u8>>;

/// Tells [`Engine::prefetch`](crate::Engine::prefetch) whether the caller will read the large value that has this
/// summary.
pub type NeedsValue = fn(&Bytes) -> bool;

/// Returns the length of a large value, if its summary states it.
pub type SizeInSummary = fn(&Bytes) -> Option<usize>;

/// The order in which keys are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// Byte order.
    #[default]
    Ascending,
    /// The highest key first.
    Descending,
}

impl Order {
    /// Compares two keys. The one that comes first is the lesser.
    pub fn compare<T: Ord + ?Sized>(self, one: &T, other: &T) -> std::cmp::Ordering {
        match self {
            Self::Ascending => one.cmp(other),
            Self::Descending => other.cmp(one),
        }
    }

    /// The other order.
    #[must_use]
    pub fn reversed(self) -> Self {
        match self {
            Self::Ascending => Self::Descending,
            Self::Descending => Self::Ascending,
        }
    }
}

/// The result of [`Engine::scan_part`](crate::Engine::scan_part).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPart {
    /// The rows, in the order of the scan.
    pub rows: Rows,
    /// The last key that was examined, if the scan ended because it had reached `examined_max`.
    pub stopped_at: Option<Bytes>,
    /// The number of rows examined, removed ones included.
    pub examined: usize,
}
