//! What a node does not give up when it learns an edition of another branch of the catalogue (G25).
//!
//! With a lower generation, stores would refuse the rows of the higher one, and no refill would end. Without a revocation, a
//! leaked token would be valid again. Without the entry of the defaults, the catalogue would take the founders' N for the one in
//! force. The node keeps all this in force, and proposes it until it is decided.

use std::collections::BTreeMap;

use rondo_coordinator::BucketState;
use rondo_gossip::catalogue::{Entries, Writes};
use rondo_storage::versions::Generation;

use super::access::{is_token, revocations};
use super::defaults;

/// Entries that are in force here in place of the decided ones. `None` removes the entry.
pub(crate) type Amendments = BTreeMap<String, Option<String>>;

/// The number of amendments in one edit. All those of tokens fit.
pub(crate) const PROPOSED_MAX: usize = revocations::ENDED_MAX + 2;

/// The writes that give `after` the revocations, defaults and generations of `before`, in this order. There are none if `after`
/// descends from `before`.
pub(crate) fn between(before: &dyn Entries, after: &dyn Entries) -> Writes {
    let changed = before.values().filter(|(name, entry)| !is_token(name) && after.value(name) != Some(entry));
    let fallen = changed.filter(|(name, entry)| generation(after.value(name)) < generation(Some(entry)));
    let buckets = fallen.map(|(name, entry)| (name.into(), Some(entry.into())));
    let chosen = before.value(defaults::ENTRY).filter(|_| after.value(defaults::ENTRY).is_none());
    let chosen = chosen.map(|entry| (defaults::ENTRY.into(), Some(entry.into())));
    revocations::lost(before, after).into_iter().chain(chosen).chain(buckets).collect()
}

fn generation(entry: Option<&str>) -> Generation {
    entry.and_then(|entry| serde_json::from_str::<BucketState>(entry).ok()).unwrap_or_default().generation
}
