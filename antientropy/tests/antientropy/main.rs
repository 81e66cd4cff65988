//! Tests of repairs, handoff and transfers.

mod distance;
mod failures;
mod forgotten;
mod handoff;
mod moves;
mod refill;
mod rounds;
mod shedding;
mod transfer;
mod world;
