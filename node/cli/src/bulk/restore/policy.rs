//! Decides whether a restore writes a key, from the key's saved state and its current state in the cluster.
//!
//! The *saved* state (`SavedKey`) is that in the backup, or on the disks of removed members. The *current* state
//! (`CurrentKey`) comes from a GET. In both, `versions` holds the key's values: none, one, or several siblings. Each
//! bucket has a `Policy`, which makes a `Decision` for each key. A dry run only counts the decisions, and a real
//! restore acts on them. This file does no I/O.
//!
//! For example, a backup has a value that was written at 09:00, and the faulty writes were from 10:00 to 11:00:
//!
//! ```text
//! the key in the cluster    Overwrite   Missing    Undo 10:00-11:00
//! unchanged                 Known       Known      Known
//! overwritten at 10:30      Replace     Diverged   Replace
//! overwritten at 11:30      Replace     Diverged   Diverged
//! deleted at 10:30          Add         Add        Add
//! deleted at 11:30          Add         Add        Diverged
//! no trace                  Add         Add        Withheld, or Add with --missing
//! ```
//!
//! `Add` and `Replace` write the saved value. The others leave the key alone: it has that value already (`Known`), has
//! a change that must be kept (`Diverged`), or may have been deleted on purpose (`Withheld`).
//!
//! The times come from `CurrentKey::last_write`. It is `Unknown` if the cluster has no trace of the key, because it
//! never had it or has reaped its tombstone. It is `NotReported` if the node's response lacks that information.
//!
//! The fourth policy, `Salvage`, brings back writes that the cluster has lost. It compares contexts (vector clocks).

use std::ops::RangeInclusive;

use rondo_coordinator::Bucket;
use rondo_storage::versions::register::NO_VALUE;
use rondo_storage::versions::{ActorId, CausalContext, ContextTokens, Sibling};

use super::current::{CurrentKey, LastWrite, micros};
use super::selection::SavedKey;
use crate::bulk::backup::arguments::RestoreArgs;

/// Which keys of a bucket a restore writes.
///
/// Every policy but `Overwrite` is *conditional*: each key is read first, and its write has the condition that no
/// client has changed the key since that read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Policy {
    /// Every key.
    #[default]
    Overwrite,

    /// The keys that have no value (`--missing`).
    Missing,

    /// The keys that were last written or deleted in a window of time (`--undo-from`).
    Undo(Undo),

    /// The keys of which the cluster has an older state than the saved one. It applies to the disks of removed members
    /// (`--disks`), and to a bucket that `rondo recover` has closed because it has lost keys.
    Salvage(Salvage),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Undo {
    /// The times of the writes to undo, in µs since 1970.
    pub(super) window: RangeInclusive<u64>,

    /// Whether keys that were deleted at an unknown time are restored too.
    adds_missing: bool,
}

/// The policy that compares contexts.
///
/// The context of a saved key covers every write that the key had replaced. So it shows, without any clock, whether the
/// cluster's value is an older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Salvage {
    /// Whether a value is replaced if its context shows that it is older.
    replaces_older: bool,

    /// Whether a key is restored if the cluster has no trace of it. Its write may never have arrived, but it may also
    /// have been deleted and then reaped.
    adds_missing: bool,
}

/// What a restore does with a saved key. A conditional restore writes it only for `Add` and `Replace`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The cluster has no value, and gets the saved one.
    Add,

    /// The cluster has another value, which is replaced.
    Replace,

    /// The cluster has the saved value. In a salvage, it may instead have a write that has replaced that value.
    Known,

    /// The cluster has another value or a delete, which the policy leaves alone.
    Diverged,

    /// The cluster has neither a value nor a tombstone, and the operator has not asked for such keys with `--missing`.
    Withheld,

    /// The saved value is not from before the undo window, so it may be the very write to undo.
    TooLate,
}

impl Policy {
    /// The policy that the flags ask for: `Undo` or `Missing`. Both restore from a backup while clients keep writing.
    pub(super) fn requested(args: &RestoreArgs) -> Option<Self> {
        if let (Some(from), Some(until)) = (args.undo_from, args.undo_until) {
            let window = micros(from)..=micros(until);
            return Some(Self::Undo(Undo { window, adds_missing: args.missing }));
        }

        // With `--disks`, `--missing` is an option of the salvage instead.
        if args.missing && args.disks.is_empty() {
            return Some(Self::Missing);
        }

        None
    }

    /// The policy for one bucket. `is_lost` is true for a linearizable bucket of which some keys lost a majority of
    /// their replicas in `rondo recover`. Such a bucket has rejected all clients since.
    pub(super) fn for_bucket(args: &RestoreArgs, is_lost: bool, properties: &Bucket) -> Self {
        if let Some(requested) = Self::requested(args) {
            return requested;
        }

        // No client has written or deleted a key of this bucket since the loss. So a key that is missing or older than
        // the saved one is taken to be a result of the loss, and both kinds are restored.
        if is_lost {
            return Self::Salvage(Salvage { replaces_older: true, adds_missing: true });
        }

        if !args.disks.is_empty() {
            // Old disks never replace the value of a register (a linearizable key). If a register was lost and a client
            // has written it again, its context has started over, so the newer value can look older (see
            // `can_be_older`).
            let replaces_older = !properties.is_linearizable();

            // `args.other` is `--as`, which restores into another bucket. Keys are expected to be missing there.
            let adds_missing = args.missing || args.other.is_some();
            return Self::Salvage(Salvage { replaces_older, adds_missing });
        }

        Self::Overwrite
    }

    pub(super) fn is_conditional(&self) -> bool {
        *self != Self::Overwrite
    }

    /// Whether there is an undo window, and the last write of the key is known to lie in it.
    pub(super) fn was_written_in_window(&self, current: &CurrentKey) -> bool {
        matches!(self, Self::Undo(undo) if undo.contains(current.last_write))
    }

    /// Decides what to do with a key. The error says why the node's response does not allow a decision.
    pub(super) fn decide(&self, saved: &SavedKey, current: &CurrentKey) -> Result<Decision, String> {
        self.check_node_support(current)?;

        let decision = match self {
            // An undo also compares expiry times, so it has its own rule for equal values.
            Self::Undo(undo) => undo.decide(saved, current),

            // `equals` compares values and metadata, but not expiry times.
            _ if current.equals(&saved.versions) => Decision::Known,
            Self::Overwrite | Self::Missing if current.versions.is_empty() => Decision::Add,
            Self::Overwrite => Decision::Replace,
            Self::Missing => Decision::Diverged,
            Self::Salvage(salvage) => salvage.decide(saved, current).ok_or("its context cannot be read")?,
        };
        Ok(decision)
    }

    /// Fails if the policy is `Missing` or `Undo`, and the node has not reported when the key was last written.
    ///
    /// These policies run while clients keep writing, so they rely on the nodes to let a client's concurrent write win
    /// over a restored value. Nodes do that only for requests that they recognise as part of a restore, and only to
    /// such requests do they report the time of the last write. So the missing time shows that this protection is
    /// missing too.
    pub(super) fn check_node_support(&self, current: &CurrentKey) -> Result<(), String> {
        let needs_support = matches!(self, Self::Missing | Self::Undo(_));
        if needs_support && current.last_write == LastWrite::NotReported {
            let why = "--missing and --undo-from need the admin scope on it, and nodes that run release 0.5.0 or later";
            return Err(why.into());
        }

        Ok(())
    }
}

impl Undo {
    fn contains(&self, last_write: LastWrite) -> bool {
        matches!(last_write, LastWrite::At(at_us) if self.window.contains(&at_us))
    }

    fn decide(&self, saved: &SavedKey, current: &CurrentKey) -> Decision {
        let window_start_us = *self.window.start();
        let saved_us = saved.written_us();
        let is_time_unknown = current.last_write == LastWrite::Unknown;

        // A key whose last write lies outside the window stays as it is.
        if !is_time_unknown && !self.contains(current.last_write) {
            return if current.equals(&saved.versions) { Decision::Known } else { Decision::Diverged };
        }

        // From here on, the last write is in the window, or its time is unknown.
        //
        // A saved value that is not from before the window may itself be one of the writes to undo.
        if saved_us >= window_start_us {
            return Decision::TooLate;
        }

        // The key was deleted. If the time is unknown, that may have been on purpose, outside the window.
        if current.versions.is_empty() {
            return if is_time_unknown && !self.adds_missing { Decision::Withheld } else { Decision::Add };
        }

        // A value is replaced only if it is known to be from the window.
        if is_time_unknown {
            return Decision::Diverged;
        }

        // The backup may lack a valid write. Suppose that the saved value is from 09:00, the window begins at 10:00,
        // and the key has siblings from 09:30 and 10:30. The restore would replace both, and so lose the write of
        // 09:30.
        let before_window = saved_us + 1..window_start_us;
        let is_unsaved = |version: &Sibling| before_window.contains(&version.metadata.modified_us);
        if current.versions.len() > 1 && current.versions.iter().any(is_unsaved) {
            return Decision::Diverged;
        }

        // The expiry must be equal too, because the faulty write may have changed only the TTL.
        if current.equals(&saved.versions) && latest_expiry(&current.versions) == latest_expiry(&saved.versions) {
            return Decision::Known;
        }

        Decision::Replace
    }
}

fn latest_expiry(versions: &[Sibling]) -> Option<u64> {
    versions.iter().map(|version| version.metadata.expires_us).max()
}

impl Salvage {
    /// Decides by `compare_contexts`, after turning `replaces_older` off if this key's context cannot be trusted to
    /// show its age. Returns `None` if the context in the node's response cannot be decoded.
    fn decide(self, saved: &SavedKey, current: &CurrentKey) -> Option<Decision> {
        // Decode the context, and drop its `NO_VALUE` entry. That entry is no write: it only marks a register that had
        // no value when it was read.
        let mut context = ContextTokens::peek(&current.context)?;
        context.keep_actors(|actor| actor != NO_VALUE.actor);

        // The time matters only for a register, which has at most one value.
        let modified_us = current.versions.first().map(|version| version.metadata.modified_us);
        let replaces_older = self.replaces_older && can_be_older(&context, modified_us, saved.written_us());

        let for_this_key = Self { replaces_older, ..self };
        Some(for_this_key.compare_contexts(&saved.context, &context))
    }

    /// Decides by the two contexts. One context *covers* another if it includes all of its writes.
    fn compare_contexts(self, saved: &CausalContext, current: &CausalContext) -> Decision {
        // The cluster has no trace of the key.
        if current.is_empty() {
            return if self.adds_missing { Decision::Add } else { Decision::Withheld };
        }

        // The cluster has seen every saved write.
        if current.covers(saved) {
            return Decision::Known;
        }

        // The saved state had already replaced the cluster's.
        if saved.covers(current) && self.replaces_older {
            return Decision::Replace;
        }

        // The two states are concurrent, or the cluster's looks older but may not be replaced.
        Decision::Diverged
    }
}

/// Whether the cluster's value may be treated as older if the saved context covers its context, `current`.
///
/// In an eventual bucket it always may. But the context of a register is a count of *rounds*, the terms of its leaders,
/// which is stored under the actor `REGISTER` and starts over if the key is lost. So the cluster's value
/// (`modified_us`) must also be no later than the saved one, or this could happen:
///
/// 1. A counter is saved in round 7. Then it is lost.
/// 2. The operator writes it again with a higher value. Its rounds start over at 1.
/// 3. The saved context covers round 1, so the restore would set the counter back.
fn can_be_older(current: &CausalContext, modified_us: Option<u64>, saved_us: u64) -> bool {
    let is_register = current.highest(ActorId::REGISTER) > 0;
    if !is_register {
        return true;
    }

    modified_us.is_some_and(|at_us| at_us <= saved_us)
}

#[cfg(test)]
mod tests {
    use rondo_storage::Key;
    use rondo_storage::versions::{Dot, Metadata};

    use super::super::current::version;
    use super::Decision::{Add, Diverged, Known, Replace, TooLate, Withheld};
    use super::*;

    fn value(text: &'static str, modified_us: u64) -> Sibling {
        version(text.into(), Metadata { modified_us, ..Metadata::default() })
    }

    fn saved_at(at_us: u64) -> SavedKey {
        let (key, context) = (Key::new("b", "k").unwrap(), CausalContext::default());
        SavedKey { key, versions: vec![value("good", at_us)], context }
    }

    fn current(versions: &[Sibling], last_write: LastWrite) -> CurrentKey {
        CurrentKey { versions: versions.into(), last_write, ..CurrentKey::default() }
    }

    fn undo(adds_missing: bool) -> Policy {
        Policy::Undo(Undo { window: 100..=200, adds_missing })
    }

    #[test]
    fn a_window_undoes_only_what_is_known_to_lie_in_it() {
        let written = |text, at_us| current(&[value(text, at_us)], LastWrite::At(at_us));
        let deleted = |at_us| current(&[], LastWrite::At(at_us));
        let expiring = version("good".into(), Metadata { expires_us: 900, ..Metadata::default() });
        let beside = |at_us| current(&[value("other", at_us), value("bad", 150)], LastWrite::At(150));
        // The decisions with a window, with a window and --missing, and with --missing alone.
        for (current, expected) in [
            (written("good", 10), [Known, Known, Known]),
            (written("early", 99), [Diverged, Diverged, Diverged]),
            (written("bad", 100), [Replace, Replace, Diverged]),
            (written("good", 150), [Known, Known, Known]),
            (written("late", 201), [Diverged, Diverged, Diverged]),
            (current(&[expiring], LastWrite::At(150)), [Replace, Replace, Known]),
            (deleted(99), [Diverged, Diverged, Add]),
            (deleted(200), [Add, Add, Add]),
            (deleted(201), [Diverged, Diverged, Add]),
            (current(&[], LastWrite::Unknown), [Withheld, Add, Add]),
            (beside(10), [Replace, Replace, Diverged]),
            (beside(50), [Diverged, Diverged, Diverged]),
        ] {
            let decisions =
                [undo(false), undo(true), Policy::Missing].map(|it| it.decide(&saved_at(10), &current).unwrap());
            assert_eq!(decisions, expected, "{current:?}");
        }
    }

    #[test]
    fn a_value_from_the_window_undoes_nothing() {
        let states = [current(&[value("good", 120)], LastWrite::At(120)), current(&[], LastWrite::Unknown)];
        assert_eq!(states.map(|current| undo(true).decide(&saved_at(120), &current)), [Ok(TooLate), Ok(TooLate)]);
    }

    #[test]
    fn a_node_that_tells_no_time_is_refused() {
        let policies = [undo(true), Policy::Missing, Policy::Overwrite];
        assert_eq!(policies.map(|it| it.decide(&saved_at(10), &CurrentKey::default()).ok()), [None, None, Some(Add)]);
    }

    #[test]
    fn only_an_earlier_state_is_salvaged() {
        let context =
            |writes: &[u64]| writes.iter().map(|&id| Dot { actor: ActorId(id), counter: 1 }).collect::<CausalContext>();
        let decisions = |replaces_older, adds_missing| {
            let salvage = Salvage { replaces_older, adds_missing };
            [&[][..], &[1], &[1, 2], &[1, 2, 3], &[1, 3], &[3]]
                .map(|it| salvage.compare_contexts(&context(&[1, 2]), &context(it)))
        };
        assert_eq!(decisions(true, true), [Add, Replace, Known, Known, Diverged, Diverged]);
        assert_eq!(decisions(false, false), [Withheld, Diverged, Known, Known, Diverged, Diverged]);
    }

    #[test]
    fn a_register_that_was_written_after_the_old_one_is_never_older() {
        let of = |actor| CausalContext::from_iter([Dot { actor, counter: 1 }]);
        let register = of(ActorId::REGISTER);
        assert_eq!([Some(9), Some(11), None].map(|it| can_be_older(&register, it, 10)), [true, false, false]);
        assert!(can_be_older(&of(ActorId(7)), Some(11), 10), "other contexts need no clock");
    }
}
