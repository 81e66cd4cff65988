//! Defines a bucket's generation, which keeps the data from before a change of its mode apart from later data.

use serde::{Deserialize, Serialize};

/// A number that rises whenever a bucket changes its mode. Every object has the generation in which it was written, on
/// disk and between nodes. Versions and contexts of different generations never meet in one object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation(pub u32);

impl Generation {
    /// The generation with which every bucket begins.
    pub const FIRST: Self = Self(0);

    /// The generation of a valid envelope. Only its first bytes are read.
    pub fn of(envelope: &[u8]) -> Self {
        super::envelope::generation_of(envelope)
    }

    /// The lowest generation after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}
