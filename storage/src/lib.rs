//! The storage of one node: versioned objects that are durable and checked for damage.
//!
//! The server calls this crate whenever a request, a repair or a partition transfer reads or writes the local replica
//! of a key. Start reading at [`store::Store`], then follow a write through `store/write.rs`. The store's invariants
//! are listed in [`store`].
//!
//! - [`versions`]: dots, causal contexts, objects with siblings, their encoding, and the rules by which a row changes.
//!   It does no I/O.
//! - [`index`]: the entries that an object has in a secondary index, and whether it matches a query. It does no I/O.
//! - [`engine`]: an ordered, durable map of bytes, on disk or in memory.
//! - [`store`]: keeps the node's objects in the engine. It adds atomic read-modify-write for each key, storage
//!   instances, Merkle trees, and recovery from damage.
//!
//! # Code map
//! Paths are relative to `src/store/`.
//!
//! - `write.rs` applies a client's write under the key's lock, and `merge.rs` a write from another node. `facts.rs`
//!   gives the rules in `versions` what they need from the node: the time, new dots and the stable context.
//! - `scan.rs` reads keys, and `list.rs` lists them.
//! - `partitions/fence.rs` and `buckets/generations.rs` reject writes for an outdated topology or bucket mode.
//! - For linearizable buckets, `register.rs` serves writes, `rounds.rs` keeps promises and leases, and `intents.rs`
//!   finds the intents of transactions.
//! - Each write also updates the indexes (`indexes/entries.rs`), the change feed (`feed.rs`), the sizes for quotas
//!   (`buckets/sizes.rs`) and the watches (`rows/observer.rs`).
//! - `hints.rs` stores hints, and `reclaim/reap.rs` removes deleted and expired rows.
//! - At startup, `directory/migration.rs` migrates format 1, `partitions/flushed_trees.rs` restores the Merkle trees,
//!   and `recovery/quarantine.rs` salvages a damaged engine. `directory/old_disks.rs` reads a stopped node for a
//!   restore.

pub mod store;

pub use rondo_storage_engine as engine;
pub use rondo_storage_versions as versions;
pub use versions::{Key, index, key};
