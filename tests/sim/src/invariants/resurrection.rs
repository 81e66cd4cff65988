//! No resurrection: an answer that knows a write, or must know it, has no version that the write replaced or deleted.

use rondo_storage::Key;
use rondo_storage::versions::{Dot, Object, Sibling};

use super::name;
use crate::exclusions::CIRCLE;
use crate::history::{Acknowledged, At, Coordinated, History, KeyHistory, Label, ReadRecord};

/// Name of the invariant.
pub const NAME: &str = "no resurrection";

/// Checks an object that a client reads.
pub fn on_object(history: &mut History, key: &Key, object: &Object, at: At) {
    let Some(of_key) = history.keys.get(key) else { return };
    let mut found = Vec::new();
    for sibling in object.siblings.iter().filter(|sibling| sibling.value.is_some()) {
        let replaces = |by: &&Coordinated| {
            by.dot != sibling.dot && object.context.contains(by.dot) && has_replaced(of_key, by, sibling.dot)
        };
        if let Some(by) = of_key.coordinated.iter().find(replaces) {
            let label = name(&sibling.metadata.content_type);
            found.push(format!("{key:?}: {label} is back, but {} had replaced it", name(&by.label)));
        }
    }
    found.into_iter().for_each(|what| history.violated(NAME, at, what));
}

/// Checks a successful read against the writes that it must know (R + W > N).
pub fn on_read(history: &mut History, asked: &ReadRecord, object: &Object, at: At) {
    let Some(of_key) = history.keys.get(&asked.key) else { return };
    let lost = |label: &Label| of_key.writes.get(label).is_some_and(|write| history.may_be_lost(write));
    let is_required = |by: &Coordinated| {
        asked.must_cover.iter().any(|(label, dot)| by.dot == *dot && by.label == *label) && !lost(&by.label)
    };
    let found = shown_in_spite_of(of_key, is_required, object);
    found.into_iter().for_each(|what| history.violated(NAME, at, format!("{:?}: {what}", asked.key)));
}

/// Checks the merged objects of all owners at the end of the run.
pub fn in_the_end(history: &mut History, key: &Key, merged: &Object, at: At) {
    let Some(of_key) = history.keys.get(key) else { return };
    let is_kept = |by: &Coordinated| {
        let is_it = |write: &&Acknowledged| write.dot == by.dot && write.write.label == by.label;
        of_key.acknowledged.iter().any(|write| is_it(&write) && !history.may_be_lost(&write.write))
    };
    let found = shown_in_spite_of(of_key, is_kept, merged);
    found.into_iter().for_each(|what| history.violated(NAME, at, format!("{key:?}: {what}")));
}

/// Finds versions that a known write has replaced.
///
/// This compares dots. The reference model checks that no second copy of a request returns.
fn shown_in_spite_of(of_key: &KeyHistory, is_known: impl Fn(&Coordinated) -> bool, object: &Object) -> Vec<String> {
    let shown = object.siblings.iter().filter(|sibling| sibling.value.is_some());
    let replacing = |sibling: &Sibling| {
        let label = &sibling.metadata.content_type;
        let replaces = |by: &&Coordinated| by.label != *label && is_known(by) && has_replaced(of_key, by, sibling.dot);
        let by = of_key.coordinated.iter().find(replaces)?;
        Some(format!("{} is back, but {} had replaced it", name(label), name(&by.label)))
    };
    shown.filter_map(replacing).collect()
}

/// Whether this attempt has replaced the version for good. It has not if the version comes after a twin of the attempt.
fn has_replaced(of_key: &KeyHistory, by: &Coordinated, version: Dot) -> bool {
    let closes_circle = |twin: &Coordinated| are_twins(by, twin) && comes_after(of_key, version, twin.dot);
    by.replaces.contains(version) && !CIRCLE.applies_if(of_key.coordinations(&by.label).any(closes_circle))
}

/// Whether these are two attempts of a request that did not know of each other, unlike the two rounds of an overwrite.
fn are_twins(one: &Coordinated, other: &Coordinated) -> bool {
    let knows = |one: &Coordinated, other: &Coordinated| one.replaces.contains(other.dot);
    one.label == other.label && one.dot != other.dot && !knows(one, other) && !knows(other, one)
}

/// Whether a chain of replacements leads from the later dot to the earlier one. Twins count as one link of the chain.
fn comes_after(of_key: &KeyHistory, later: Dot, earlier: Dot) -> bool {
    let (mut reached, mut rest): (Vec<_>, Vec<_>) = of_key.coordinated.iter().partition(|it| it.dot == later);
    while let Some(write) = reached.pop() {
        let covers = |dot| of_key.overwritten.iter().any(|(by, covered)| *by == write.label && covered.contains(dot));
        let is_next = |it: &mut &Coordinated| write.replaces.contains(it.dot) || covers(it.dot) || are_twins(write, it);
        reached.extend(rest.extract_if(.., is_next));
        if reached.iter().any(|it| it.dot == earlier) {
            return true;
        }
    }
    false
}
