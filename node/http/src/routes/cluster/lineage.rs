//! Works out which versions of a key descend from which, for `GET /v1/replicas`.
//!
//! The input is each member's copy of the key. No history is stored, but a copy's vector clock (`context`) shows which
//! writes it has seen. If it has seen a write and does not store it, its versions have replaced that write. The
//! versions that no copy has replaced are current, and if there are several, they are concurrent. For example:
//!
//! ```text
//! copy on   stores   has seen
//! n1        A        A
//! n2        B        A, B       so B descends from A
//! n3        C        A, C       so C descends from A, and B and C are concurrent
//! ```
//!
//! A write is identified by its dot: a counter, and the id of the storage instance (`actor`) that has numbered it. The
//! response shows a readable *label* instead, such as `n1@14:03:30.865382`: that instance's node, and the counter as a
//! time.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::timestamp;
use rondo_api::versions::{self, Descent, Label, Lineage};
use rondo_storage::versions::register::Round;
use rondo_storage::versions::{ActorId, Dot, Object};

/// If the node of a storage instance is not known, a label shows this many hex digits of the instance's id instead.
const INSTANCE_DIGITS: usize = 8;

/// The storage instances in the vector clocks of these objects.
pub(super) fn instances(objects: &[&Object]) -> BTreeSet<ActorId> {
    objects.iter().flat_map(|object| clock_dots(object)).map(|dot| dot.actor).collect()
}

/// Relates the versions in these copies of a key. `writers` has the name of the node behind each storage instance.
pub(super) fn of(objects: &[&Object], writers: &BTreeMap<ActorId, String>) -> Lineage {
    let ancestors_of = ancestors_by_versions(objects);
    let stored: BTreeSet<Dot> = objects.iter().flat_map(|object| version_dots(object)).collect();
    let replaced: BTreeSet<Dot> = ancestors_of.values().flatten().copied().collect();
    let current = &stored - &replaced;

    let labeller = Labeller { instances: instances(objects), writers };

    let mut labels = Vec::new();
    for &dot in stored.union(&replaced) {
        labels.push(Label {
            dot: versions::Dot { actor: dot.actor.to_string(), counter: dot.counter },
            label: labeller.label(dot),
        });
    }

    let mut descent = Vec::new();
    for (versions, ancestors) in &ancestors_of {
        if !versions.is_empty() && !ancestors.is_empty() {
            descent.push(Descent { versions: labeller.labels(versions), ancestors: labeller.labels(ancestors) });
        }
    }

    let concurrent = if current.len() > 1 { labeller.labels(&current) } else { Vec::new() };
    Lineage { labels, descent, concurrent }
}

/// Maps the set of versions that a copy stores to the writes that those versions have replaced. Copies with the same
/// versions share an entry.
fn ancestors_by_versions(objects: &[&Object]) -> BTreeMap<BTreeSet<Dot>, BTreeSet<Dot>> {
    let mut ancestors_of: BTreeMap<BTreeSet<Dot>, BTreeSet<Dot>> = BTreeMap::new();
    for object in objects {
        // A clock says only how far it has seen each actor, so the earlier writes cannot be listed from it. The dots
        // that are known are the clock's own entries, and those of the versions that some copy still stores.
        let mut seen: BTreeSet<Dot> = objects.iter().flat_map(|other| seen_by(object, other)).collect();
        seen.extend(clock_dots(object));

        let stored = version_dots(object);
        let replaced = &seen - &stored;
        ancestors_of.entry(stored).or_default().extend(replaced);
    }
    ancestors_of
}

/// The versions of `other` that `object` has seen.
fn seen_by(object: &Object, other: &Object) -> impl Iterator<Item = Dot> {
    // Concurrent writes to a document merge into one version. No single write has made that version, so no vector clock
    // contains its dot. It counts as seen if `object` has seen all writes in the clock of `other`.
    let has_seen_document = other.is_document() && object.context.covers(&other.context);
    version_dots(other).into_iter().filter(move |dot| has_seen_document || object.context.contains(*dot))
}

/// The entries of the object's vector clock: the latest write that it has seen from each actor.
fn clock_dots(object: &Object) -> impl Iterator<Item = Dot> {
    object.context.actors().map(|(actor, counter)| Dot { actor, counter })
}

/// The dots of the versions that the object stores.
fn version_dots(object: &Object) -> BTreeSet<Dot> {
    object.siblings.iter().map(|sibling| sibling.dot).collect()
}

/// Makes the labels for the dots of one key.
struct Labeller<'a> {
    /// The storage instances in the key's vector clocks.
    instances: BTreeSet<ActorId>,
    writers: &'a BTreeMap<ActorId, String>,
}

impl Labeller<'_> {
    fn label(&self, dot: Dot) -> String {
        // A dot whose actor is in no vector clock belongs to a merged document.
        if !self.instances.contains(&dot.actor) {
            return at_time("merged", dot);
        }
        write_label(dot, self.writers)
    }

    /// The labels of these dots, oldest first.
    fn labels(&self, dots: &BTreeSet<Dot>) -> Vec<String> {
        let mut oldest_first = Vec::from_iter(dots);
        oldest_first.sort_by_key(|dot| dot.counter);
        oldest_first.into_iter().map(|dot| self.label(*dot)).collect()
    }
}

fn write_label(dot: Dot, writers: &BTreeMap<ActorId, String>) -> String {
    // In a linearizable bucket, the counter has the leader's round in its upper half and a sequence number below.
    if dot.actor == ActorId::REGISTER {
        return format!("round {} write {}", Round::of(dot).0, dot.counter as u32);
    }

    match writers.get(&dot.actor) {
        Some(name) => at_time(name, dot),
        None => at_time(&dot.actor.to_string()[..INSTANCE_DIGITS], dot),
    }
}

/// A node's counter follows its clock in µs, so it is easiest to read as a time.
fn at_time(writer: &str, dot: Dot) -> String {
    format!("{writer}@{}", timestamp(dot.counter).strftime("%H:%M:%S.%6f"))
}

#[cfg(test)]
mod tests {
    use rondo_storage::versions::{Metadata, Sibling};

    use super::*;

    /// Writes on the node with this number, in this second, with the context of `read`.
    fn written(read: &Object, node: u64, second: u64) -> Object {
        let (mut object, dot) = (read.clone(), Dot { actor: ActorId(node), counter: second * 1_000_000 });
        object.update(&read.context, Sibling { dot, value: Some("v".into()), metadata: Metadata::default() });
        object
    }

    /// Returns the descent and the concurrent versions, with times shortened to their seconds.
    fn related(objects: &[&Object]) -> (Vec<String>, String) {
        let lineage = of(objects, &(1..=3).map(|node| (ActorId(node), format!("n{node}"))).collect());
        let short = |labels: &[String]| labels.join(" ").replace("00:00:0", "").replace(".000000", "");
        let descent = lineage.descent.iter().map(|it| format!("{} < {}", short(&it.versions), short(&it.ancestors)));
        (descent.collect(), short(&lineage.concurrent))
    }

    #[test]
    fn the_versions_of_the_dynamo_paper_are_related_as_in_its_figure_3() {
        let d1 = written(&Object::default(), 1, 1);
        let d2 = written(&d1, 1, 2);
        let (d3, d4) = (written(&d2, 2, 3), written(&d2, 3, 4));
        let mut both = d3.clone();
        both.merge(d4.clone());
        let d5 = written(&both, 1, 5);

        assert_eq!(related(&[&d1, &d1]), (vec![], "".into()));
        assert_eq!(related(&[&d1, &d2]), (vec!["n1@2 < n1@1".into()], "".into()));
        assert_eq!(related(&[&d3, &d4]), (vec!["n2@3 < n1@2".into(), "n3@4 < n1@2".into()], "n2@3 n3@4".into()));
        assert_eq!(related(&[&both]), (vec!["n2@3 n3@4 < n1@2".into()], "n2@3 n3@4".into()));
        assert_eq!(related(&[&d5, &d4]), (vec!["n1@5 < n2@3 n3@4".into(), "n3@4 < n1@2".into()], "".into()));
    }

    #[test]
    fn a_write_without_a_known_node_still_has_a_label() {
        let unknown = Dot { actor: ActorId(0x20eb_759d_0000_0001), counter: 1_798_902_810_865_382 };
        assert_eq!(write_label(unknown, &BTreeMap::new()), "20eb759d@15:13:30.865382");
        assert_eq!(write_label(Round(3).dot(7), &BTreeMap::new()), "round 3 write 7");
    }
}
