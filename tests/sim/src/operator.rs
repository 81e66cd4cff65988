//! The operator, who changes the cluster while the clients use it.

pub mod catalogue;
mod members;
pub mod recovery;
pub mod upgrades;
