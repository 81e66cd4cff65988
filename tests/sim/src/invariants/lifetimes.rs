//! A new lifetime is no new value (V9): the version keeps its dot, so the other invariants say that it neither conflicts with a
//! later write nor outlives a delete. And an acknowledged lifetime is not lost.

use rondo_coordinator::WriteAnswer;
use rondo_storage::Key;
use rondo_storage::versions::{Dot, Object};

use crate::history::{Acknowledged, At, History, KeyHistory, Label, WriteRecord};

/// Name of the invariant.
pub const NAME: &str = "a new lifetime is no new value";
/// Name of the other one.
pub const KEPT: &str = "no acknowledged lifetime is lost";

/// A request for a new lifetime.
#[derive(Clone, Debug)]
pub struct Renewal {
    /// The version that is to get it.
    pub of: Dot,
    /// Whether all new lifetimes of this version end after the run.
    pub is_long: bool,
    /// The expiry time in the answer.
    pub expires_us: Option<u64>,
}

/// Checks and records a successful write.
pub fn on_written(history: &mut History, asked: &WriteRecord, written: &WriteAnswer, at: At) {
    let Some(renewal) = history.key(&asked.key).renewals.get_mut(&asked.label) else { return };
    renewal.expires_us = Some(written.expires_us);
    let of = renewal.of;
    history.count("lifetimes renewed");
    if written.dot != of {
        history.violated(NAME, at, format!("{:?}: {of:?} has become {:?}", asked.key, written.dot));
    }
}

/// Checks an object against the acknowledged renewals that it must know.
pub fn on_object(history: &mut History, key: &Key, object: &Object, must_know: impl Fn(&Label) -> bool, at: At) {
    let Some(of_key) = history.keys.get(key) else { return };
    let is_lost = |(write, renewal): &(&Acknowledged, &Renewal)| {
        let Some(version) = object.siblings.iter().find(|version| version.dot == renewal.of) else {
            return must_stay(history, of_key, renewal);
        };
        // Renewals that are whole seconds apart can have the same expiry time, which then tells none of them.
        let held = (version.dot, version.metadata.expires_us);
        let is_set_once = || of_key.lifetimes_set.iter().filter(|set| **set == held).count() == 1;
        let is_outdated = |(earlier, its): (&Acknowledged, &Renewal)| {
            earlier.at < write.began
                && earlier.write.w > earlier.write.n / 2
                && !earlier.write.sloppy
                && history.losses == 0
                && (its.of, its.expires_us) == (held.0, Some(held.1))
                && is_set_once()
        };
        version.metadata.renewed_us == 0 || kept(history, of_key).any(is_outdated)
    };
    let lost = kept(history, of_key).filter(|(it, _)| must_know(&it.write.label)).find(is_lost);
    if let Some((_, renewal)) = lost {
        history.violated(KEPT, at, format!("{key:?}: {renewal:?} is not in {object:?}"));
    }
}

/// The acknowledged renewals that no fault may have lost.
fn kept<'a>(history: &'a History, of_key: &'a KeyHistory) -> impl Iterator<Item = (&'a Acknowledged, &'a Renewal)> {
    let kept = of_key.acknowledged.iter().filter(|write| !history.may_be_lost(&write.write));
    kept.filter_map(|write| Some((write, of_key.renewals.get(&write.write.label)?)))
}

/// Whether nothing can have ended the version. Any later write may remove it, at an owner that has only its old lifetime.
fn must_stay(history: &History, of_key: &KeyHistory, renewal: &Renewal) -> bool {
    renewal.is_long
        && history.times("clock jumps") == 0
        && of_key.coordinated.last().is_some_and(|last| last.dot == renewal.of)
        && of_key.dots.get(&renewal.of).is_some_and(|label| of_key.coordinations(label).count() == 1)
        && !of_key.is_replaced(renewal.of)
}
