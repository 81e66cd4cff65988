//! Simulates whole clusters of the real machines in one thread, under virtual time.
//!
//! A cluster has three to nine [`node`]s. Each drives the machines of the coordinator, the membership and anti-entropy,
//! and a store over the engine in memory. It carries out their actions in the same order as the server. [`client`]s
//! send requests. The [`network`] and the disks fail as often as the seed has drawn ([`fault_plan`]). Then everything
//! heals, and the checkers judge the [`invariants`] from the [`history`] and the contents of the disks. The same seed
//! gives the same run, event by event ([`trace`]).
//!
//! The cluster decides on its own [`topology`]. In some setups an operator changes the [`members`], and partitions change
//! hands while requests go on ([`member_plan`]).
//!
//! A [`mutant`] is a deliberate defect of the driver. The checker of the invariant that it breaks must find it.

pub mod client;
pub mod clock;
pub mod fault_plan;
pub mod faults;
pub mod history;
pub mod invariants;
pub mod many;
pub mod member_plan;
pub mod members;
pub mod mutant;
pub mod network;
pub mod node;
pub mod registers;
pub mod regression_seeds;
pub mod run;
pub mod setup;
pub mod topology;
pub mod trace;
pub mod upgrades;
pub mod world;

pub use mutant::Mutant;
pub use rondo_ring::Random;
pub use run::{Kind, Report, run};
