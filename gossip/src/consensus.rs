//! What a majority of the voters decides: the topology, and the catalogue of buckets and tokens.

pub mod catalogue;
pub mod decisions;
