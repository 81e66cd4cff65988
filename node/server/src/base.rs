//! Utilities for all other modules of the server: the handling of panics, background tasks, the event history, and
//! limits on memory and traffic.

pub(crate) mod aside;
pub(crate) mod budget;
pub(crate) mod drain;
pub(crate) mod events;
pub mod memory;
pub mod panics;
pub(crate) mod rate_limit;
pub(crate) mod recent_size;
pub(crate) mod serial_buckets;
pub(crate) mod workers;
