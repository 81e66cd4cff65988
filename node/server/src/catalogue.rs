//! Bucket properties and access tokens, as this node applies them.
//!
//! The catalogue is a map from names to text, on which the voters decide. It has one *entry* for each bucket with
//! properties, one for each access token, and one for the defaults. The membership task calls this module whenever the
//! entries change, and requests look up the parsed results.
//!
//! - `buckets.rs` has the properties in force, and `access.rs` has the tokens.
//! - `defaults.rs` says what a bucket inherits, and `quorums.rs` which replicas and quorums it has.
//! - `amendments.rs` keeps revocations and the like in force if the voters are restored from old disks.
//! - `gaps.rs` decides whether a loss of data breaks a bucket's change feed.

pub(crate) mod access;
pub(crate) mod amendments;
pub(crate) mod buckets;
pub(crate) mod defaults;
pub(crate) mod error;
pub(crate) mod gaps;
pub(crate) mod quorums;
