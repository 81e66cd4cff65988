//! Finds the group of a key in a grouped bucket (docs/internals/listings.md#groups).
//!
//! [`Token::of`] puts all keys of a group into the same partition. A listing within one group therefore asks only the
//! replicas of that partition, instead of the whole cluster.

use crate::ids::{PartitionCount, PartitionId, Token};

/// The keys of a grouped bucket that are equal up to their first slash. A key without a slash names its own group, so
/// `room42` and `room42/0001` are together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyGroup<'a> {
    bucket: &'a str,
    name: &'a str,
}

impl<'a> KeyGroup<'a> {
    /// A bucket is grouped if its name ends with this suffix. Because the name alone decides, no node needs the
    /// catalogue to find a key.
    pub const SUFFIX: &'static str = "~grouped";
    /// Separates the group's name from the rest of a key.
    pub const SEPARATOR: char = '/';

    /// Whether the keys of this bucket have groups.
    pub fn applies_to(bucket: &str) -> bool {
        bucket.ends_with(Self::SUFFIX)
    }

    /// The group of a key. `None` if the bucket has no groups.
    pub fn of_key(bucket: &'a str, key: &'a str) -> Option<Self> {
        if !Self::applies_to(bucket) {
            return None;
        }

        let name = key.split_once(Self::SEPARATOR).map_or(key, |(name, _)| name);
        Some(Self { bucket, name })
    }

    /// The group of all keys with this prefix. `None` if the bucket has no groups, or if the keys can be in several.
    pub fn of_prefix(bucket: &'a str, prefix: &'a str) -> Option<Self> {
        let group = Self::of_key(bucket, prefix)?;

        // Without its slash, the prefix `room4` would also match the keys of the group `room42`.
        let includes_separator = group.name.len() < prefix.len();
        includes_separator.then_some(group)
    }

    /// The name, without the slash.
    pub fn name(self) -> &'a str {
        self.name
    }

    /// The token of the key that has the group's name. It selects the group's partition for every Q.
    pub fn token(self) -> Token {
        Token::of(self.bucket.as_bytes(), self.name.as_bytes())
    }

    /// The partition of all the group's keys, in a ring with this number of partitions.
    pub fn partition(self, of: PartitionCount) -> PartitionId {
        of.partition_of(self.token())
    }
}
