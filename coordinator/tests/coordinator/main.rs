//! Tests of the machines of requests.

mod clusters;
mod driven;
mod list;
mod machines;
mod messages;
mod pbs;
mod sloppy;
mod stores;
mod transactions;
