//! Storage of one node: versioned objects that are durable and checked for damage.
//!
//! - [`versions`]: dots, causal contexts, objects with siblings, their encoding, and the rules by which a row changes. No I/O.
//! - [`index`]: what an object has in an index of JSON fields, and whether it is a hit of a search. No I/O.
//! - [`engine`]: an ordered, durable map of bytes, on disk or in memory.
//! - [`store`]: the node's objects on top of both: atomic read-modify-write per key, instance ids, digests, quarantine.
//!
//! # Code map
//! Paths are relative to `src/store/`.
//!
//! - `write.rs` applies a write under the key's lock, and `facts.rs` gives the rules of a row the time, new dots and
//!   the stable context. `scan.rs` reads keys, and `list.rs` lists them.
//! - `partitions/fence.rs` and `buckets/generations.rs` reject writes for an outdated topology or bucket mode.
//! - `register.rs`, `rounds.rs` and `intents.rs` serve linearizable buckets: writes, promises and leases, and intents.
//! - Each write also updates the indexes (`indexes/entries.rs`), the change feed (`kept.rs`), the sizes for quotas
//!   (`buckets/sizes.rs`) and the watches (`rows/observer.rs`).
//! - `hints.rs` stores hints, and `reclaim/reap.rs` removes deleted and expired rows.
//! - At startup, `directory/migration.rs` migrates format 1, `partitions/flushed_trees.rs` restores the Merkle trees,
//!   and `recovery/quarantine.rs` salvages a damaged engine. `directory/old_disks.rs` reads a stopped node for a
//!   restore.

pub mod store;

pub use rondo_storage_engine as engine;
pub use rondo_storage_versions as versions;
pub use versions::{Key, index, key};
