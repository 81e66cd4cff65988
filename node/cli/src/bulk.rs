//! Commands that move many keys into and out of a cluster.
//!
//! `rondo dump` exports one bucket as lines of JSON, and `rondo load` imports those or other files. `rondo backup`
//! copies the whole cluster, and `rondo restore` writes such a copy back. A load and a restore both write through
//! `sender.rs`.

pub(crate) mod backup;
pub(crate) mod dump;
pub(crate) mod input;
pub(crate) mod load;
mod nodes;
pub(crate) mod restore;
mod sender;
pub(crate) mod ttl;
