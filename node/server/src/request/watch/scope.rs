//! The keys that a watch depends on: those of a bucket, or only those in one of its partitions.

use std::fmt;

use rondo_ring::{PartitionCount, PartitionId, Token};

/// As text, it is the name in a question for changes. Only a grouped bucket has scopes of one partition, so all members know
/// that form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    pub(super) bucket: String,
    /// The first and the last token of the partition.
    tokens: Option<(Token, Token)>,
    /// Whether the watch does without the kept changes of the bucket, because too few replicas are up. It does not travel.
    pub(super) is_provisional: bool,
}

impl Scope {
    pub(super) fn whole(bucket: &str) -> Self {
        Self { bucket: bucket.into(), tokens: None, is_provisional: false }
    }

    /// The partition of a token.
    pub(super) fn around(bucket: &str, token: Token, of: PartitionCount) -> Self {
        Self { tokens: Some(of.tokens(of.partition_of(token))), ..Self::whole(bucket) }
    }

    pub(super) fn provisional(self) -> Self {
        Self { is_provisional: true, ..self }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let Some((bucket, tokens)) = text.split_once('/') else { return Some(Self::whole(text)) };
        let token = |digits| u64::from_str_radix(digits, 16).ok().map(Token);
        let (first, last) = tokens.split_once('-')?;
        Some(Self { tokens: Some((token(first)?, token(last)?)), ..Self::whole(bucket) })
    }

    /// `None` for a whole bucket.
    pub(super) fn partition(&self, of: PartitionCount) -> Option<PartitionId> {
        self.tokens.map(|(first, _)| of.partition_of(first))
    }

    pub(super) fn is_whole(&self) -> bool {
        self.tokens.is_none()
    }

    pub(super) fn has(&self, key: &str) -> bool {
        let token = || Token::of(self.bucket.as_bytes(), key.as_bytes());
        self.tokens.is_none_or(|(first, last)| (first..=last).contains(&token()))
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.tokens {
            Some((first, last)) => write!(f, "{}/{:x}-{:x}", self.bucket, first.0, last.0),
            None => f.write_str(&self.bucket),
        }
    }
}
