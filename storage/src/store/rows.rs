//! What each read and write of a row passes through: locks, dots, indexes, the cache, and the count of writes in flight.

pub(super) mod clock;
pub(super) mod heads;
pub(super) mod in_flight;
pub(super) mod index;
pub(super) mod large_json;
pub(super) mod observer;
pub(super) mod pass;
pub(super) mod prefetch;
pub(super) mod session;
pub(super) mod sibling_sizes;
pub(super) mod stripes;
pub(super) mod sync_progress;
pub(super) mod value_cache;
