//! Parses the bucket property `indexes`: the names of the bucket's secondary indexes, and the JSON fields of each.
//!
//! The property is always replaced as a whole, so a client drops an index by leaving it out.

use std::collections::BTreeMap;

use rondo_ring::KeyGroup;
use rondo_storage::index::IndexFields;
use rondo_storage::key::check_bucket;
use serde_json::Value;

/// The indexes of a bucket, by name.
pub type Indexes = BTreeMap<String, IndexFields>;

/// The maximum number of indexes of a bucket.
const INDEXES_MAX: usize = 8;

/// Parses all indexes of a bucket. The error describes the allowed values.
pub(super) fn parse(value: &Value) -> Result<Indexes, String> {
    let definitions = match value {
        Value::Null => return Ok(Indexes::new()),
        Value::Object(definitions) if definitions.len() <= INDEXES_MAX => definitions,
        _ => {
            return Err(format!(
                r#"up to {INDEXES_MAX} names with their fields, as in {{"mail":["/mail"]}}; null for none"#
            ));
        }
    };

    let mut indexes = Indexes::new();
    for (name, fields) in definitions {
        indexes.insert(name.clone(), parse_index(name, fields)?);
    }
    Ok(indexes)
}

fn parse_index(name: &str, fields: &Value) -> Result<IndexFields, String> {
    // An index name follows the rules for the name of a bucket that is not grouped. `applies_to` recognises the names
    // of grouped buckets.
    if check_bucket(name).is_err() || KeyGroup::applies_to(name) {
        return Err("index names of 1 to 255 bytes from A-Z a-z 0-9 . _ -".into());
    }

    if fields.is_null() {
        return Err(format!("only the indexes to keep: to drop {name}, leave it out"));
    }

    IndexFields::try_from(fields.clone()).map_err(|allowed| format!("for {name}, {allowed}"))
}
