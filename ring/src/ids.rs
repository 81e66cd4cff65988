//! The identifiers and counts that all crates share: node ids, tokens, partitions, N and epochs.
//!
//! A key hashes to a [`Token`], and the token's leading bits are its [`PartitionId`]. Q stands for the number of
//! partitions. The counts check their range when they are created or deserialised, so other code need not.
//!
//! An `Epoch` numbers the successive topologies, so that nodes can tell which of two is newer.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::Xxh3;

use crate::key_group::KeyGroup;
use crate::layout::LayoutError;

/// Identity of a node, created once with its data directory and independent of its address. Shown as 32 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u128);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not 32 hex digits.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("a node id is 32 hex digits, not {0:?}")]
pub struct NodeIdError(String);

impl FromStr for NodeId {
    type Err = NodeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_32_hex_digits = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
        match u128::from_str_radix(text, 16) {
            Ok(id) if is_32_hex_digits => Ok(Self(id)),
            _ => Err(NodeIdError(text.into())),
        }
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A position on the ring: the xxh3-64 hash of bucket, a zero byte and key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Token(pub u64);

impl Token {
    /// The upper 14 bits, which are enough to select the partition for every Q.
    const PARTITION_BITS: u64 = !(u64::MAX >> PartitionCount::MAX.trailing_zeros());

    /// The token of a key in a bucket.
    ///
    /// If the key has a [group](KeyGroup), the upper 14 bits come from the hash of the group's name, so all keys of the
    /// group are in one partition. The other bits still come from the whole key. They keep the group's keys apart in
    /// locks, Merkle leaves and the pages of backups.
    pub fn of(bucket: &[u8], key: &[u8]) -> Self {
        let key_hash = Self::hash(bucket, key);
        if !bucket.ends_with(KeyGroup::SUFFIX.as_bytes()) {
            return key_hash;
        }

        // A key without a slash is the name of its own group.
        let Some(group_end) = key.iter().position(|&byte| char::from(byte) == KeyGroup::SEPARATOR) else {
            return key_hash;
        };

        let group_hash = Self::hash(bucket, &key[..group_end]);
        Self((group_hash.0 & Self::PARTITION_BITS) | (key_hash.0 & !Self::PARTITION_BITS))
    }

    fn hash(bucket: &[u8], key: &[u8]) -> Self {
        let mut hasher = Xxh3::new();
        hasher.update(bucket);
        hasher.update(&[0]);
        hasher.update(key);
        Self(hasher.digest())
    }
}

/// One of the Q equal slices of the token space, 0 … Q−1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId(pub u16);

/// Q, the number of partitions: a power of two from 1 to 16,384, fixed when the cluster is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct PartitionCount(u16);

impl PartitionCount {
    /// The maximum number of partitions.
    pub const MAX: u16 = 16_384;

    /// Returns an error unless `partitions` is a power of two from 1 to 16,384.
    pub fn new(partitions: u16) -> Result<Self, LayoutError> {
        if partitions.is_power_of_two() && partitions <= Self::MAX {
            Ok(Self(partitions))
        } else {
            Err(LayoutError::PartitionCount(partitions))
        }
    }

    /// Q as a number.
    pub fn get(self) -> u16 {
        self.0
    }

    /// All partitions, in ascending order.
    pub fn all(self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..self.0).map(PartitionId)
    }

    /// The partition of a token: its leading log2 Q bits.
    pub fn partition_of(self, token: Token) -> PartitionId {
        let partition_bits = self.0.trailing_zeros();

        // With Q = 1, the shift would be by all 64 bits, and the only partition is 0.
        let partition = token.0.checked_shr(u64::BITS - partition_bits).unwrap_or(0);
        PartitionId(partition as u16)
    }

    /// The first and the last token of a partition, both inclusive.
    pub fn tokens(self, partition: PartitionId) -> (Token, Token) {
        let partition_bits = self.0.trailing_zeros();
        let first = u64::from(partition.0).checked_shl(u64::BITS - partition_bits).unwrap_or(0);
        let last = first | (u64::MAX >> partition_bits);
        (Token(first), Token(last))
    }
}

impl TryFrom<u16> for PartitionCount {
    type Error = LayoutError;

    fn try_from(partitions: u16) -> Result<Self, Self::Error> {
        Self::new(partitions)
    }
}

impl From<PartitionCount> for u16 {
    fn from(partitions: PartitionCount) -> Self {
        partitions.get()
    }
}

/// N, the number of replicas of a key: 1 to 9.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Hash)]
#[serde(try_from = "u8", into = "u8")]
pub struct ReplicationFactor(u8);

impl ReplicationFactor {
    /// The maximum N.
    pub const MAX: u8 = 9;
    /// The maximum N below the cluster version [`NINE_COPIES`](crate::ClusterVersion::NINE_COPIES).
    pub const EARLIER_MAX: u8 = 7;

    /// Returns an error unless `n` is 1 to 9.
    pub fn new(n: u8) -> Result<Self, LayoutError> {
        if (1..=Self::MAX).contains(&n) { Ok(Self(n)) } else { Err(LayoutError::ReplicationFactor(n)) }
    }

    /// Every N, in ascending order.
    pub fn all() -> impl Iterator<Item = Self> {
        (1..=Self::MAX).map(Self)
    }

    /// N as a number.
    pub fn get(self) -> u8 {
        self.0
    }
}

impl TryFrom<u8> for ReplicationFactor {
    type Error = LayoutError;

    fn try_from(n: u8) -> Result<Self, Self::Error> {
        Self::new(n)
    }
}

impl From<ReplicationFactor> for u8 {
    fn from(n: ReplicationFactor) -> Self {
        n.get()
    }
}

/// The number of a topology or a layout. A higher number replaces a lower one.
///
/// The lower 48 bits of a topology's epoch are its *version*, which each decision of the voters raises by one. The
/// upper 16 bits count *recoveries*, in which a cluster continues without a decision of its voters, for example because
/// most of them are lost. A cluster is bootstrapped with recovery 0 and version 1, so its first epoch is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Epoch(pub u64);

impl Epoch {
    const VERSION_BITS: u32 = 48;
    const VERSION_MAX: u64 = (1 << Self::VERSION_BITS) - 1;

    /// An epoch above that of every topology. A client request carries the epoch with which its replicas were chosen,
    /// and a replica refuses it if that is too old. Hint deliveries, repairs and copies of partitions carry `ANY`, so
    /// that they are never refused for this reason.
    pub const ANY: Self = Self(u64::MAX);

    /// Returns `None` unless the version is 1 to 2^48 − 1.
    pub fn new(recovery: u16, version: u64) -> Option<Self> {
        if !(1..=Self::VERSION_MAX).contains(&version) {
            return None;
        }

        Some(Self((u64::from(recovery) << Self::VERSION_BITS) | version))
    }

    /// The number of recoveries before this topology.
    pub fn recovery(self) -> u16 {
        (self.0 >> Self::VERSION_BITS) as u16
    }

    /// The number of decisions up to this topology.
    pub fn version(self) -> u64 {
        self.0 & Self::VERSION_MAX
    }

    /// The epoch after the next decision. `None` if there is no higher version.
    pub fn next_version(self) -> Option<Self> {
        Self::new(self.recovery(), self.version() + 1)
    }

    /// The number of a layout that replaces the one with this number.
    pub(crate) fn next_layout(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The epoch after a recovery. It is above every epoch that the voters can reach without a recovery.
    pub fn next_recovery(self) -> Option<Self> {
        let recovery = self.recovery().checked_add(1)?;
        Self::new(recovery, self.version() + 1)
    }
}
