//! Tests of simulated clusters.

mod advice;
mod aftermath;
mod busy_keys;
mod circles;
mod conditions;
mod contract;
mod conversions;
mod dense;
mod distance;
mod followers;
mod growth;
mod late_reads;
mod maintenance;
mod mutants;
mod narrow_paths;
mod panics;
mod quotas;
mod restores;
mod scenes;
mod seeds;
mod sick_nodes;
mod status;
mod transactions;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
