//! A listing is complete. It contains every key that R owners cannot all lack and that no write can have removed. It is
//! sorted, and it contains no key that was never written.

use std::collections::BTreeSet;

use rondo_coordinator::ListAnswer;
use rondo_storage::Key;

use super::read_your_writes;
use crate::history::{At, History, ListRecord};

/// Name of the invariant.
pub const NAME: &str = "a listing is complete";

/// Returns those of `keys` that a listing from R owners must contain if it begins now. The keys are never deleted.
pub fn must_have(history: &mut History, keys: &[Key], r: u8) -> BTreeSet<String> {
    let mut required = BTreeSet::new();
    for key in keys {
        let known = read_your_writes::must_cover(history.key(key), r);
        let of_key = &history.keys[key];
        if known.iter().any(|(label, _)| of_key.writes.get(label).is_some_and(|write| !history.may_be_lost(write))) {
            required.insert(key.key().to_string());
        }
    }
    required
}

/// Checks a successful listing.
pub fn on_list(history: &mut History, asked: &ListRecord, list: &ListAnswer, at: At) {
    history.count("listings");
    let mut bad = Vec::new();
    if !list.items.is_sorted_by(|one, next| one.key < next.key) {
        bad.push("not in order".to_string());
    }
    for key in &asked.must_have {
        if list.next.is_none() && !list.items.iter().any(|item| item.key == *key) {
            bad.push(format!("lacks {key}"));
        }
    }
    for item in &list.items {
        if !history.keys.keys().any(|key| key.key() == item.key) {
            bad.push(format!("has {}, which was never written", item.key));
        }
    }
    bad.into_iter().for_each(|what| history.violated(NAME, at, what));
}
