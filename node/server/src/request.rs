//! Work for a client: as the coordinator of its request, or as a replica.

pub(crate) mod disk;
pub(crate) mod drive;
pub(crate) mod evaluators;
pub(crate) mod list;
pub(crate) mod local_store;
pub(crate) mod mailbox;
pub(crate) mod pages;
pub(crate) mod register;
pub(crate) mod replica;
pub(crate) mod steps;
pub(crate) mod transaction;
pub(crate) mod watch;
