//! `rondo apply --undo`: the way back from a later file to an earlier one.

use std::path::Path;

use rondo_client::Endpoint;
use serde_json::{Map, Value};

use super::Declared;
use crate::bulk::backup::definitions;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

type Properties = Map<String, Value>;

/// Changes the earlier declarations, which are in `file`, so that they undo the later ones. Without any, it asks no node.
pub(super) async fn plan(
    earlier: &mut Declared,
    later: Declared,
    file: &Path,
    endpoints: &[Endpoint],
) -> Result<(), Failure> {
    if !later.buckets.is_empty() {
        let buckets = Buckets::read(endpoints).await?;
        for (name, later) in later.buckets {
            let mut properties = earlier.buckets.remove(&name).unwrap_or_default();
            reset(&name, &mut properties, &later, buckets.properties(&name), &buckets.defaults);
            earlier.buckets.extend((!properties.is_empty()).then_some((name, properties)));
        }
    }
    for (name, _) in later.tokens.iter().filter(|(name, token)| !token.revoked && !earlier.tokens.contains_key(*name)) {
        say(&format!("token {name} is kept, because revoking it could not be undone"));
    }
    if !earlier.tokens.is_empty() {
        // The cluster remembers only some revoked texts. So any token that it lacks counts as revoked.
        let present = definitions(endpoints).await?.tokens.unwrap_or_default();
        earlier.tokens.retain(|name, token| {
            let has_text = token.token_file.as_ref().is_none_or(|text| file.with_file_name(text).exists());
            let applies = token.revoked || has_text && present.iter().any(|token| token.name == *name);
            if !applies {
                say(&format!("token {name} is skipped: it was revoked, or its file is missing"));
            }
            applies
        });
    }
    Ok(())
}

/// Adds the default of each property that only the later declaration names. It looks only at those that the bucket has now,
/// because the later one may have been refused.
fn reset(bucket: &str, earlier: &mut Properties, later: &Properties, present: &Properties, defaults: &Properties) {
    for (property, value) in present.iter().filter(|(property, value)| defaults.get(*property) != Some(*value)) {
        match (earlier.get_mut(property), later.get(property), value) {
            // Limits change one by one. Any other object is replaced as a whole.
            (Some(Value::Object(limits)), Some(Value::Object(later)), Value::Object(present))
                if property == "limits" =>
            {
                reset(bucket, limits, later, present, &Map::new())
            }
            (Some(_), ..) | (_, None, _) => {}
            // The bucket may have had these before they were declared. Their defaults would drop copies or guarantees.
            _ if property == "n" || property == "mode" || value == "merge" => {
                say(&format!("bucket {bucket} keeps its {property}"))
            }
            // With any other value, the bucket would no longer follow the default.
            _ if property == "strict" => drop(earlier.insert(property.clone(), Value::Null)),
            _ => {
                let off = if value.is_boolean() { false.into() } else { Value::Null };
                earlier.insert(property.clone(), defaults.get(property).cloned().unwrap_or(off));
            }
        }
    }
}
