//! Storage of one node: versioned objects that are durable and checked for damage.
//!
//! - [`versions`]: dots, causal contexts, objects with siblings, their encoding, and the rules by which a row changes. No I/O.
//! - [`index`]: what an object has in an index of JSON fields, and whether it is a hit of a search. No I/O.
//! - [`engine`]: an ordered, durable map of bytes, on disk or in memory.
//! - [`store`]: the node's objects on top of both: atomic read-modify-write per key, instance ids, digests, quarantine.

pub mod store;

pub use rondo_storage_engine as engine;
pub use rondo_storage_versions as versions;
pub use versions::{Key, index, key};
