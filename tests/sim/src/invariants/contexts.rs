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
    let seen = of_key.dots.keys().filter(|dot| context.contains(**dot));
    if let Some(dot) = seen.copied().find(|dot| !of_key.is_known(object, *dot)) {
        history.violated(NAME, at, format!("{:?}: {:?} does not cover {dot:?}", asked.key, object.context));
    }
}
