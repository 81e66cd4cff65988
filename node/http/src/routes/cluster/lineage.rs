//! Works out from the vector clocks of a key's replicas which version descends from which.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::timestamp;
use rondo_api::versions::{self, Descent, Label, Lineage};
use rondo_storage::versions::register::Round;
use rondo_storage::versions::{ActorId, Dot, Object};

/// The number of hex digits that stand for a storage instance whose node is not known.
const INSTANCE_DIGITS: usize = 8;

/// The storage instances in the vector clocks of these objects.
pub(super) fn instances(objects: &[&Object]) -> BTreeSet<ActorId> {
    objects.iter().flat_map(|object| clock(object)).map(|dot| dot.actor).collect()
}

/// Relates the versions of these objects. `writers` has the name of the node behind each storage instance.
pub(super) fn of(objects: &[&Object], writers: &BTreeMap<ActorId, String>) -> Lineage {
    let stored: BTreeSet<Dot> = objects.iter().flat_map(|object| dots(object)).collect();
    let mut ancestors_of: BTreeMap<BTreeSet<Dot>, BTreeSet<Dot>> = BTreeMap::new();
    for object in objects {
        // A replica that has seen a write and no longer stores it has replaced it.
        let seen = objects.iter().flat_map(|other| seen_by(object, other)).chain(clock(object));
        let own = dots(object);
        let replaced: Vec<Dot> = seen.filter(|dot| !own.contains(dot)).collect();
        ancestors_of.entry(own).or_default().extend(replaced);
    }
    let replaced: BTreeSet<Dot> = ancestors_of.values().flatten().copied().collect();
    let current = &stored - &replaced;

    let written = instances(objects);
    let label = |dot: Dot| if written.contains(&dot.actor) { label(dot, writers) } else { at_time("merged", dot) };
    let labels = |dots: &BTreeSet<Dot>| {
        let mut oldest_first = Vec::from_iter(dots);
        oldest_first.sort_by_key(|dot| dot.counter);
        oldest_first.into_iter().map(|dot| label(*dot)).collect()
    };
    let labelled = |dot: &Dot| Label {
        dot: versions::Dot { actor: dot.actor.to_string(), counter: dot.counter },
        label: label(*dot),
    };
    ancestors_of.retain(|versions, ancestors| !versions.is_empty() && !ancestors.is_empty());
    let descent = |(versions, ancestors)| Descent { versions: labels(versions), ancestors: labels(ancestors) };
    Lineage {
        labels: stored.union(&replaced).map(labelled).collect(),
        descent: ancestors_of.iter().map(descent).collect(),
        concurrent: if current.len() > 1 { labels(&current) } else { Vec::new() },
    }
}

/// The versions of `other` that `object` has seen.
fn seen_by(object: &Object, other: &Object) -> impl Iterator<Item = Dot> {
    // The version of a merged document is not a write, so no vector clock contains it.
    let has_document = other.is_document() && object.context.covers(&other.context);
    dots(other).into_iter().filter(move |dot| has_document || object.context.contains(*dot))
}

fn clock(object: &Object) -> impl Iterator<Item = Dot> {
    object.context.actors().map(|(actor, counter)| Dot { actor, counter })
}

fn dots(object: &Object) -> BTreeSet<Dot> {
    object.siblings.iter().map(|sibling| sibling.dot).collect()
}

fn label(dot: Dot, writers: &BTreeMap<ActorId, String>) -> String {
    if dot.actor == ActorId::REGISTER {
        return format!("round {} write {}", Round::of(dot).0, dot.counter as u32);
    }
    let instance = dot.actor.to_string();
    at_time(writers.get(&dot.actor).map_or(&instance[..INSTANCE_DIGITS], String::as_str), dot)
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
        assert_eq!(label(unknown, &BTreeMap::new()), "20eb759d@15:13:30.865382");
        assert_eq!(label(Round(3).dot(7), &BTreeMap::new()), "round 3 write 7");
    }
}
