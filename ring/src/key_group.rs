//! Groups: keys that share a partition, so that a listing among them asks only its replicas
//! (docs/decisions/0100-groups.md).

use crate::ids::{PartitionCount, PartitionId, Token};

/// The keys of a grouped bucket that are equal up to their first slash. A key without a slash names its own group, so
/// `room42` and `room42/0001` are together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyGroup<'a> {
    bucket: &'a str,
    name: &'a str,
}

impl<'a> KeyGroup<'a> {
    /// The end of the name of a grouped bucket. The name decides, so that no node needs the catalogue to find a key.
    pub const SUFFIX: &'static str = "~grouped";
    /// Ends the group in a key.
    pub const SEPARATOR: char = '/';

    /// Whether the keys of this bucket have groups.
    pub fn applies_to(bucket: &str) -> bool {
        bucket.ends_with(Self::SUFFIX)
    }

    /// The group of a key. `None` if the bucket has no groups.
    pub fn of_key(bucket: &'a str, key: &'a str) -> Option<Self> {
        let name = || key.split_once(Self::SEPARATOR).map_or(key, |(name, _)| name);
        Self::applies_to(bucket).then(|| Self { bucket, name: name() })
    }

    /// The group of all keys with this prefix, if they have the same one.
    pub fn of_prefix(bucket: &'a str, prefix: &'a str) -> Option<Self> {
        Self::of_key(bucket, prefix).filter(|group| group.name.len() < prefix.len())
    }

    /// The name, without the slash.
    pub fn name(self) -> &'a str {
        self.name
    }

    /// The token of the key that has the group's name. It selects the group's partition for every Q.
    pub fn token(self) -> Token {
        Token::of(self.bucket.as_bytes(), self.name.as_bytes())
    }

    /// The partition of all its keys.
    pub fn partition(self, of: PartitionCount) -> PartitionId {
        of.partition_of(self.token())
    }
}
