//! The life of a node's process, from its start to its end. The binary (`node/src/node.rs`) takes these steps:
//!
//! 1. `descriptors` raises the limit on open files.
//! 2. `premises` reads the secrets (`credentials`), locks the data directory and binds the ports. It refuses a
//!    directory that is a copy of a running member's (`copies`).
//! 3. `start` opens the store and assembles the node. `introduction` derives from the settings what the node tells
//!    others.
//! 4. `join` finds the cluster, and checks whether the disk is an old copy (`disk_records`, `restores`). It fetches the
//!    cluster's earlier events (`older_events`), and reports the node as ready once it has its data (`rebuild`).
//! 5. `end` drains and closes the node, or restarts it in place (`reexec`).
//!
//! `fork` is the exception: it implements `rondo fork`, which works on the directory of a node that is not running.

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
