//! Tests of the checker.

mod planted;
mod random;
mod speed;
mod support;
mod transactions;
