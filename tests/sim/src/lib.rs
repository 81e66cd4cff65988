//! Simulates whole clusters of real nodes on one thread, under virtual time.
//!
//! Each node is the server of the product, with its connections to peers, its store and its data directory. Only its host is
//! simulated: the scheduler, the clocks, the network and the engine. Clients call it as its HTTP server does.
//!
//! One of the [`kinds`] of run draws a [`Setup`] from a seed, with a [`fault_plan`] and a [`member_plan`]. After the faults
//! everything heals, and the checkers judge the [`invariants`] from the [`history`] and the contents of the disks. The same
//! seed gives the same run, event by event.
//!
//! A [mutant](rondo_ring::simulation::mutant) is a deliberate defect. The checker of the invariant that it breaks must find it.

pub mod catalogue;
mod client;
mod clock;
mod coverage;
mod disk;
pub mod documents;
mod facts;
pub mod fault_plan;
mod faults;
pub mod history;
pub mod invariants;
pub mod kinds;
mod machine;
pub mod many;
pub mod member_plan;
mod members;
pub mod modes;
mod network;
mod process;
pub mod recovery;
pub mod registers;
mod run;
mod setup;
mod tap;
mod tasks;
mod topology;
mod trace;
pub mod upgrades;
pub mod watchers;
mod world;

pub use rondo_ring::Random;
pub use run::{Report, run};
pub use setup::{BucketPlan, Setup};
