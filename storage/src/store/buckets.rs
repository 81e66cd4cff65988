//! What the store knows of buckets.

pub(super) mod bucket_names;
pub(super) mod deleted_keys;
pub(super) mod generations;
pub(super) mod late_writes;
pub(super) mod sizes;
