//! Simulates whole clusters of real nodes on one thread, under virtual time.
//!
//! Each node is the server of the product, with its connections to peers, its store and its data directory. Only its host is
//! simulated: the scheduler, the clocks, the network and the engine. The clients of the reference model send it HTTP, and the
//! others call it as its HTTP server does.
//!
//! One of the [`kinds`] of run draws a [`Setup`] from a seed, with a [`plan`] of faults and of changes. The [`clients`] and the
//! [`operator`] act on the cluster. After the faults everything heals, and the checkers judge the [`invariants`] from the
//! [`history`] and the contents of the disks. The same seed gives the same run, event by event. All that they let
//! pass is among the [`exclusions`].
//!
//! A [mutant](rondo_simulation::mutant) is a deliberate defect. The checker of the invariant that it breaks must find it.
//!
//! # Code map
//! `src/run.rs` is one run, from bootstrap to the checks. `src/world.rs` keeps virtual time, `src/world/process.rs`
//! starts and ends nodes, and `src/clients/contract.rs` drives the clients of the reference model.

pub mod clients;
pub mod exclusions;
pub mod history;
pub mod invariants;
pub mod operator;
pub mod plan;
mod run;
mod world;

pub use plan::kinds;
pub use plan::setup::{BucketPlan, Setup};
pub use rondo_ring::Random;
pub use run::{
    Report, advised, aftermath, busy_keys, conditions, conversions, crowds, deaths, groups, handover, late_reads,
    maintenance, many, narrow_paths, pairs, panics, quotas, rankings, restores, run, sickness, sizes, slow_link,
    slowness, snapshots, starvation, status,
};
