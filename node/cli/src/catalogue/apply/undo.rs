//! `rondo apply EARLIER --undo LATER`: rolls back from a later file of declarations to an earlier one.
//!
//! A file declares properties of buckets, and access tokens. Applying it leaves alone whatever it does not mention, so
//! applying the earlier file again is not enough:
//!
//! ```text
//! earlier file:     carts: { w: 2 }
//! later file:       carts: { w: 3, ttl: 60 }
//! to be applied:    carts: { w: 2, ttl: null }
//! ```
//!
//! So `plan` adds such resets to the earlier declarations, which the caller then applies as usual. It also takes out
//! the declarations of tokens that a rollback must not create. It only reads from the cluster.

use std::path::Path;

use rondo_client::Endpoint;
use serde_json::{Map, Value};

use super::file::Declarations;
use crate::bulk::backup::definitions;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

type Properties = Map<String, Value>;

/// Changes the `earlier` declarations, which come from `file`, so that applying them undoes the `later` ones. If both
/// are empty, it sends no request.
pub(super) async fn plan(
    earlier: &mut Declarations,
    later: Declarations,
    file: &Path,
    endpoints: &[Endpoint],
) -> Result<(), Failure> {
    if !later.buckets.is_empty() {
        // The properties that the buckets have in the cluster now, and the cluster's defaults.
        let buckets = Buckets::read(endpoints).await?;

        for (name, later_properties) in later.buckets {
            let mut properties = earlier.buckets.remove(&name).unwrap_or_default();
            add_resets(&name, &mut properties, &later_properties, buckets.properties(&name), &buckets.defaults);

            if !properties.is_empty() {
                earlier.buckets.insert(name, properties);
            }
        }
    }

    // A token that only the later file creates stays in the cluster. Tell the user so.
    for (name, token) in &later.tokens {
        if !token.revoked && !earlier.tokens.contains_key(name) {
            say(&format!("token {name} is kept, because revoking it could not be undone"));
        }
    }

    if !earlier.tokens.is_empty() {
        skip_missing_tokens(earlier, file, endpoints).await?;
    }

    Ok(())
}

/// Removes the declarations of tokens that the cluster lacks, or whose token file is gone.
///
/// A token that the cluster lacks may have been revoked, and a rollback must not bring it back. The cluster cannot be
/// relied on to refuse it, because it remembers only some revoked secrets.
async fn skip_missing_tokens(earlier: &mut Declarations, file: &Path, endpoints: &[Endpoint]) -> Result<(), Failure> {
    let existing = definitions(endpoints).await?.tokens.unwrap_or_default();

    earlier.tokens.retain(|name, token| {
        // `token_file` holds the token's secret. Its path is relative to the directory of `file`.
        let lacks_file = token.token_file.as_ref().is_some_and(|path| !file.with_file_name(path).exists());
        let is_in_cluster = existing.iter().any(|existing| existing.name == *name);

        // A revocation needs neither the file nor the token.
        if token.revoked {
            return true;
        }

        if lacks_file || !is_in_cluster {
            say(&format!("token {name} is skipped: it was revoked, or its file is missing"));
            return false;
        }

        true
    });

    Ok(())
}

/// Adds to `earlier` the default of each property that only `later` sets.
///
/// `current` are the bucket's properties in the cluster. A property that has its default there needs no reset, as when
/// the cluster has refused the later declaration.
fn add_resets(bucket: &str, earlier: &mut Properties, later: &Properties, current: &Properties, defaults: &Properties) {
    for (property, value) in current {
        if defaults.get(property) == Some(value) {
            continue;
        }
        let Some(later_value) = later.get(property) else { continue };

        // If both files set the property, the earlier value replaces the later one. The exception is `limits`, whose
        // members change one by one, and so must be reset one by one.
        if let Some(earlier_value) = earlier.get_mut(property) {
            if property == "limits"
                && let Value::Object(earlier_limits) = earlier_value
                && let Value::Object(later_limits) = later_value
                && let Value::Object(current_limits) = value
            {
                add_resets(bucket, earlier_limits, later_limits, current_limits, &Map::new());
            }
            continue;
        }

        // `n`, `mode` and `conflict=merge` are never reset. The bucket may have had them before they were declared, and
        // their defaults would drop replicas or guarantees.
        if property == "n" || property == "mode" || value == "merge" {
            say(&format!("bucket {bucket} keeps its {property}"));
            continue;
        }

        // `strict` is reset with null. Any explicit value would keep it from following later changes of the default.
        if property == "strict" {
            earlier.insert(property.clone(), Value::Null);
            continue;
        }

        // A property that `defaults` does not list is turned off: with false if it is a flag, and otherwise with null.
        let default = match defaults.get(property) {
            Some(default) => default.clone(),
            None if value.is_boolean() => false.into(),
            None => Value::Null,
        };
        earlier.insert(property.clone(), default);
    }
}
