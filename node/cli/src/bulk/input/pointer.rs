//! JSON Pointers (RFC 6901) into text that stays as it is written.

use serde_json::value::RawValue;

use super::fields::{Fields, position};

/// Returns the names and indexes along a pointer. Any other text counts as one name.
pub(crate) fn steps(pointer: &str) -> Vec<String> {
    if !pointer.is_empty() && !pointer.starts_with('/') {
        return vec![pointer.into()];
    }
    pointer.split('/').skip(1).map(|step| step.replace("~1", "/").replace("~0", "~")).collect()
}

/// Appends a name or an index to a pointer.
pub(crate) fn join(pointer: &str, step: &str) -> String {
    format!("{pointer}/{}", step.replace('~', "~0").replace('/', "~1"))
}

/// Finds what a user has named in a record. A field whose name only looks like a pointer counts first.
pub(crate) fn find<'a>(record: &Fields<'a>, name: &str) -> Result<&'a RawValue, String> {
    let part = |fields: &Fields<'a>, name: &str| position(fields.names(), name).map(|at| fields.0[at].1);
    let field = part(record, name);
    if field.is_ok() || !name.starts_with('/') {
        return field;
    }
    let steps = steps(name);
    steps[1..].iter().try_fold(part(record, &steps[0])?, |outer, step| part(&Fields::parts(outer.get())?, step))
}
