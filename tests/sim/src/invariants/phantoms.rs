//! No phantoms. A client wrote every value that is read, to that key, and the write was not reported as not applied.

use rondo_coordinator::Failure;
use rondo_storage::Key;
use rondo_storage::versions::Object;

use super::{is_not_applied, name};
use crate::history::{At, History, WriteRecord};

/// Name of the invariant.
pub const NAME: &str = "no phantom";

/// Records a failed write.
pub fn on_failed_write(history: &mut History, asked: &WriteRecord, failure: &Failure) {
    if is_not_applied(failure) {
        history.count("writes not applied");
        history.key(&asked.key).not_applied.insert(asked.label.clone());
    }
}

/// Checks the versions of an object.
pub fn on_object(history: &mut History, key: &Key, object: &Object, at: At) {
    let mut found = Vec::new();
    let of_key = history.key(key);
    for sibling in &object.siblings {
        let label = &sibling.metadata.content_type;
        let asked = of_key.writes.get(label);
        let fits = |asked: &WriteRecord| match &sibling.value {
            Some(value) => !asked.deletes && value == label,
            None => asked.deletes,
        };
        if !asked.is_some_and(fits) {
            found.push(format!("{key:?}: {} was never written to this key", name(label)));
        } else if of_key.not_applied.contains(label) {
            found.push(format!("{key:?}: {} is there, but was reported as not applied", name(label)));
        }
    }
    found.into_iter().for_each(|what| history.violated(NAME, at, what));
}
