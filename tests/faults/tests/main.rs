//! Tests of the binary that look into its files or use the checkers of the simulator. They are one program, so that those
//! that wait run side by side.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

mod faults;
mod upgrade;
