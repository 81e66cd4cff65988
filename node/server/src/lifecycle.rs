//! The start and the end of a node, and what it takes from its host.

pub(crate) mod copies;
pub(crate) mod credentials;
pub mod descriptors;
pub(crate) mod disk_records;
pub(crate) mod files;
pub(crate) mod fork;
pub(crate) mod join;
pub mod memory;
pub mod panics;
pub(crate) mod premises;
pub(crate) mod reexec;
pub(crate) mod restores;
pub(crate) mod start;
pub(crate) mod successor;
