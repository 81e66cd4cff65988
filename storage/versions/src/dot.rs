//! Defines the dot, the unique id of a client's write, and the id of the storage instance that issues it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The id of a storage instance: 64 random bits, made with a data directory. A directory gets a new id when it may lack
/// writes that its node once acknowledged. Displayed as 16 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ActorId(pub u64);

impl ActorId {
    /// The actor of all versions in linearizable buckets ([`register`](super::register)). No storage instance has this id.
    pub const REGISTER: Self = Self(0);
}

impl fmt::Display for ActorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for ActorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The unique id of one write: the storage instance that coordinated it, and a counter.
///
/// The counter is close to the time of the write in µs, but always above every counter that the instance has used for
/// the key. So no dot is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The storage instance that coordinated the write.
    pub actor: ActorId,
    /// The counter of the write, above 0.
    pub counter: u64,
}
