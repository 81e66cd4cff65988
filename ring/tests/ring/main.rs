//! Tests of the ring.

mod capacity;
mod common;
mod fewest_copies;
mod figure_8;
mod invariants;
mod moves;
mod stored;
mod tokens;
mod topology;
mod view;
