//! Tests real nodes on disks that fail, hang, and lose what was not synced.
//!
//! A [`case::Case`] is one run of the program under test. Clients write, overwrite and delete, and record the answers.
//! Meanwhile the n-th call of one class has a fault, or the run ends there. The classes come from a run without faults,
//! so they include the calls of libraries. After every run these invariants must hold:
//!
//! - **I1** Every acknowledged write and delete is there, also if the process ends at any later moment.
//! - **I2** No healthy data is set aside.
//! - **I3** An answer takes less than five seconds, and the program serves again as soon as the disk works. Otherwise
//!   the program ends and logs the reason.
//! - **I4** The program starts again, twice.
//!
//! The model is `SQLite`'s anomaly testing (sqlite.org/testing.html).
//!
//! # Code map
//! `src/sweep.rs` chooses the calls that fail, and `src/verdict.rs` checks what a run has left on disk.

pub mod case;
pub mod clock;
mod content;
pub mod ends;
mod files;
pub mod history;
pub mod lab;
mod load;
pub mod record;
pub mod remains;
pub mod report;
mod self_test;
mod server;
mod spoil;
pub mod sweep;
pub mod verdict;
