//! Consistency levels: the values of R and W, as a request or a bucket states them.
//!
//! A level is a number or a word such as `quorum`. This file parses, validates and encodes levels. `quorum.rs` applies a
//! level to the replicas of a key, and counts their votes.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use rondo_ring::ReplicationFactor;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A further word that a client may send: at least a majority, and enough for R + W > N. The node that receives the
/// request turns it into a level, so it has no variant here. This file only lists it among the allowed values.
pub(crate) const STRONG: &str = "strong";

/// In the one-byte code of a level, this bit marks a word. The other bits are then its position in
/// [`ConsistencyLevel::NAMES`]. Without this bit they are a number of replicas.
const IS_WORD: u8 = 0x80;

/// The number of replicas that must vote (R) or acknowledge (W). The derived order does not rank levels by strength.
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

/// Whether a level is used as R or W.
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
    /// The levels that are words. Their order determines their [codes](Self::code).
    const NAMES: [(&str, Self); 5] = [
        ("one", Self::One),
        ("quorum", Self::Quorum),
        ("all", Self::All),
        ("local-quorum", Self::LocalQuorum),
        ("each-quorum", Self::EachQuorum),
    ];

    /// Returns the level if it is valid for this N and this use.
    pub fn check(self, n: ReplicationFactor, usage: LevelUse) -> Result<Self, ConsistencyLevelError> {
        let is_valid = match self {
            Self::Count(count) => (1..=n.get()).contains(&count),
            Self::EachQuorum => usage == LevelUse::Write,
            _ => true,
        };

        if !is_valid {
            return Err(ConsistencyLevelError { value: self.to_string(), allowed: Self::allowed(n, usage) });
        }
        Ok(self)
    }

    /// Returns true if both levels need the same number of replicas in any layout: `one` equals 1, `all` equals N.
    pub fn is_equivalent(self, other: Self, n: ReplicationFactor) -> bool {
        match (self.count(n), other.count(n)) {
            (Some(count), Some(other_count)) => count == other_count,
            _ => self == other,
        }
    }

    /// Returns true if the level counts the replicas by their sites (regions, or zones if there are no regions).
    pub fn is_regional(self) -> bool {
        matches!(self, Self::LocalQuorum | Self::EachQuorum)
    }

    /// Raises this R to at least a majority, for a read that must see the writes made with `w`.
    ///
    /// | this R | result |
    /// |---|---|
    /// | more than a majority of N | unchanged |
    /// | exactly a majority of N | `quorum` |
    /// | less, or regional | `local-quorum` if `w` is regional, and otherwise `quorum` |
    ///
    /// The *regional* levels are `local-quorum` and `each-quorum`.
    #[must_use]
    pub fn at_least_quorum(self, n: ReplicationFactor, w: Self) -> Self {
        // The count of a regional level is `None`, which compares as less than any number.
        match self.count(n).cmp(&Self::Quorum.count(n)) {
            Ordering::Greater => self,
            // A majority of the client's site is enough to overlap regional writes.
            Ordering::Less if w.is_regional() => Self::LocalQuorum,
            Ordering::Less | Ordering::Equal => Self::Quorum,
        }
    }

    /// Returns the level to use while a bucket is resized to `n`, when a key's old and new sets of replicas differ in
    /// size.
    ///
    /// A fixed number is not safe then: R=2 and W=2 overlap among 3 replicas, but not among 5. So it is turned into a
    /// word, which adapts to each set:
    ///
    /// | number | result | with `n` = 3 | with `n` = 4 |
    /// |---|---|---|---|
    /// | above a majority of `n` | `all` | 3 | 4 |
    /// | from half of `n` to a majority | `quorum` | 2 | 2 and 3 |
    /// | below half of `n` | unchanged | 1 | 1 |
    ///
    /// If R + W > `n`, either both become at least `quorum` or one becomes `all`. So they overlap in a set of any size.
    #[must_use]
    pub fn for_any_n(self, n: ReplicationFactor) -> Self {
        let count = match self {
            Self::Count(count) => count,
            Self::One => 1,
            _ => return self,
        };

        let majority = n.get() / 2 + 1;
        if count > majority {
            return Self::All;
        }

        let is_at_least_half = 2 * count >= n.get();
        if is_at_least_half {
            return Self::Quorum;
        }

        // A count below half can stay. If this is R and R + W > `n`, then W exceeds a majority and becomes `all`, which
        // overlaps any read. The same holds with R and W exchanged.
        self
    }

    /// Translates a level that was meant for N = `meant_for` to N = `actual`. If they differ, a fixed number becomes
    /// a word that suits [any N](Self::for_any_n).
    #[must_use]
    pub fn translate(self, meant_for: ReplicationFactor, actual: ReplicationFactor) -> Self {
        if meant_for == actual { self } else { self.for_any_n(meant_for) }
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
        let is_allowed = |level: Self| usage == LevelUse::Write || level != Self::EachQuorum;
        let words: Vec<&str> =
            Self::NAMES.iter().filter(|(_, level)| is_allowed(*level)).map(|(word, _)| *word).collect();

        let most = n.get();
        let numbers = if most == 1 { "1".into() } else { format!("1 to {most}") };

        format!("{numbers}, {}, {STRONG}", words.join(", "))
    }

    /// Encodes the level as one byte, for the wire and for compact formats.
    pub(crate) fn code(self) -> u8 {
        if let Self::Count(count) = self {
            return count & !IS_WORD;
        }

        let position = Self::NAMES.iter().position(|(_, level)| *level == self).unwrap_or(0);
        IS_WORD | position as u8
    }

    /// Decodes the level from one byte, or returns `None` if the byte is invalid.
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        if code & IS_WORD != 0 {
            let position = usize::from(code & !IS_WORD);
            return Self::NAMES.get(position).map(|(_, level)| *level);
        }

        match code {
            1..=ReplicationFactor::MAX => Some(Self::Count(code)),
            _ => None,
        }
    }
}

impl FromStr for ConsistencyLevel {
    type Err = ConsistencyLevelError;

    /// Parses a word, or a number from 1 to 9 without a sign.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let typed = rondo_text::word(text);

        if let Some((_, level)) = Self::NAMES.iter().find(|(word, _)| *word == typed) {
            return Ok(*level);
        }
        if let [digit @ b'1'..=b'9'] = typed.as_bytes() {
            return Ok(Self::Count(digit - b'0'));
        }

        // The bucket is not known here, so the error lists every level that some bucket allows.
        let highest_n = ReplicationFactor::new(ReplicationFactor::MAX).expect("the maximum is in range");
        Err(ConsistencyLevelError { value: cut_for_error(text), allowed: Self::allowed(highest_n, LevelUse::Write) })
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
        if !serializer.is_human_readable() {
            return serializer.serialize_u8(self.code());
        }

        match self {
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

        let code = u8::deserialize(deserializer)?;
        Self::from_code(code).ok_or_else(|| de::Error::custom("not a quorum"))
    }
}

/// Accepts a level as either a number or a string.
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

fn cut_for_error(text: &str) -> String {
    const CHARS_MAX: usize = 100;
    text.chars().take(CHARS_MAX).collect()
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
