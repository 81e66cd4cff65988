//! A read honours its context: the answer covers everything that the client has seen.

use rondo_storage::versions::Object;

use crate::history::{At, History, ReadRecord};

/// Name of the invariant.
pub const NAME: &str = "the context of a read is honoured";

/// Checks a successful read.
pub fn on_read(history: &mut History, asked: &ReadRecord, object: &Object, at: At) {
    let Some(context) = &asked.at_least else { return };
    history.count("reads with a context");
    let Some(of_key) = history.keys.get(&asked.key) else { return };
    // Once the replicas agree on a stable context without a lost write, they cannot tell it from a deleted one.
    let is_kept = |label| !of_key.writes.get(label).is_some_and(|write| history.may_be_lost(write));
    let mut seen = of_key.dots.iter().filter(|(dot, _)| context.contains(**dot));
    if let Some((dot, _)) = seen.find(|(dot, label)| !of_key.is_known(object, **dot) && is_kept(*label)) {
        history.violated(NAME, at, format!("{:?}: {:?} does not cover {dot:?}", asked.key, object.context));
    }
}
