//! Resolves JSON Pointers (RFC 6901), such as `/user/id`, without reformatting the JSON that they point into.

use serde_json::value::RawValue;

use super::fields::{Fields, index_of};

/// Returns the names and indexes along a pointer. A text that is not a pointer counts as a single name.
pub(crate) fn steps(pointer: &str) -> Vec<String> {
    let is_pointer = pointer.is_empty() || pointer.starts_with('/');
    if !is_pointer {
        return vec![pointer.into()];
    }

    let unescape = |step: &str| step.replace("~1", "/").replace("~0", "~");
    pointer.split('/').skip(1).map(unescape).collect()
}

/// Appends a name or an index to a pointer.
pub(crate) fn join(pointer: &str, step: &str) -> String {
    let escaped = step.replace('~', "~0").replace('/', "~1");
    format!("{pointer}/{escaped}")
}

/// Finds the value that a user has named in a record. `name` is the name of a field, or a pointer.
pub(crate) fn find<'a>(record: &Fields<'a>, name: &str) -> Result<&'a RawValue, String> {
    // A field with this very name wins, even if the name looks like a pointer.
    let top_level = field(record, name);
    if top_level.is_ok() || !name.starts_with('/') {
        return top_level;
    }

    let steps = steps(name);
    let mut value = field(record, &steps[0])?;
    for step in &steps[1..] {
        let inner_fields = Fields::parse_any(value.get())?;
        value = field(&inner_fields, step)?;
    }

    Ok(value)
}

/// Returns a top-level field. Unless a name matches exactly, letter case is ignored.
fn field<'a>(fields: &Fields<'a>, name: &str) -> Result<&'a RawValue, String> {
    let index = index_of(fields.names(), name)?;
    let (_, value) = fields.entries[index];
    Ok(value)
}
