//! Limits on the size of a row's siblings.
//!
//! A merge cannot refuse versions that were acknowledged elsewhere, so the merge of all replicas must still fit into a
//! row. The limits on writes are therefore far below what a row can hold. They are lowest on a node that has not read
//! the other replicas. `row/value.rs` enforces these limits on each write.

use rondo_storage_engine::VALUE_BYTES_MAX;

/// The operator is told of rows above this size. Before cluster version 8, none can be stored or sent.
pub const LARGE_ROW_BYTES: usize = 64 << 20;
/// The size of a key's values up to which a node adds siblings without asking a quorum.
pub(crate) const ALONE_BYTES_MAX: usize = 16 << 20;
/// Siblings above this size count in a node's memory budget while they are read or written.
pub const COUNTED_SIBLINGS_BYTES: usize = 64 << 10;

/// The size of an envelope if it has siblings that [count in the memory budget](COUNTED_SIBLINGS_BYTES). Reads no value.
pub fn counted_siblings_bytes(envelope: &[u8]) -> Option<usize> {
    let is_counted = envelope.len() > COUNTED_SIBLINGS_BYTES && crate::envelope::has_siblings(envelope);
    is_counted.then_some(envelope.len())
}

/// The size of a key's values up to which clients can add siblings, in a bucket that allows `siblings_max` siblings.
///
/// A restore raises `siblings_max` to its maximum and gets a higher size limit too, because it must also write the
/// large rows that merges have produced. A node with little memory has a lower limit, `LazyFacts::siblings_bytes_max`.
pub fn siblings_bytes_max(siblings_max: u16) -> usize {
    const SIBLINGS_MAX: u16 = 1_000;
    const METADATA_BYTES: usize = 1 << 20;

    if siblings_max < SIBLINGS_MAX { LARGE_ROW_BYTES - METADATA_BYTES } else { VALUE_BYTES_MAX - LARGE_ROW_BYTES }
}
