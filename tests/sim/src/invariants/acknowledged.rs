//! No acknowledged write is lost. The replicas still hold it, or another write has replaced it. A write that was
//! acknowledged before this one was requested does not count as its replacement.

use rondo_storage::Key;
use rondo_storage::versions::{CausalContext, Object};

use super::name;
use crate::history::{Acknowledged, At, History, KeyHistory, Label};

/// Name of the invariant.
pub const NAME: &str = "no acknowledged write is lost";

/// Checks the merged objects of all replicas at the end of the run.
pub fn in_the_end(history: &mut History, key: &Key, merged: &Object, at: At) {
    let Some(of_key) = history.keys.get(key) else { return };
    let loss = |write: &Acknowledged| is_lost(of_key, write, merged).filter(|_| !history.may_be_lost(&write.write));
    let lost: Vec<String> = of_key.acknowledged.iter().filter_map(loss).collect();
    lost.into_iter().for_each(|what| history.violated(NAME, at, format!("{key:?}: {what}")));
}

fn is_lost(of_key: &KeyHistory, write: &Acknowledged, merged: &Object) -> Option<String> {
    let label = &write.write.label;
    if !of_key.is_known(merged, write.dot) {
        return Some(format!("{} ({:?}) is unknown to every owner", name(label), write.dot));
    }
    // For a delete, the dot in the context is enough.
    if write.write.deletes || of_key.labels(merged).any(|there| there == label) {
        return None;
    }
    let dots: Vec<_> = of_key.coordinations(label).map(|one| one.dot).collect();
    let is_older =
        |by: &Label| of_key.acknowledged.iter().any(|other| other.write.label == *by && other.at < write.write.began);
    let coordinated = of_key.coordinated.iter().map(|by| (&by.label, &by.replaces));
    let mut others = coordinated.chain(of_key.overwritten.iter().map(|(by, replaced)| (by, replaced)));
    let is_replaced_by = |(by, replaced): (&Label, &CausalContext)| {
        dots.iter().any(|dot| replaced.contains(*dot)) && by != label && !is_older(by)
    };
    let replaced = others.any(is_replaced_by);
    (!replaced).then(|| format!("{} ({:?}) is gone, although no write has replaced it", name(label), write.dot))
}
