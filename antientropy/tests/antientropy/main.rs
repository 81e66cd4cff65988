//! Tests of repairs, handoff and transfers.

mod handoff;
mod moves;
mod refill;
mod rounds;
mod transfer;
mod world;
