//! What the store keeps for each partition: its fence, its Merkle tree and its stable context.

pub(super) mod digests;
pub(super) mod fence;
pub(super) mod flushed_trees;
pub(super) mod merkle;
pub(super) mod removal;
pub(super) mod stable;
pub(super) mod summary;
