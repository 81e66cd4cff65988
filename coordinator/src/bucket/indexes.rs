//! The bucket property `indexes`.

use std::collections::BTreeMap;

use rondo_storage::index::{FieldsError, IndexFields};
use rondo_storage::key::check_bucket;
use serde::Deserialize;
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
    check_bucket(name).map_err(|_| "names of indexes with the same characters and length as those of buckets")?;
    let pointers = match fields {
        Value::Null => return Err(format!("the indexes that are to stay: to drop {name}, leave it out")),
        Value::String(only) => Ok(vec![only.clone()]),
        list => Vec::<String>::deserialize(list).map_err(|_| FieldsError::Count),
    };
    pointers.and_then(IndexFields::try_from).map_err(|allowed| format!("for {name}, {allowed}"))
}
