//! Work for a client: as the coordinator of its request, or as a replica.

pub(crate) mod aside;
pub(crate) mod disk;
pub(crate) mod drive;
pub(crate) mod list;
pub(crate) mod local_store;
pub(crate) mod mailbox;
mod objects;
pub(crate) mod pages;
pub(crate) mod rate_limit;
pub(crate) mod recent_size;
pub(crate) mod register;
pub(crate) mod replica;
pub(crate) mod steps;
pub(crate) mod transaction;
pub(crate) mod transit;
pub(crate) mod watch;
