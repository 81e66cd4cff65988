//! The bucket property `indexes`.

use std::collections::BTreeMap;

use rondo_ring::KeyGroup;
use rondo_storage::index::IndexFields;
use rondo_storage::key::check_bucket;
use serde_json::Value;

/// The indexes of a bucket, by name.
pub type Indexes = BTreeMap<String, IndexFields>;

/// The maximum number of indexes of a bucket.
const INDEXES_MAX: usize = 8;

/// Reads the whole set, or returns the allowed values.
pub(super) fn parse(value: &Value) -> Result<Indexes, String> {
    let all = match value {
        Value::Null => return Ok(Indexes::new()),
        Value::Object(all) if all.len() <= INDEXES_MAX => all,
        _ => {
            return Err(format!(
                r#"up to {INDEXES_MAX} names with their fields, as in {{"mail":["/mail"]}}; null for none"#
            ));
        }
    };
    all.iter().map(|(name, fields)| Ok((name.clone(), index(name, fields)?))).collect()
}

fn index(name: &str, fields: &Value) -> Result<IndexFields, String> {
    if check_bucket(name).is_err() || KeyGroup::applies_to(name) {
        return Err("index names of 1 to 255 bytes from A-Z a-z 0-9 . _ -".into());
    }
    if fields.is_null() {
        return Err(format!("only the indexes to keep: to drop {name}, leave it out"));
    }
    IndexFields::try_from(fields.clone()).map_err(|allowed| format!("for {name}, {allowed}"))
}
