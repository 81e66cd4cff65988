//! Defines how versions are numbered and identified in a linearizable bucket. Each key there is a *register*: an object
//! with exactly one version.
//!
//! A *round* is the term of one leader, which writes all versions of that round. The dot of a version is
//! [`ActorId::REGISTER`] with the round in the high half of its counter and a sequence number in the low half. Its
//! context covers every lower counter, so an ordinary merge of two registers keeps the greater version. The code for
//! repair, moves and backups therefore does not have to know about rounds.
//!
//! A new leader may have to write the present value again, under a dot of its own round. Clients must not notice, so
//! they know a version by its first dot, its [name](Sibling::name). With dots written as round.sequence:
//!
//! ```text
//!                                       dot   name
//! the leader of round 4 writes x        4.7   4.7
//! the leader of round 5 writes x again  5.1   4.7    clients see no change
//! a client writes y                     5.2   5.2
//! ```
//!
//! The name is stored in the version's metadata, in the `PastWrite` of the request that made the version.
//!
//! This file also tells whether a register has changed, for a watch or for a write with a context, and reads its value
//! as a number. The rules for a client's request are in `row/register.rs`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ActorId, CausalContext, Dot, Object, Sibling};

/// The number of a leader's term. No two leaders of the same keys have the same round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Round(pub u32);

impl Round {
    /// The dot of the version with this sequence number.
    pub fn dot(self, sequence: u32) -> Dot {
        Dot { actor: ActorId::REGISTER, counter: u64::from(self.0) << 32 | u64::from(sequence) }
    }

    /// The round in which the version was written.
    pub fn of(dot: Dot) -> Self {
        Self((dot.counter >> 32) as u32)
    }
}

/// A marker in a client's context, which says that the register had no value when the client read it.
///
/// A write with a context succeeds only if the register is still as the client has seen it. Say Ann reads x, the key is
/// deleted, Bob reads the tombstone, and the row is reaped. Bob's write must succeed and Ann's must fail, but no row is
/// left to compare their dots with. Only this marker, in Bob's context, tells them apart.
pub const NO_VALUE: Dot = Dot { actor: ActorId(u64::MAX), counter: 1 };

/// The limits for the result of an addition to a register's number. Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The lowest sum.
    pub min: i64,
    /// The highest sum.
    pub max: i64,
}

impl Bounds {
    /// The bounds that allow every sum. Any others need cluster version 8.
    pub const NONE: Self = Self { min: i64::MIN, max: i64::MAX };

    /// Whether an addition may have this sum.
    pub fn allow(self, sum: i64) -> bool {
        (self.min..=self.max).contains(&sum)
    }
}

/// A request that has written the register, as listed in a version's metadata.
///
/// The last in the list is the write that made the version, and gives it its [name](Sibling::name). In a row with
/// receipts (from cluster version 8 on), it is the only one. Otherwise the list has the earlier writes too, so that a
/// retry is recognised and gets the first outcome. The constants below limit that longer list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastWrite {
    /// The id of the request. Never 0. If the client chose it, it has the form of
    /// [`Metadata::write_id`](super::Metadata::write_id).
    pub id: u64,
    /// The counter of the version that the request wrote.
    pub counter: u64,
    /// The new number, if the request added to one.
    pub sum: Option<i64>,
    /// When it was made, in ms since 1970, by the leader's clock.
    pub at_ms: u64,
}

impl PastWrite {
    /// The list always keeps the last this many writes, however old they are. The retry of a write that has dropped out
    /// of the list can count as a new request.
    pub const KEPT: usize = 16;
    /// The most writes that the list keeps. Those beyond `KEPT` stay only while they are no older than
    /// [`RECENT_MS`](Self::RECENT_MS). So this many requests that were in flight when a leader failed are still
    /// recognised when they are retried.
    pub const MAX: usize = 64;
    /// The age up to which the list keeps writes beyond `KEPT`, in ms.
    pub const RECENT_MS: u64 = 10_000;

    /// Returns the list `earlier`, which has the oldest write first, with `write` appended and old writes dropped.
    ///
    /// For example, with one write a minute, the list has the last 16. With 40 writes in the last 10 s, it has those
    /// 40, and with 100, the last 64.
    pub(crate) fn remember(earlier: &[Self], write: Self) -> Vec<Self> {
        let is_recent = |past: &Self| past.at_ms.saturating_add(Self::RECENT_MS) >= write.at_ms;
        let recent_count = earlier.iter().rev().take_while(|past| is_recent(past)).count();

        // Both limits include the new write.
        let kept = recent_count.clamp(Self::KEPT - 1, Self::MAX - 1).min(earlier.len());
        let mut writes = earlier[earlier.len() - kept..].to_vec();
        writes.push(write);
        writes
    }

    /// Whether `remember` may have dropped a write with a higher counter than `after`. It has dropped nothing from a
    /// list that is shorter than `KEPT`. From any other list, it has dropped only writes before the first one.
    pub(crate) fn may_be_forgotten(remembered: &[Self], after: u64) -> bool {
        remembered.len() >= Self::KEPT && remembered[0].counter > after
    }
}

impl Sibling {
    /// The dot by which clients know the version: the one under which it was first written. It differs from `self.dot`
    /// only if a later leader has written the version again.
    pub fn name(&self) -> Dot {
        match self.metadata.past_writes.last() {
            Some(own_write) => Dot { actor: self.dot.actor, counter: own_write.counter },
            None => self.dot,
        }
    }
}

/// What clients can observe of a register's state. It stays the same when a leader writes a version again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Appearance {
    /// `None` if no client has written the register.
    name: Option<Dot>,
    expires_us: u64,
}

impl Sibling {
    /// Whether this is a placeholder, a version that no client has written. A leader can write one when it refuses a
    /// request on an empty register:
    ///
    /// 1. The leader of round 4 stores Ann's write as 4.1 on one replica, and fails.
    /// 2. Ann retries. The leader of round 5 has not heard from that replica, and refuses the request.
    /// 3. It writes the placeholder 5.1. That wins every merge with 4.1, so the refused write cannot appear later.
    fn is_unwritten(&self) -> bool {
        self.value.is_none() && self.metadata.past_writes.is_empty()
    }
}

impl Object {
    /// How the register appears to clients. A watch reports only changes of that.
    pub fn appearance(&self) -> Appearance {
        match self.register() {
            Some(version) if !version.is_unwritten() => {
                Appearance { name: Some(version.name()), expires_us: version.metadata.expires_us }
            }
            _ => Appearance::default(),
        }
    }

    /// Whether this is a register that only refused or undecided requests have touched.
    pub fn is_unwritten_register(&self) -> bool {
        self.register().is_some_and(Sibling::is_unwritten)
    }

    /// The version of a register. `None` if it was never written.
    pub fn register(&self) -> Option<&Sibling> {
        self.siblings.iter().find(|sibling| sibling.dot.actor == ActorId::REGISTER)
    }

    /// Drops any versions that were written while the bucket was not linearizable, and keeps only the register's.
    #[must_use]
    pub fn into_register(mut self) -> Self {
        if self.siblings.iter().any(|sibling| sibling.dot.actor != ActorId::REGISTER) {
            self.siblings.retain(|sibling| sibling.dot.actor == ActorId::REGISTER);
        }
        self
    }

    /// Whether the register is unchanged since a client got the context `seen`.
    pub(crate) fn is_register_as_seen(&self, seen: &CausalContext) -> bool {
        let highest_seen = seen.highest(ActorId::REGISTER);
        let version = self.register();

        // The usual case: the client has seen the present version. Take a version with the name 4.7 and the dot 5.1. A
        // context that reaches 4.7 has seen it, although it was read before the new leader wrote it again. But a
        // context that reaches 5.2 is beyond the dot. The register has then been restored from a backup since the
        // client's read, which counts as a change.
        if version.is_some_and(|version| seen.contains(version.name()) && highest_seen <= version.dot.counter) {
            return true;
        }

        // Otherwise the only match is a register that was never written or was reaped, with a client that has seen no
        // value: no version at all (`highest_seen` is 0), or one without a value, such as a tombstone.
        let is_unwritten = version.is_none_or(Sibling::is_unwritten);
        let has_seen_no_value = highest_seen == 0 || seen.contains(NO_VALUE);
        is_unwritten && has_seen_no_value
    }

    /// The number that the register holds as decimal text. A register without a value holds 0. `None` if it holds anything
    /// else.
    pub fn number(&self, now_us: u64) -> Option<i64> {
        let Some(value) = self.live(now_us).next().and_then(|sibling| sibling.value.as_ref()) else { return Some(0) };
        std::str::from_utf8(value).ok()?.trim().parse().ok()
    }
}

/// The value of a register that holds this number.
pub(crate) fn number_text(number: i64) -> Bytes {
    Bytes::from(number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ETag, Metadata};

    fn written(round: u32, sequence: u32, value: &str, past_writes: Vec<PastWrite>) -> Object {
        let mut object = Object::default();
        let dot = Round(round).dot(sequence);
        let metadata = Metadata { past_writes, ..Metadata::default() };
        object.update(
            &object.context.clone(),
            Sibling { dot, value: Some(Bytes::copy_from_slice(value.as_bytes())), metadata },
        );
        object
    }

    #[test]
    fn a_merge_keeps_the_greater_version() {
        let versions = [written(1, 7, "a", vec![]), written(2, 1, "b", vec![]), written(2, 2, "c", vec![])];
        for (one, other) in versions.iter().flat_map(|one| versions.iter().map(move |other| (one, other))) {
            let mut merged = one.clone();
            merged.merge(other.clone());
            let greater = if one.context.covers(&other.context) { one } else { other };
            assert_eq!(&merged, greater);
        }
    }

    #[test]
    fn a_version_keeps_its_name_when_it_is_written_again() {
        let first = Round(3).dot(9);
        let past = vec![PastWrite { id: 5, counter: first.counter, sum: None, at_ms: 7 }];
        let again = written(4, 1, "a", past);
        assert_eq!(again.etag(0, crate::Conflict::Siblings), ETag::of([first]));
        assert_eq!(Object::decode(&again.encode()), Ok(again));
    }

    #[test]
    fn a_context_matches_only_what_its_client_has_seen() {
        let (value, reaped) = (written(2, 7, "a", vec![]), Object::default());
        let matches = |seen: &CausalContext| (value.is_register_as_seen(seen), reaped.is_register_as_seen(seen));
        assert_eq!(matches(&value.context), (true, false));
        assert_eq!(matches(&written(3, 1, "before a restore", vec![]).context), (false, false));
        assert_eq!(matches(&[Round(2).dot(6), NO_VALUE].into_iter().collect()), (false, true));
        assert_eq!(matches(&CausalContext::default()), (false, true));
    }

    #[test]
    fn recent_writes_are_remembered_longer() {
        let write = |counter, at_ms| PastWrite { id: counter, counter, sum: None, at_ms };
        let counters = |writes: &[PastWrite]| (writes[0].counter, writes.len());
        let slowly = (1..=100).fold(Vec::new(), |past, n| PastWrite::remember(&past, write(n, n * 60_000)));
        assert_eq!(counters(&slowly), (85, PastWrite::KEPT));
        let fast = (101..=200).fold(slowly, |past, n| PastWrite::remember(&past, write(n, 6_000_000 + n)));
        assert_eq!(counters(&fast), (137, PastWrite::MAX));
        assert!(PastWrite::may_be_forgotten(&fast, 135) && !PastWrite::may_be_forgotten(&fast, 137));
        assert!(!PastWrite::may_be_forgotten(&fast[..5], 0), "nothing was forgotten yet");
        let set_back = PastWrite::remember(&fast, write(201, 5));
        assert_eq!(counters(&set_back), (138, PastWrite::MAX), "a clock that was set back makes nothing older");
    }

    #[test]
    fn only_whole_numbers_are_numbers() {
        for (text, number) in [("7", Some(7)), ("-7\n", Some(-7)), ("7.0", None), ("", None), ("seven", None)] {
            assert_eq!(written(1, 1, text, vec![]).number(0), number, "{text:?}");
        }
        assert_eq!(Object::default().number(0), Some(0));
    }
}
