//! How far a listing, or one replica's part in it, has come.
//!
//! A listing runs through the keys in ascending or descending order. [`Position`] hides the difference, so that the
//! other files can compare progress with `<` and `>`. In a query of an index, the "keys" here are positions in that
//! index.

use std::cmp::Reverse;

use rondo_storage::engine::Order;

/// A position among the keys. Later positions are greater, in both orders.
///
/// One listing uses either `UpTo` or `DownTo`, so the two are never compared with each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Position {
    /// Before the first key.
    Start,
    /// Up to and including this key.
    UpTo(String),
    /// Down to and including this key.
    DownTo(Reverse<String>),
    /// After the last key.
    End,
}

impl Position {
    /// The position just after a key.
    pub(super) fn after(key: String, order: Order) -> Self {
        match order {
            Order::Ascending => Self::UpTo(key),
            Order::Descending => Self::DownTo(Reverse(key)),
        }
    }

    /// The last key before this position, as a cursor names it.
    pub(super) fn key(&self) -> Option<&str> {
        match self {
            Self::UpTo(key) | Self::DownTo(Reverse(key)) => Some(key),
            Self::Start | Self::End => None,
        }
    }

    /// Returns true if the key is not beyond this position.
    pub(super) fn covers(&self, key: &str) -> bool {
        match self {
            Self::Start => false,
            Self::UpTo(through) => key <= through.as_str(),
            Self::DownTo(Reverse(through)) => key >= through.as_str(),
            Self::End => true,
        }
    }
}
