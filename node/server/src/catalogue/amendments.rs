//! Computes the writes that repair a catalogue which has forgotten earlier decisions.
//!
//! If most voters are restored from old disks, they go on deciding from an old state, and their entries replace the
//! ones that a node had. Most differences are simply accepted, but three losses would do harm (G25):
//!
//! - Without a revocation, a leaked token would be valid again.
//! - Without the entry of the bucket defaults, the default N would revert to the one with which the cluster was
//!   bootstrapped.
//! - If a bucket went back to a lower generation (the count of its mode changes), stores would refuse the rows written
//!   in the higher one, and no refill would ever end.
//!
//! The writes that repair these three are *amendments*. The node applies them on top of the decided entries, and
//! proposes them until they are decided too.

use std::collections::BTreeMap;

use rondo_coordinator::BucketState;
use rondo_gossip::catalogue::{Entries, Writes};
use rondo_storage::versions::Generation;

use super::access::{is_token, revocations};
use super::defaults;

/// Entries that are in force here in place of the decided ones. `None` removes the entry.
pub(crate) type Amendments = BTreeMap<String, Option<String>>;

/// The most amendments in one edit. That is enough for every revocation, and the two entries that list revoked tokens.
pub(crate) const PROPOSED_MAX: usize = revocations::ENDED_MAX + 2;

/// The writes that give `after` the revocations, defaults and generations of `before`, in this order. `before` is the
/// entries that this node had, and `after` is those that replace them. There are no writes if `after` descends from
/// `before`.
pub(crate) fn between(before: &dyn Entries, after: &dyn Entries) -> Writes {
    let mut writes = revocations::repeat_lost_revocations(before, after);

    // The entry of the defaults is never removed, so if it is missing, it was forgotten.
    if let Some(entry) = before.value(defaults::ENTRY)
        && after.value(defaults::ENTRY).is_none()
    {
        writes.push((defaults::ENTRY.into(), Some(entry.into())));
    }

    for (name, entry) in before.values() {
        if is_token(name) || after.value(name) == Some(entry) {
            continue;
        }

        if generation(after.value(name)) < generation(Some(entry)) {
            writes.push((name.into(), Some(entry.into())));
        }
    }

    writes
}

/// The generation in a bucket's entry. It is the first generation if the entry is missing or cannot be read.
fn generation(entry: Option<&str>) -> Generation {
    let state = entry.and_then(|entry| serde_json::from_str::<BucketState>(entry).ok());
    state.unwrap_or_default().generation
}
