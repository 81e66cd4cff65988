//! Tests of simulated clusters.

mod growth;
mod mutants;
mod scenes;
mod seeds;
