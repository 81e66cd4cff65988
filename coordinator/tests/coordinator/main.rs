//! Tests of the machines of requests.

mod list;
mod machines;
mod messages;
mod pbs;
mod sim;
mod simulation;
mod sloppy;
mod stores;
