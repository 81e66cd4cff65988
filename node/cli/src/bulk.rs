//! Commands that move many keys into and out of a cluster.

pub(crate) mod backup;
pub(crate) mod dump;
pub(crate) mod input;
pub(crate) mod load;
mod nodes;
pub(crate) mod restore;
mod sender;
pub(crate) mod ttl;
