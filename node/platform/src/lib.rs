//! What only Linux has, with a fallback for other Unix systems. The other crates use only what Linux and macOS share;
//! `tests/tests/tidy` and `make macos` check that.
//!
//! Both modules have the same items, and pass the same tests on Linux. [`mod@file`] is the same on all Unix systems.
//! The Rust client uses it, so this crate also compiles elsewhere, without the parts that need Unix.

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
    /// Above this, the system slows the process down.
    pub soft: Option<u64>,
}

/// The memory that a process has in RAM, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resident {
    /// All of it.
    pub total: u64,
    /// The part that belongs to no file.
    pub anonymous: u64,
}
