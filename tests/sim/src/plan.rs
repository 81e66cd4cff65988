//! What a seed draws before a run.

pub mod faults;
pub mod geography;
pub(crate) mod groups;
pub mod incidents;
pub mod kinds;
pub mod members;
mod resizing;
pub(crate) mod setup;
pub mod transactions;
