//! A restore that replaces no newer value: from the disks of lost members, or into a bucket that has lost keys.
//!
//! The context of an old row names every write that it had replaced. So it tells without any clock whether the cluster's value
//! is an earlier one. Only a key that the cluster lacks is in doubt: it never arrived, or it was deleted and then reaped.

use http::{Method, StatusCode};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use rondo_client::{Answer, Request};
use rondo_storage::versions::register::NO_VALUE;
use rondo_storage::versions::{ActorId, CausalContext, ContextTokens};

use super::compare::is_equal;
use super::selection::Entry;

/// What such a restore may write into a bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Salvage {
    /// False in a linearizable bucket that takes requests. Its rounds may have begun again, so its contexts prove nothing.
    pub(super) replaces_older: bool,
    pub(super) adds_missing: bool,
}

/// What becomes of an old key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The cluster has no trace of it, and gets it.
    Added,
    /// The cluster has an earlier state, which is replaced.
    Replaces,
    /// The cluster has it, or what has replaced it.
    Known,
    /// The key was written or deleted without knowledge of the old value. The cluster's state stays.
    Diverged,
    /// The cluster has no trace of it, and the operator has not asked for such keys.
    Withheld,
}

/// The request whose answer decides on a key.
pub(super) fn request(bucket: &str, is_linearizable: bool, entry: &Entry) -> Request {
    Request::object(Method::GET, bucket, entry.key.key()).optional("Rondo-R", (!is_linearizable).then_some("quorum"))
}

impl Salvage {
    /// `None` if the answer does not show the key.
    pub(super) fn fate(self, entry: &Entry, answer: &Answer) -> Option<Fate> {
        if ![StatusCode::OK, StatusCode::NOT_FOUND, StatusCode::CONFLICT].contains(&answer.status) {
            return None;
        }
        if matches!(&entry.versions[..], [only] if answer.status == StatusCode::OK && is_equal(only, answer)) {
            return Some(Fate::Known);
        }
        let mut present = ContextTokens::peek(answer.header("Rondo-Context")?)?;
        present.keep_actors(|actor| actor != NO_VALUE.actor);
        let modified = answer.header("Last-Modified").and_then(|text| DateTimeParser::new().parse_timestamp(text).ok());
        let old_us = entry.versions.iter().map(|version| version.metadata.modified_us).max().unwrap_or_default();
        let replaces_older = self.replaces_older && are_comparable(&present, modified, old_us);
        Some(Self { replaces_older, ..self }.between(&entry.context, &present))
    }

    fn between(self, old: &CausalContext, present: &CausalContext) -> Fate {
        if present.is_empty() {
            if self.adds_missing { Fate::Added } else { Fate::Withheld }
        } else if present.covers(old) {
            Fate::Known
        } else if old.covers(present) && self.replaces_older {
            Fate::Replaces
        } else {
            Fate::Diverged
        }
    }
}

/// Whether a context that the old one covers is really an earlier one. The rounds of a register begin again after its loss, so
/// a counter that the operator has raised since can look older. Only its time tells it from one that has survived.
fn are_comparable(present: &CausalContext, modified: Option<Timestamp>, old_us: u64) -> bool {
    present.highest(ActorId::REGISTER) == 0 || modified.is_some_and(|at| at.as_microsecond() as u64 <= old_us)
}

#[cfg(test)]
mod tests {
    use rondo_storage::versions::Dot;

    use super::*;

    #[test]
    fn only_an_earlier_state_is_replaced() {
        let context =
            |writes: &[u64]| writes.iter().map(|&id| Dot { actor: ActorId(id), counter: 1 }).collect::<CausalContext>();
        let fates = |replaces_older, adds_missing| {
            let salvage = Salvage { replaces_older, adds_missing };
            [&[][..], &[1], &[1, 2], &[1, 2, 3], &[1, 3], &[3]]
                .map(|it| salvage.between(&context(&[1, 2]), &context(it)))
        };
        use Fate::{Added, Diverged, Known, Replaces, Withheld};
        assert_eq!(fates(true, true), [Added, Replaces, Known, Known, Diverged, Diverged]);
        assert_eq!(fates(false, false), [Withheld, Diverged, Known, Known, Diverged, Diverged]);
    }

    #[test]
    fn a_register_that_was_written_after_the_old_one_is_never_older() {
        let of = |actor| CausalContext::from_iter([Dot { actor, counter: 1 }]);
        let (register, at) = (of(ActorId::REGISTER), |second| Timestamp::from_second(second).ok());
        assert_eq!([at(9), at(11), None].map(|it| are_comparable(&register, it, 10_000_000)), [true, false, false]);
        assert!(are_comparable(&of(ActorId(7)), at(11), 10_000_000), "other contexts need no clock");
    }
}
