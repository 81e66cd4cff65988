//! Which keys a restore writes. Each is decided by itself, from its saved state and its present one.

use std::ops::RangeInclusive;

use rondo_storage::versions::register::NO_VALUE;
use rondo_storage::versions::{ActorId, CausalContext, ContextTokens, Sibling};

use super::present::{LastWrite, Present, micros};
use super::selection::Entry;
use crate::bulk::backup::arguments::RestoreArgs;

/// What a restore may write into a bucket. Except with `Overwrite`, each write has the condition that the key is still as it was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Policy {
    /// Every key.
    #[default]
    Overwrite,
    /// The keys that have no value.
    Missing,
    /// The keys that were last written or deleted in a window of time.
    Undo(Undo),
    /// The keys of which the cluster has an earlier state: from the disks of lost members, or into a bucket that has lost keys.
    Salvage(Salvage),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Undo {
    /// In µs since 1970.
    pub(super) window: RangeInclusive<u64>,
    /// Whether keys come back that were deleted at an unknown time.
    adds_missing: bool,
}

/// The context of an old row names every write that it had replaced. So it tells without any clock whether the cluster's value
/// is an earlier one. Only a key that the cluster lacks is in doubt: it never arrived, or it was deleted and then reaped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Salvage {
    /// False in a linearizable bucket that takes requests. Its rounds may have begun again, so its contexts prove nothing.
    replaces_older: bool,
    adds_missing: bool,
}

/// What becomes of a saved key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The cluster has no value, and gets the saved one.
    Added,
    /// The cluster has another value, which is replaced.
    Replaces,
    /// The cluster has the saved value. For a salvage, it may also have what has replaced that.
    Known,
    /// The cluster has another value or a delete that the policy does not touch.
    Diverged,
    /// The cluster has no trace of the key, and the operator has not asked for such keys.
    Withheld,
    /// The saved value is not from before the window, so it may be the very one to undo.
    TooLate,
}

impl Policy {
    /// The policy that the operator has asked for, if it is one for a backup and for clients that go on.
    pub(super) fn chosen(args: &RestoreArgs) -> Option<Self> {
        match args.undo_from.zip(args.undo_until) {
            Some((from, until)) => {
                Some(Self::Undo(Undo { window: micros(from)..=micros(until), adds_missing: args.missing }))
            }
            None => (args.missing && args.disks.is_empty()).then_some(Self::Missing),
        }
    }

    pub(super) fn of_bucket(args: &RestoreArgs, is_lost: bool, is_linearizable: bool) -> Self {
        // No client has written or deleted a key of a lost bucket since the loss.
        let salvage = (is_lost || !args.disks.is_empty()).then_some(Salvage {
            replaces_older: is_lost || !is_linearizable,
            adds_missing: is_lost || args.missing || args.other.is_some(),
        });
        Self::chosen(args).or(salvage.map(Self::Salvage)).unwrap_or_default()
    }

    pub(super) fn is_conditional(&self) -> bool {
        *self != Self::Overwrite
    }

    /// Whether there is a window, and the last write of a key is known to lie in it.
    pub(super) fn has_in_window(&self, present: &Present) -> bool {
        matches!(self, Self::Undo(undo) if undo.contains(present.last_write))
    }

    /// The error says why the node's answer does not allow a decision.
    pub(super) fn fate(&self, saved: &Entry, present: &Present) -> Result<Fate, String> {
        self.check(present)?;
        Ok(match self {
            Self::Undo(undo) => undo.fate(saved, present),
            _ if present.equals(&saved.versions) => Fate::Known,
            Self::Overwrite | Self::Missing if present.versions.is_empty() => Fate::Added,
            Self::Overwrite => Fate::Replaces,
            Self::Missing => Fate::Diverged,
            Self::Salvage(salvage) => salvage.fate(saved, present).ok_or("its context cannot be read")?,
        })
    }

    /// Refuses a node that does not take this command for a restore. It would not shield the writes of clients either.
    pub(super) fn check(&self, present: &Present) -> Result<(), String> {
        if matches!(self, Self::Missing | Self::Undo(_)) && present.last_write == LastWrite::NotTold {
            return Err(
                "--missing and --undo-from need the admin scope on it, and nodes that run release 0.5.0 or later"
                    .into(),
            );
        }
        Ok(())
    }
}

impl Undo {
    fn contains(&self, last_write: LastWrite) -> bool {
        matches!(last_write, LastWrite::At(at_us) if self.window.contains(&at_us))
    }

    fn fate(&self, saved: &Entry, present: &Present) -> Fate {
        let (from_us, saved_us) = (*self.window.start(), saved.written_us());
        let is_unknown = present.last_write == LastWrite::Unknown;
        if !self.contains(present.last_write) && !is_unknown {
            return if present.equals(&saved.versions) { Fate::Known } else { Fate::Diverged };
        }
        if saved_us >= from_us {
            return Fate::TooLate;
        }
        // The window has only added a sibling to such a version, which the backup lacks.
        let precedes_window = |version: &Sibling| (saved_us + 1..from_us).contains(&version.metadata.modified_us);
        // The mistake may be a TTL alone.
        let expiry = |versions: &[Sibling]| versions.iter().map(|version| version.metadata.expires_us).max();
        match &present.versions[..] {
            [] if is_unknown && !self.adds_missing => Fate::Withheld,
            [] => Fate::Added,
            _ if is_unknown => Fate::Diverged,
            siblings @ [_, _, ..] if siblings.iter().any(precedes_window) => Fate::Diverged,
            versions if present.equals(&saved.versions) && expiry(versions) == expiry(&saved.versions) => Fate::Known,
            _ => Fate::Replaces,
        }
    }
}

impl Salvage {
    fn fate(self, saved: &Entry, present: &Present) -> Option<Fate> {
        let mut context = ContextTokens::peek(&present.context)?;
        context.keep_actors(|actor| actor != NO_VALUE.actor);
        let modified_us = present.versions.first().map(|version| version.metadata.modified_us);
        let replaces_older = self.replaces_older && are_comparable(&context, modified_us, saved.written_us());
        Some(Self { replaces_older, ..self }.between(&saved.context, &context))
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
fn are_comparable(present: &CausalContext, modified_us: Option<u64>, old_us: u64) -> bool {
    present.highest(ActorId::REGISTER) == 0 || modified_us.is_some_and(|at_us| at_us <= old_us)
}

#[cfg(test)]
mod tests {
    use rondo_storage::Key;
    use rondo_storage::versions::{Dot, Metadata};

    use super::super::present::version;
    use super::Fate::{Added, Diverged, Known, Replaces, TooLate, Withheld};
    use super::*;

    fn value(text: &'static str, modified_us: u64) -> Sibling {
        version(text.into(), Metadata { modified_us, ..Metadata::default() })
    }

    fn saved_at(at_us: u64) -> Entry {
        let (key, context) = (Key::new("b", "k").unwrap(), CausalContext::default());
        Entry { key, versions: vec![value("good", at_us)], context }
    }

    fn present(versions: &[Sibling], last_write: LastWrite) -> Present {
        Present { versions: versions.into(), last_write, ..Present::default() }
    }

    fn undo(adds_missing: bool) -> Policy {
        Policy::Undo(Undo { window: 100..=200, adds_missing })
    }

    #[test]
    fn a_window_undoes_only_what_is_known_to_lie_in_it() {
        let written = |text, at_us| present(&[value(text, at_us)], LastWrite::At(at_us));
        let deleted = |at_us| present(&[], LastWrite::At(at_us));
        let expiring = version("good".into(), Metadata { expires_us: 900, ..Metadata::default() });
        let beside = |at_us| present(&[value("other", at_us), value("bad", 150)], LastWrite::At(150));
        // The fates with a window, with a window and --missing, and with --missing alone.
        for (present, expected) in [
            (written("good", 10), [Known, Known, Known]),
            (written("early", 99), [Diverged, Diverged, Diverged]),
            (written("bad", 100), [Replaces, Replaces, Diverged]),
            (written("good", 150), [Known, Known, Known]),
            (written("late", 201), [Diverged, Diverged, Diverged]),
            (present(&[expiring], LastWrite::At(150)), [Replaces, Replaces, Known]),
            (deleted(99), [Diverged, Diverged, Added]),
            (deleted(200), [Added, Added, Added]),
            (deleted(201), [Diverged, Diverged, Added]),
            (present(&[], LastWrite::Unknown), [Withheld, Added, Added]),
            (beside(10), [Replaces, Replaces, Diverged]),
            (beside(50), [Diverged, Diverged, Diverged]),
        ] {
            let fates = [undo(false), undo(true), Policy::Missing].map(|it| it.fate(&saved_at(10), &present).unwrap());
            assert_eq!(fates, expected, "{present:?}");
        }
    }

    #[test]
    fn a_value_from_the_window_undoes_nothing() {
        let states = [present(&[value("good", 120)], LastWrite::At(120)), present(&[], LastWrite::Unknown)];
        assert_eq!(states.map(|present| undo(true).fate(&saved_at(120), &present)), [Ok(TooLate), Ok(TooLate)]);
    }

    #[test]
    fn a_node_that_tells_no_time_is_refused() {
        let policies = [undo(true), Policy::Missing, Policy::Overwrite];
        assert_eq!(policies.map(|it| it.fate(&saved_at(10), &Present::default()).ok()), [None, None, Some(Added)]);
    }

    #[test]
    fn only_an_earlier_state_is_salvaged() {
        let context =
            |writes: &[u64]| writes.iter().map(|&id| Dot { actor: ActorId(id), counter: 1 }).collect::<CausalContext>();
        let fates = |replaces_older, adds_missing| {
            let salvage = Salvage { replaces_older, adds_missing };
            [&[][..], &[1], &[1, 2], &[1, 2, 3], &[1, 3], &[3]]
                .map(|it| salvage.between(&context(&[1, 2]), &context(it)))
        };
        assert_eq!(fates(true, true), [Added, Replaces, Known, Known, Diverged, Diverged]);
        assert_eq!(fates(false, false), [Withheld, Diverged, Known, Known, Diverged, Diverged]);
    }

    #[test]
    fn a_register_that_was_written_after_the_old_one_is_never_older() {
        let of = |actor| CausalContext::from_iter([Dot { actor, counter: 1 }]);
        let register = of(ActorId::REGISTER);
        assert_eq!([Some(9), Some(11), None].map(|it| are_comparable(&register, it, 10)), [true, false, false]);
        assert!(are_comparable(&of(ActorId(7)), Some(11), 10), "other contexts need no clock");
    }
}
