//! The keys that a watch depends on: those of a whole bucket, or only those in one of its partitions.
//!
//! The watch of a group can use the smaller scope, so that it needs only the replicas of the group's partition.
//! `groups.rs` makes that choice.

use std::fmt;

use rondo_ring::{PartitionCount, PartitionId, Token};

/// A bucket, or one partition of it.
///
/// Requests to other nodes carry it as text: `BUCKET`, or `BUCKET/FIRST-LAST` with the partition's tokens in
/// hexadecimal. Only a grouped bucket has scopes of one partition, so all members understand the second form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchScope {
    pub(super) bucket: String,
    /// The first and the last token of the partition. `None` for a whole bucket.
    tokens: Option<(Token, Token)>,
    /// Whether the watch does without the bucket's change feed, because too few replicas are up. This is not part of
    /// the text.
    pub(super) is_provisional: bool,
}

impl WatchScope {
    pub(super) fn whole(bucket: &str) -> Self {
        Self { bucket: bucket.into(), tokens: None, is_provisional: false }
    }

    /// The scope of the partition that contains a token.
    pub(super) fn around(bucket: &str, token: Token, partitions: PartitionCount) -> Self {
        let partition = partitions.partition_of(token);
        Self { tokens: Some(partitions.tokens(partition)), ..Self::whole(bucket) }
    }

    pub(super) fn provisional(self) -> Self {
        Self { is_provisional: true, ..self }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let Some((bucket, tokens)) = text.split_once('/') else { return Some(Self::whole(text)) };

        let (first, last) = tokens.split_once('-')?;
        let first = Token(u64::from_str_radix(first, 16).ok()?);
        let last = Token(u64::from_str_radix(last, 16).ok()?);
        Some(Self { tokens: Some((first, last)), ..Self::whole(bucket) })
    }

    /// The partition, or `None` for a whole bucket.
    pub(super) fn partition(&self, partitions: PartitionCount) -> Option<PartitionId> {
        self.tokens.map(|(first, _)| partitions.partition_of(first))
    }

    pub(super) fn is_whole(&self) -> bool {
        self.tokens.is_none()
    }

    /// Whether a key of the bucket is in the scope.
    pub(super) fn has(&self, key: &str) -> bool {
        let Some((first, last)) = self.tokens else { return true };

        let token = Token::of(self.bucket.as_bytes(), key.as_bytes());
        (first..=last).contains(&token)
    }
}

impl fmt::Display for WatchScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.tokens {
            Some((first, last)) => write!(f, "{}/{:x}-{:x}", self.bucket, first.0, last.0),
            None => f.write_str(&self.bucket),
        }
    }
}
