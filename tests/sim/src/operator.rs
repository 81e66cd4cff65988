//! The operator, who changes the cluster while the clients use it.

pub(crate) mod advice;
pub mod catalogue;
pub mod long_cuts;
mod members;
pub mod recovery;
mod regions;
pub mod upgrades;
