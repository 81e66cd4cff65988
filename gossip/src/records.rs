//! The news that gossip spreads: the records of the members, and the registry.

pub(crate) mod compact;
pub mod node_info;
pub mod registry;
pub(crate) mod summary;
pub mod update;
