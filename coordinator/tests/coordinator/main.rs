//! Tests of the machines of requests.

mod clusters;
mod list;
mod machines;
mod messages;
mod pbs;
mod sloppy;
mod stores;
