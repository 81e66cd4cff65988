//! The calls to the operating system that only Linux has, with a fallback for other Unix systems. All other crates use
//! only what Linux and macOS share; `tests/tests/tidy` and `make macos` check that.
//!
//! Start with `linux.rs`. `portable.rs` is the fallback: it has the same items, and passes the same tests on Linux.
//! This file exports one of the two. The feature `portable` selects the fallback on Linux too, for testing.
//!
//! [`mod@file`] replaces files atomically, in the same way on all Unix systems. The Rust client uses it, so this crate
//! also compiles on other systems, without the parts that need Unix.

pub mod file;
#[cfg(all(target_os = "linux", any(test, not(feature = "portable"))))]
mod linux;
#[cfg(all(unix, any(test, feature = "portable", not(target_os = "linux"))))]
mod portable;
#[cfg(test)]
mod tests;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(all(unix, any(feature = "portable", not(target_os = "linux"))))]
pub use portable::*;

/// The memory that a process may use, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// The limit of its container or service, or the machine's memory if that is less.
    pub hard: u64,
    /// The usage above which the system slows the process down, if such a limit is set.
    pub soft: Option<u64>,
}

/// The memory that a process has in RAM, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resident {
    /// The whole resident set.
    pub total: u64,
    /// The part that is not backed by a file, such as the heap and the stacks.
    pub anonymous: u64,
}
