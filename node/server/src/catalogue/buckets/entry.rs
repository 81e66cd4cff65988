//! Converts between a bucket's properties and the text of its entry in the catalogue.
//!
//! An entry is one JSON object, with the properties that clients have set and the fields of the [`BucketState`]. It
//! leaves out N, R, W and `strict` where they follow the defaults, so that a change of the defaults rewrites no entry.
//!
//! There is also an older form, which has every property. Release 0.3.0 wrote it, and so does any node that still uses
//! the gossiped registry. The field [`BEGAN_WITH_DEFAULT`] tells the two forms apart.
//!
//! The state records which values are the bucket's *own*, and so do not follow the defaults: `has_own_n`,
//! `has_own_strict`, and `has_own_levels` for R and W together. Its `first_default` is the N with which the bucket
//! began, if that was the default N.

use rondo_coordinator::{Bucket, BucketState};
use rondo_gossip::Entry;
use rondo_gossip::catalogue::Entries;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::catalogue::defaults::{Defaults, has_a_number};

/// The field of an entry that says whether the bucket began with the default N. Entries in the older form lack it.
const BEGAN_WITH_DEFAULT: &str = "began_with_default";

/// Parses the entry of a bucket, and fills in the defaults. `None` if this release cannot read it.
pub(crate) fn read_entry(text: &str, defaults: &Defaults) -> Option<Bucket> {
    let mut fields: Map<_, _> = serde_json::from_str(text).ok()?;
    let mut state = BucketState::deserialize(&fields).ok()?;
    let began_with_default = fields.get(BEGAN_WITH_DEFAULT).and_then(Value::as_bool);

    // This also drops the properties of a later release, so that the known ones still apply during an upgrade.
    fields.retain(|name, _| Bucket::FIELDS.contains(&&**name));
    // Start from the defaults with which the cluster was bootstrapped. The present ones are applied at the end.
    let at_bootstrap = defaults.at_bootstrap();
    let bucket = at_bootstrap.changed(&fields).ok()?;

    state.has_properties = !fields.is_empty();
    state.has_own_strict = bucket.strict.is_some();

    match began_with_default {
        Some(began_with_default) => {
            state.has_own_n = fields.contains_key("n");
            state.has_own_levels = fields.contains_key("r");
            state.first_default = if began_with_default { Some(at_bootstrap.n) } else { None };
        }
        None => infer_from_older_form(&mut state, &bucket, &at_bootstrap),
    }

    // A *resize* moves a bucket's data when its N changes, and a resize of the default N takes along all buckets that
    // began with that default. This bucket has since got its own N, and must be left out. Setting `resized_from`, the N
    // that it began with, gives it its own entry in the topology.
    if state.has_own_n && defaults.was_resized() && state.resized_from.is_none() {
        state.resized_from = state.first_default;
    }

    Some(defaults.applied_to(Bucket { state, ..bucket }))
}

/// Works out which values are a bucket's own, for an entry that has every property. The releases that wrote this form
/// could not change the defaults, so a value is the bucket's own if it differs from `at_bootstrap`.
fn infer_from_older_form(state: &mut BucketState, bucket: &Bucket, at_bootstrap: &Bucket) {
    // A linearizable bucket always has its own N, and so does one whose R or W is a number.
    let needs_own_n = bucket.is_linearizable() || has_a_number(bucket);
    state.has_own_n = bucket.n != at_bootstrap.n || needs_own_n;
    state.has_own_levels = bucket.r != at_bootstrap.r || bucket.w != at_bootstrap.w;

    // `resized_from` is the N with which the bucket began, if `n` has changed since it got data.
    let first_n = state.resized_from.unwrap_or(bucket.n);
    let began_with_default = first_n == at_bootstrap.n && !bucket.is_linearizable();
    state.first_default = if began_with_default { Some(at_bootstrap.n) } else { None };
}

/// The JSON fields of a bucket's entry, in the form that suits `entries`. If there are no fields, the bucket needs no
/// entry.
pub(crate) fn entry_fields(bucket: &Bucket, entries: &dyn Entries) -> Map<String, Value> {
    let state = &bucket.state;

    let mut fields = Map::new();
    if state.has_properties {
        fields.extend(json_fields(bucket));
    }
    fields.extend(json_fields(state));

    // Entries that the voters do not decide belong to the registry, which gets the older form. Every release that has a
    // catalogue can read the newer one.
    if !entries.are_decided() || fields.is_empty() {
        return fields;
    }

    fields.retain(|name, _| match name.as_str() {
        "n" => state.has_own_n,
        "r" | "w" => state.has_own_levels,
        "strict" => state.has_own_strict,
        _ => true,
    });
    fields.insert(BEGAN_WITH_DEFAULT.into(), state.first_default.is_some().into());
    fields
}

/// The fields of one part of an entry: the properties, or the state.
fn json_fields(part: &impl Serialize) -> Map<String, Value> {
    serde_json::to_value(part).and_then(Map::deserialize).expect("invariant: both parts are JSON objects")
}

/// Whether an entry of the registry describes a linearizable bucket.
pub(crate) fn is_linearizable(entry: &Entry) -> bool {
    let Some(text) = &entry.value else { return false };
    let bucket = read_entry(text, &Defaults::bootstrapped(Bucket::default()));
    bucket.is_some_and(|bucket| bucket.is_linearizable())
}
