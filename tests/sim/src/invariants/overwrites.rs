//! Plain overwrites do not conflict while all replicas answer (C16). A version is hidden only if it is one, and only by another
//! one that was not acknowledged before it began.

use rondo_storage::Key;
use rondo_storage::versions::{Conflict, Object, Sibling};

use crate::history::{Acknowledged, At, History, KeyHistory};

/// Name of the invariant that holds in runs without faults.
pub const NAME: &str = "plain overwrites do not conflict";
/// Name of the invariant that holds in every run.
pub const HIDDEN: &str = "only an overwrite that has lost a race is hidden";

/// Checks an object that a client reads.
pub fn on_object(history: &mut History, key: &Key, object: &Object, at: At) {
    let Some(of_key) = history.keys.get(key) else { return };
    let is_shown = |version: &&Sibling| object.shown(0, Conflict::Siblings).any(|shown| shown.dot == version.dot);
    let (shown, hidden): (Vec<_>, Vec<_>) = object.live(0).partition(is_shown);
    let conflicts = shown.iter().filter(|version| has_majority(of_key, version) == Some(true)).count() > 1;
    let has_lost =
        |version: &Sibling| object.siblings.iter().any(|concurrent| may_hide(history, of_key, concurrent, version));
    if let Some(version) = hidden.iter().find(|version| !has_lost(version)) {
        history.violated(HIDDEN, at, format!("{key:?}: {:?} is hidden in {object:?}", version.dot));
    }
    if conflicts && history.is_healthy {
        history.violated(NAME, at, format!("{key:?}: a reader gets {shown:?}"));
    }
    history.add("overwrites hidden", hidden.len());
}

/// See [`KeyHistory::overwrites`].
fn has_majority(of_key: &KeyHistory, version: &Sibling) -> Option<bool> {
    of_key.overwrites.get(of_key.dots.get(&version.dot)?).copied()
}

fn may_hide(history: &History, of_key: &KeyHistory, concurrent: &Sibling, version: &Sibling) -> bool {
    let acknowledged = |it: &Sibling| of_key.acknowledged.iter().find(|write| write.dot == it.dot);
    let follows = |(first, second): (&Acknowledged, &Acknowledged)| {
        // A replica that has replaced the second cannot tell it of the first.
        first.at < second.write.began && !of_key.is_replaced(second.dot) && !history.may_be_lost(&first.write)
    };
    concurrent.dot != version.dot
        && has_majority(of_key, concurrent).and(has_majority(of_key, version)).is_some()
        && !acknowledged(concurrent).zip(acknowledged(version)).is_some_and(follows)
}
