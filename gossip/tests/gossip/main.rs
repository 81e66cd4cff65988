//! Tests of membership.

mod bootstrap;
mod catalogue;
mod decisions;
mod join;
mod simulation;
mod upgrade;
