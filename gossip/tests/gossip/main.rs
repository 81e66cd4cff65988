//! Tests of membership.

mod bootstrap;
mod decisions;
mod join;
mod simulation;
mod upgrade;
