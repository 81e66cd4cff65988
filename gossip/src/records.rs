//! The data that gossip spreads between nodes.
//!
//! | file | content |
//! |---|---|
//! | `records/node_info.rs` | the *record* that each node publishes about itself, such as its address |
//! | `records/update.rs` | a piece of news about a member: its record, or that other nodes cannot reach it |
//! | `records/registry.rs` | bucket properties and access tokens, in a cluster that has no catalogue yet |
//! | `records/summary.rs` | the hashes by which two nodes find out where their tables differ |
//! | `records/compact.rs` | a short encoding of node ids in messages |

pub(crate) mod compact;
pub mod node_info;
pub mod registry;
pub(crate) mod summary;
pub mod update;
