//! What the store keeps for each partition, besides its rows.
//!
//! - [`fence`] rejects operations that were planned for an outdated set of replicas.
//! - [`merkle`] has the Merkle trees that anti-entropy compares. [`digests`] and [`flushed_trees`] save them for the
//!   next start, and [`summary`] lets a scan rebuild them without reading large values.
//! - [`stable`] has the stable contexts, which allow deleted rows to be reaped.
//! - [`removal`] removes a partition that has moved to another node.

pub(super) mod digests;
pub(super) mod fence;
pub(super) mod flushed_trees;
pub(super) mod merkle;
pub(super) mod removal;
pub(super) mod stable;
pub(super) mod summary;
