//! Tests of simulated clusters.

mod fallbacks;
mod growth;
mod moving;
mod mutants;
mod reaping;
mod registers;
mod restored;
mod search;
mod seeds;
mod upgrading;
