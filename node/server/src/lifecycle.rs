//! The start and the end of a node, and what it takes from its host.

pub(crate) mod copies;
pub(crate) mod credentials;
pub mod descriptors;
pub(crate) mod disk_records;
mod end;
pub(crate) mod fork;
mod introduction;
pub(crate) mod join;
mod older_events;
pub(crate) mod premises;
mod rebuild;
pub(crate) mod reexec;
pub(crate) mod restores;
pub(crate) mod start;
