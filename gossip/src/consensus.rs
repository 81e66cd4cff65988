//! The cluster's consensus: the metadata that a majority of the voters decides.
//!
//! [`decisions`] is a chain of Paxos decisions, each of which replaces one value with the next. A cluster has two such
//! chains: one for its topology, and one for its [`catalogue`] of bucket properties and access tokens.

pub mod catalogue;
pub mod decisions;
