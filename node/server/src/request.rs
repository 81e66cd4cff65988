//! The work that a node does for clients, either as the coordinator of a request or as a replica.
//!
//! The `rondo-coordinator` crate decides what a request does, in state machines without I/O. The modules here carry out
//! those decisions. Most of them add methods to the `Driver`, of which each worker thread has one.
//!
//! - `drive` coordinates reads and writes in eventual buckets. Start reading there. It relies on `mailbox` for events,
//!   `evaluators` for conditional writes, and `steps` for the log of slow requests.
//! - `register` and `transaction` coordinate requests in linearizable buckets.
//! - `list` coordinates listings, and `pages` reads their pages from the local store.
//! - `replica` serves the requests of other coordinators.
//! - `local_store` gives access to this node's store, and passes to `disk` whatever would wait for the disk.
//! - `watch` streams the writes of a bucket to clients.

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
