//! Replicas become equal. After the healing phase all replicas of a key hold the same versions and trust them. Each of
//! them removes dead rows at a time of its own.

use bytes::Bytes;
use rondo_storage::Key;
use rondo_storage::store::StoredKey;
use rondo_storage::versions::Object;

use crate::history::{At, History};

/// Name of the invariant.
pub const NAME: &str = "replicas become equal";

/// Checks what each replica holds at the end of the run. `held` has the replicas' indexes.
pub fn in_the_end(history: &mut History, key: &Key, held: &[(usize, StoredKey)], at: At) {
    let bytes = |stored: &StoredKey| match stored {
        StoredKey::Found(envelope) => {
            Object::decode(envelope).ok().map(|object| if object.has_value() { object.encode() } else { Bytes::new() })
        }
        StoredKey::Missing => Some(Bytes::new()),
        StoredKey::Unknown(_) => None,
    };
    let first = held.first().and_then(|(_, stored)| bytes(stored));
    for (node, stored) in held {
        match bytes(stored) {
            None => history.violated(NAME, at, format!("{key:?}: node {node} still does not trust its copy")),
            there if there != first => {
                let shown = |bytes: Option<Bytes>| bytes.and_then(|bytes| Object::decode(&bytes).ok());
                let (here, first) = (shown(there), shown(first.clone()));
                let text = format!("{key:?}: node {node} has {here:?}, and node {} has {first:?}", held[0].0);
                history.violated(NAME, at, text);
            }
            Some(_) => {}
        }
    }
}
