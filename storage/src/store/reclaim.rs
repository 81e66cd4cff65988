//! Gives back the space of what is expired, deleted, or of an ended generation.

pub(super) mod erasure;
pub(super) mod expiry;
pub(super) mod reap;
pub(super) mod removed_receipts;
pub(super) mod sweep;
