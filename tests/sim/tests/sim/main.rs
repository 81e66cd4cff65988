//! Tests of simulated clusters.

mod advice;
mod circles;
mod contract;
mod dense;
mod distance;
mod growth;
mod mutants;
mod scenes;
mod seeds;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
