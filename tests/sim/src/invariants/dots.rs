//! A dot is never used twice for a key. A new dot is also not covered by any earlier object or context: replicas would
//! take the write for an old one and drop it.

use bytes::Bytes;
use rondo_storage::Key;
use rondo_storage::store::Updated;
use rondo_storage::versions::{CausalContext, Dot, Object};

use super::name;
use crate::history::{At, Coordinated, History, Label};

/// Name of the invariant.
pub const NAME: &str = "a dot is never used twice";
const UNSEEN: &str = "a write covers only what it knows";

/// Checks and records a client's write that a store has carried out. `replaces` is what the client had seen, or `None`
/// if the write replaces everything that the store held.
pub fn on_update(
    history: &mut History,
    key: &Key,
    (label, deletes): (&Label, bool),
    replaces: Option<CausalContext>,
    updated: &Updated,
    at: At,
) {
    let object = Object::decode(&updated.object).unwrap_or_default();
    let covered = history.key(key).claimed.contains(updated.dot);
    history.key(key).claimed.join(&object.context);
    let replaces = replaces.unwrap_or_else(|| all_but(&object, updated));
    let made = Coordinated { label: label.clone(), dot: updated.dot, replaces, deletes };
    if coordinated(history, key, made, at) && covered {
        let what = format!("{key:?}: the new dot {:?} of {} was already covered", updated.dot, name(label));
        history.violated(NAME, at, what);
    }
}

/// Records what a blind write replaces although its coordinator did not hold it.
pub fn on_overwrite(history: &mut History, key: &Key, envelope: &Bytes) {
    let object = Object::decode(envelope).unwrap_or_default();
    let of_key = history.key(key);
    of_key.claimed.join(&object.context);
    let mut labels: Vec<Label> = object.dots().filter_map(|dot| of_key.dots.get(&dot).cloned()).collect();
    if labels.is_empty() {
        // A DELETE has covered a rival that had replaced its tombstone. So no version tells which request this is.
        let is_open = |label: &Label| of_key.acknowledged.iter().all(|done| done.write.label != *label);
        let mut covered = of_key.coordinated.iter().filter(|it| it.deletes && object.context.contains(it.dot));
        labels.extend(covered.rfind(|it| is_open(&it.label)).map(|it| it.label.clone()));
    }
    of_key.overwritten.extend(labels.into_iter().map(|label| (label, object.context.clone())));
}

/// Records the dot of a write. Returns whether the dot is new.
pub fn coordinated(history: &mut History, key: &Key, made: Coordinated, at: At) -> bool {
    let of_key = history.key(key);
    match of_key.dots.get(&made.dot) {
        // The request was repeated, and the store returned the version of the first time.
        Some(same) if *same == made.label => {}
        Some(other) => {
            let what = format!("{key:?}: {:?} belongs to both {} and {}", made.dot, name(other), name(&made.label));
            history.violated(NAME, at, what);
        }
        None => {
            of_key.dots.insert(made.dot, made.label.clone());
            of_key.coordinated.push(made);
            return true;
        }
    }
    false
}

/// Returns what a blind write has replaced: everything that its object covers and does not hold.
fn all_but(object: &Object, updated: &Updated) -> CausalContext {
    let mut context = object.context.clone();
    let others = object.dots().filter(|dot| !object.attempts_of(updated.dot).any(|own| own == *dot));
    others.for_each(|dot| object.withhold(dot, &mut context));
    context
}

/// Checks a client's write that a fallback has carried out. A write that it covers without knowing it would be lost.
pub fn on_fallback_update(history: &mut History, key: &Key, known: &CausalContext, updated: &Updated, at: At) {
    let covered = Object::decode(&updated.object).unwrap_or_default().context;
    let of_key = history.key(key);
    let unseen = of_key.dots.iter().filter(|(dot, _)| covered.contains(**dot) && !known.contains(**dot));
    let unseen: Vec<String> = unseen.filter(|(dot, _)| **dot != updated.dot).map(|(_, label)| name(label)).collect();
    let is_forgotten = |dot: &Dot| dot.actor == updated.dot.actor && *dot < updated.dot && !known.contains(*dot);
    let has_forgotten = of_key.dots.keys().any(is_forgotten);
    history.add("writes of a fallback that has forgotten its earlier ones", has_forgotten.into());
    for label in unseen {
        history.violated(
            UNSEEN,
            at,
            format!("{key:?}: {:?} covers {label}, which the fallback did not know", updated.dot),
        );
    }
}
