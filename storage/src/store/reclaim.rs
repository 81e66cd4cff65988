//! Reclaims the disk space of data that is no longer needed.
//!
//! - [`expiry`] drops values whose TTL has passed.
//! - [`reap`] removes the rows of deleted and expired objects, once all replicas have seen them.
//! - [`sweep`] removes the rows that a bucket had before its mode changed.
//! - [`removed_receipts`] remembers enough about removed rows to refuse a late retry of their writes.
//! - [`erasure`] removes the old bytes from the engine's files.
//!
//! The first three run in the background, as steps of [`Recovery::rebuild`](super::Recovery::rebuild).

pub(super) mod erasure;
pub(super) mod expiry;
pub(super) mod reap;
pub(super) mod removed_receipts;
pub(super) mod sweep;
