//! Converts between a bucket's properties and the text of its entry in the catalogue.
//!
//! An entry is one JSON object, with the bucket's properties and the fields of its [`BucketState`]. N, R, W and
//! `strict` either follow the cluster's defaults, or are the bucket's *own*. The state says which: `has_own_n`,
//! `has_own_strict`, and `has_own_levels` for R and W together. These flags are not stored, but follow from the entry,
//! which has two forms. For a bucket with its own N of 5, and the default R and W:
//!
//! ```text
//! newer form  {"n":5, …, "began_with_default":false}
//! older form  {"n":5, "r":"quorum", "w":"quorum", …}
//! ```
//!
//! - The newer form has only the own values, so a change of the defaults rewrites no entry. It is recognised by the
//!   field [`BEGAN_WITH_DEFAULT`].
//! - The older form has all values, so the own ones must be inferred. Release 0.3.0 wrote it, and so does any node that
//!   still uses the gossiped registry.
//!
//! When the N of a bucket with data changes, a *resize* copies the data. It starts from the N with which the bucket
//! began, which two fields of the state record. In a cluster that was bootstrapped with a default N of 3:
//!
//! | the bucket | `first_default` | `resized_from` | it is resized |
//! |---|---|---|---|
//! | follows the default | 3 | none | whenever the default changes |
//! | followed it, then was set to 5 | 3 | 3 | by itself, to 5 |
//! | began with its own N of 2 | none | none | not at all |
//! | began with 2, then was set to 5 | none | 2 | by itself, to 5 |
//!
//! `resized_from` is stored in the entry. `first_default` is not, because it is either unset or the default from the
//! bootstrap. The newer form says which in `began_with_default`.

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

    // Keep only the properties. That drops the state's fields, and also the properties of a later release, so that the
    // known ones still apply during an upgrade.
    fields.retain(|name, _| Bucket::FIELDS.contains(&&**name));
    // `changed` returns a copy of `at_bootstrap` with the entry's properties applied. Values that the entry lacks are
    // only placeholders until the end, where `applied_to` gives the present default to all that are not own.
    let at_bootstrap = defaults.at_bootstrap();
    let bucket = at_bootstrap.changed(&fields).ok()?;

    // An entry can also consist of state alone.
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

    // A rare case: keep a bucket with its own N out of the resizes of the default.
    //
    // 1. The bucket begins with the default N of 3, so it has `first_default`.
    // 2. It is given its own N of 3. Its N has not changed, so the entry gets no `resized_from`.
    // 3. The default rises to 5 (`was_resized`). With these two fields, the bucket would be resized along with it.
    //
    // With `resized_from`, it is resized by itself "from 3 to 3", and so stays as it is. For a bucket that did not
    // begin with the default, `first_default` is `None`, and the assignment does nothing.
    if state.has_own_n && defaults.was_resized() && state.resized_from.is_none() {
        state.resized_from = state.first_default;
    }

    Some(defaults.applied_to(Bucket { state, ..bucket }))
}

/// Works out which values are a bucket's own, for an entry that has every property. The releases that wrote this form
/// could not change the defaults, so a value is the bucket's own if it differs from `at_bootstrap`.
fn infer_from_older_form(state: &mut BucketState, bucket: &Bucket, at_bootstrap: &Bucket) {
    // A linearizable bucket always has its own N. So does one whose R or W is a number rather than a word such as
    // `quorum`, because R + W > N might not hold with another N.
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

    // `are_decided` is true for the catalogue, and false for the gossiped registry, which gets the older form. Every
    // release that has a catalogue can read the newer one.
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

/// Whether an entry of the gossiped registry describes a linearizable bucket. The mode does not follow the cluster's
/// defaults, so any defaults will do to parse the entry.
pub(crate) fn is_linearizable(entry: &Entry) -> bool {
    let Some(text) = &entry.value else { return false };
    let bucket = read_entry(text, &Defaults::bootstrapped(Bucket::default()));
    bucket.is_some_and(|bucket| bucket.is_linearizable())
}
