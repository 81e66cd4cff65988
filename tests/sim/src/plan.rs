//! What a seed draws before a run.

pub mod faults;
pub mod geography;
pub mod incidents;
pub mod kinds;
pub mod members;
pub(crate) mod setup;
