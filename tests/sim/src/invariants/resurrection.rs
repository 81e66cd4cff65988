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
            by.dot != sibling.dot && object.context.contains(by.dot) && has_replaced(of_key, by, sibling.dot, object)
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

/// Checks the merged objects of all replicas at the end of the run.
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
        let replaces =
            |by: &&Coordinated| by.label != *label && is_known(by) && has_replaced(of_key, by, sibling.dot, object);
        let by = of_key.coordinated.iter().find(replaces)?;
        Some(format!("{} is back, but {} had replaced it", name(label), name(&by.label)))
    };
    shown.filter_map(replacing).collect()
}

/// Whether this attempt has replaced a version of the object for good.
fn has_replaced(of_key: &KeyHistory, by: &Coordinated, version: Dot, object: &Object) -> bool {
    by.replaces.contains(version) && !CIRCLE.applies_if(survives_circle(of_key, by, version, object))
}

/// Whether the version is all that is left of a circle: it has replaced one attempt of a request, and another attempt has replaced it.
fn survives_circle(of_key: &KeyHistory, by: &Coordinated, version: Dot, object: &Object) -> bool {
    let earlier = replaced_by(of_key, version, Links::All);
    let in_order = replaced_by(of_key, version, Links::Seen);
    // A duplicate that has seen the version did not come before it. And if the version has seen the duplicate, `by` has found its receipt.
    let closes_circle = |duplicate: &Coordinated| {
        let is_unordered = !duplicate.replaces.contains(version) && !in_order.contains(&duplicate.dot);
        are_duplicates(by, duplicate) && is_unordered && earlier.contains(&duplicate.dot)
    };
    // A survivor is kept only because the key would have no value without it.
    let is_alone = !object.siblings.iter().any(|other| earlier.contains(&other.dot));
    is_alone && of_key.coordinations(&by.label).any(closes_circle)
}

/// Whether these are two attempts of a request that did not know of each other, unlike the two rounds of an overwrite.
fn are_duplicates(one: &Coordinated, other: &Coordinated) -> bool {
    let knows = |one: &Coordinated, other: &Coordinated| one.replaces.contains(other.dot);
    one.label == other.label && one.dot != other.dot && !knows(one, other) && !knows(other, one)
}

/// The links of a chain of replacements.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Links {
    /// From a write to what its client or its coordinator had seen.
    Seen,
    /// Also to what its second round has covered, and to its duplicates.
    All,
}

/// The dots to which a chain of replacements leads from this one.
fn replaced_by(of_key: &KeyHistory, later: Dot, links: Links) -> Vec<Dot> {
    let (mut to_follow, mut rest): (Vec<_>, Vec<_>) = of_key.coordinated.iter().partition(|it| it.dot == later);
    let mut reached = Vec::new();
    while let Some(write) = to_follow.pop() {
        let covers = |dot| of_key.overwritten.iter().any(|(by, covered)| *by == write.label && covered.contains(dot));
        let is_next = |it: &mut &Coordinated| {
            write.replaces.contains(it.dot) || links == Links::All && (covers(it.dot) || are_duplicates(write, it))
        };
        for next in rest.extract_if(.., is_next) {
            reached.push(next.dot);
            to_follow.push(next);
        }
    }
    reached
}
