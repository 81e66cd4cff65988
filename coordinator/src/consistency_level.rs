//! R and W as requests and buckets give them: a number or a word.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use rondo_ring::ReplicationFactor;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The word for [`RequestedLevel::Strong`](crate::RequestedLevel::Strong).
pub(crate) const STRONG: &str = "strong";

/// The number of replicas that must vote (R) or acknowledge (W). Its order is only for sorting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConsistencyLevel {
    /// This number of the N replicas, from 1 to N.
    Count(u8),
    /// One replica.
    One,
    /// A majority of N.
    #[default]
    Quorum,
    /// All N replicas.
    All,
    /// A majority of the replicas in the client's [site](crate::sites), or a majority of N if that site has no replicas.
    LocalQuorum,
    /// A majority of the replicas in every site that has replicas. Only for W.
    EachQuorum,
}

/// Whether a choice is used as R or W.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LevelUse {
    /// R, for reads.
    Read,
    /// W, for writes.
    Write,
}

/// A value that is not allowed as R or W.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("{value:?} is not allowed; allowed: {allowed}")]
pub struct ConsistencyLevelError {
    /// The value as it was given, cut to 100 characters.
    pub value: String,
    /// The allowed values, as text for people.
    pub allowed: String,
}

impl ConsistencyLevel {
    const NAMES: [(&str, Self); 5] = [
        ("one", Self::One),
        ("quorum", Self::Quorum),
        ("all", Self::All),
        ("local-quorum", Self::LocalQuorum),
        ("each-quorum", Self::EachQuorum),
    ];

    /// Returns the choice if it is valid for this N and this use.
    pub fn check(self, n: ReplicationFactor, usage: LevelUse) -> Result<Self, ConsistencyLevelError> {
        let fits = match self {
            Self::Count(count) => (1..=n.get()).contains(&count),
            Self::EachQuorum => usage == LevelUse::Write,
            _ => true,
        };
        let refused = || ConsistencyLevelError { value: self.to_string(), allowed: Self::allowed(n, usage) };
        if fits { Ok(self) } else { Err(refused()) }
    }

    /// Returns true if both choices need the same number of replicas in any layout: `one` equals 1, `all` equals N.
    pub fn is_equivalent(self, other: Self, n: ReplicationFactor) -> bool {
        self == other || self.count(n).is_some_and(|count| other.count(n) == Some(count))
    }

    /// Returns true if the choice counts the replicas by their sites.
    pub fn is_regional(self) -> bool {
        matches!(self, Self::LocalQuorum | Self::EachQuorum)
    }

    /// Raises an R to a majority. If writes have a regional `w`, a majority of the client's site meets them.
    #[must_use]
    pub fn at_least_quorum(self, n: ReplicationFactor, w: Self) -> Self {
        match self.count(n).cmp(&Self::Quorum.count(n)) {
            Ordering::Greater => self,
            Ordering::Less if w.is_regional() => Self::LocalQuorum,
            Ordering::Less | Ordering::Equal => Self::Quorum,
        }
    }

    /// Returns the choice that means the same for replicas with another N, while a bucket is resized to `n`. Two choices with
    /// R + W > `n` then meet in every set of replicas.
    #[must_use]
    pub fn for_any_n(self, n: ReplicationFactor) -> Self {
        match (self, self.count(n)) {
            (Self::Count(_) | Self::One, Some(count)) if count > n.get() / 2 + 1 => Self::All,
            (Self::Count(_) | Self::One, Some(count)) if 2 * count >= n.get() => Self::Quorum,
            _ => self,
        }
    }

    /// Returns the number of replicas, or `None` if it depends on sites.
    pub fn count(self, n: ReplicationFactor) -> Option<u8> {
        match self {
            Self::Count(count) => Some(count),
            Self::One => Some(1),
            Self::Quorum => Some(n.get() / 2 + 1),
            Self::All => Some(n.get()),
            Self::LocalQuorum | Self::EachQuorum => None,
        }
    }

    /// Describes the allowed values, as text for people.
    pub fn allowed(n: ReplicationFactor, usage: LevelUse) -> String {
        let words = Self::NAMES.iter().filter(|(_, level)| usage == LevelUse::Write || *level != Self::EachQuorum);
        let words: Vec<&str> = words.map(|(word, _)| *word).collect();
        let most = n.get();
        let numbers = if most == 1 { "1".into() } else { format!("1 to {most}") };
        format!("{numbers}, {}, {STRONG}", words.join(", "))
    }

    /// Encodes the choice as one byte, for the wire and for compact formats.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Count(count) => count & 0x7f,
            word => 0x80 | Self::NAMES.iter().position(|(_, w)| *w == word).unwrap_or(0) as u8,
        }
    }

    /// Decodes the choice from one byte, or returns `None` if the byte is invalid.
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        match code {
            1..=ReplicationFactor::MAX => Some(Self::Count(code)),
            _ if code & 0x80 != 0 => Self::NAMES.get(usize::from(code & 0x7f)).map(|(_, level)| *level),
            _ => None,
        }
    }
}

impl FromStr for ConsistencyLevel {
    type Err = ConsistencyLevelError;

    /// Parses a word, or a number from 1 to 9 without a sign.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let typed = rondo_text::word(text);
        let level = Self::NAMES.iter().find(|(word, _)| *word == typed).map(|(_, level)| *level);
        let number = || match typed.as_bytes() {
            [digit @ b'1'..=b'9'] => Some(Self::Count(digit - b'0')),
            _ => None,
        };
        level.or_else(number).ok_or_else(|| {
            let most = ReplicationFactor::new(ReplicationFactor::MAX).expect("the maximum is in range");
            ConsistencyLevelError { value: cut(text), allowed: Self::allowed(most, LevelUse::Write) }
        })
    }
}

impl fmt::Display for ConsistencyLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::One => f.write_str("one"),
            Self::Quorum => f.write_str("quorum"),
            Self::All => f.write_str("all"),
            Self::LocalQuorum => f.write_str("local-quorum"),
            Self::EachQuorum => f.write_str("each-quorum"),
        }
    }
}

impl Serialize for ConsistencyLevel {
    /// Writes a number or a word to JSON and TOML, and one byte to compact formats.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            _ if !serializer.is_human_readable() => serializer.serialize_u8(self.code()),
            Self::Count(count) => serializer.serialize_u8(*count),
            word => serializer.collect_str(word),
        }
    }
}

impl<'de> Deserialize<'de> for ConsistencyLevel {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return deserializer.deserialize_any(LevelVisitor);
        }
        Self::from_code(u8::deserialize(deserializer)?).ok_or_else(|| de::Error::custom("not a quorum"))
    }
}

struct LevelVisitor;

impl Visitor<'_> for LevelVisitor {
    type Value = ConsistencyLevel;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number from 1 to 9, one, quorum, all, local-quorum or each-quorum")
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<ConsistencyLevel, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<ConsistencyLevel, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<ConsistencyLevel, E> {
        text.parse().map_err(de::Error::custom)
    }
}

fn cut(text: &str) -> String {
    text.chars().take(100).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_meet_with_the_new_n_meet_with_every_n() {
        for (n, other) in ReplicationFactor::all().flat_map(|n| ReplicationFactor::all().map(move |other| (n, other))) {
            let votes = |count| ConsistencyLevel::Count(count).for_any_n(n).count(other).unwrap();
            for (r, w) in (1..=n.get()).flat_map(|r| (n.get() - r + 1..=n.get()).map(move |w| (r, w))) {
                assert!(votes(r) + votes(w) > other.get(), "R={r}, W={w} of {n:?}, with {other:?}");
            }
        }
    }

    fn n(n: u8) -> ReplicationFactor {
        ReplicationFactor::new(n).unwrap()
    }

    #[test]
    fn words_and_numbers_come_back_as_they_were_given() {
        for text in ["1", "9", "one", "quorum", "all", "local-quorum", "each-quorum"] {
            let level: ConsistencyLevel = text.parse().unwrap();
            assert_eq!(level.to_string(), text);
            assert_eq!(ConsistencyLevel::from_code(level.code()), Some(level));
            let json = serde_json::to_string(&level).unwrap();
            assert_eq!(serde_json::from_str::<ConsistencyLevel>(&json).unwrap(), level);
        }
    }

    #[test]
    fn a_word_and_its_number_mean_the_same() {
        let same = |one: &str, other: &str, of| {
            one.parse::<ConsistencyLevel>().unwrap().is_equivalent(other.parse().unwrap(), n(of))
        };
        assert!(same("one", "1", 3) && same("2", "quorum", 3) && same("all", "5", 5) && same("3", "quorum", 4));
        assert!(same("each-quorum", "each-quorum", 3) && same("quorum", "one", 1));
        assert!(!same("2", "3", 3) && !same("quorum", "all", 3) && !same("local-quorum", "quorum", 3));
    }

    #[test]
    fn fewer_than_a_majority_become_one() {
        let raised = |text: &str, of| {
            text.parse::<ConsistencyLevel>().unwrap().at_least_quorum(n(of), ConsistencyLevel::Quorum).to_string()
        };
        assert_eq!(["1", "one", "2", "local-quorum"].map(|text| raised(text, 3)), ["quorum"; 4]);
        assert_eq!([raised("3", 3), raised("all", 3), raised("3", 5)], ["3", "all", "quorum"]);
        for w in [ConsistencyLevel::LocalQuorum, ConsistencyLevel::EachQuorum] {
            let raised = |text: &str| text.parse::<ConsistencyLevel>().unwrap().at_least_quorum(n(6), w).to_string();
            assert_eq!(["one", "local-quorum", "quorum"].map(raised), ["local-quorum", "local-quorum", "quorum"]);
        }
    }

    #[test]
    fn anything_else_is_refused_with_what_is_allowed() {
        for text in ["", "0", "10", "-1", "+1", "01", "Quorums", "two", "1 1"] {
            assert!(text.parse::<ConsistencyLevel>().is_err(), "{text:?}");
        }
        let error = ConsistencyLevel::Count(4).check(n(3), LevelUse::Write).unwrap_err();
        assert_eq!(
            error.to_string(),
            "\"4\" is not allowed; allowed: 1 to 3, one, quorum, all, local-quorum, each-quorum, strong"
        );
        let error = ConsistencyLevel::EachQuorum.check(n(1), LevelUse::Read).unwrap_err();
        assert_eq!(error.allowed, "1, one, quorum, all, local-quorum, strong");
        assert!((0..=255).filter_map(ConsistencyLevel::from_code).count() == 14);
    }
}
