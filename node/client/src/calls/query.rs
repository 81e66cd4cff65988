//! The options that make a listing a *query*, which finds keys by the fields of their JSON values in a secondary index.

use std::borrow::Cow;
use std::fmt::Debug;

use rondo_ring::KeyGroup;

use crate::Listing;

/// The value with which a query compares a field: a string, a number, a boolean, or [`NULL`](Self::NULL). Its type
/// matters, so `42` does not find `"42"`.
#[derive(Clone, Debug)]
pub struct FieldValue(Cow<'static, str>);

impl FieldValue {
    /// JSON's `null`. It does not match a value that lacks the field.
    pub const NULL: Self = Self(Cow::Borrowed("null"));

    /// Takes a JSON literal as it is written, such as a number with more digits than an `f64` has. The node checks it.
    pub fn literal(json: impl Into<String>) -> Self {
        Self(json.into().into())
    }
}

/// Implements `From` for each of these types, with `$write` as the function that formats it as JSON.
macro_rules! field_value_from {
    ($write:expr, $($kind:ty),*) => {$(
        impl From<$kind> for FieldValue {
            fn from(value: $kind) -> Self {
                Self::literal($write(&value))
            }
        }
    )*};
}

field_value_from!(format_string, &str, &String, String);
field_value_from!(ToString::to_string, bool, i8, i16, i32, i64, u8, u16, u32, u64, usize);
field_value_from!(ToString::to_string, serde_json::Value, &serde_json::Value);
field_value_from!(format_float, f32, f64);

fn format_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Formats NaN as `NaN`, which the node rejects. `serde_json` would write `null`, and the query would find other keys.
fn format_float(number: &impl Debug) -> String {
    format!("{number:?}")
}

impl Listing {
    /// Makes the listing a query on this index of the bucket.
    ///
    /// [`eq`](Self::eq) fixes the leading fields of the index, and the remaining ones are *open*. Keys come in the
    /// order of the open fields, and then of their names. The listing's prefix applies to the first open field. The
    /// node rejects `after`, `end` and `delimiter` in a query.
    ///
    /// While the index is being built, the query waits. At the client's timeout, it fails as
    /// [`Unavailable`](crate::ErrorKind::Unavailable) with the problem `index-building`.
    pub fn index(self, name: &str) -> Self {
        // With `typed`, the node reads the values of `eq` and of the bounds as JSON.
        let listing = self.with_parameter("index", name).with_parameter("typed", "true");
        Self { is_query: true, ..listing }
    }

    /// Finds only keys of this group. It is required if the index's first field is `"group"`, and rejected otherwise.
    pub fn group(self, name: &str) -> Self {
        let request = self.request.routed_to_group(KeyGroup::of_key(&self.bucket, name));
        Self { request, ..self }.with_parameter("group", name)
    }

    /// Requires the next field of the index to equal this value. Call it once for each leading field.
    pub fn eq(self, value: impl Into<FieldValue>) -> Self {
        self.with_parameter("eq", &value.into().0)
    }

    /// Requires the first open field to be greater than this value.
    pub fn gt(self, value: impl Into<FieldValue>) -> Self {
        self.with_parameter("gt", &value.into().0)
    }

    /// Requires the first open field to be at least this value.
    pub fn gte(self, value: impl Into<FieldValue>) -> Self {
        self.with_parameter("gte", &value.into().0)
    }

    /// Requires the first open field to be less than this value.
    pub fn lt(self, value: impl Into<FieldValue>) -> Self {
        self.with_parameter("lt", &value.into().0)
    }

    /// Requires the first open field to be at most this value.
    pub fn lte(self, value: impl Into<FieldValue>) -> Self {
        self.with_parameter("lte", &value.into().0)
    }

    /// Lists the keys that the index has skipped because they exceed one of its limits. A query can miss these.
    pub fn skipped(self) -> Self {
        self.with_parameter("skipped", "true")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_keeps_its_type() {
        let values: [FieldValue; 7] =
            [42.into(), "42".into(), "a\"\n".into(), true.into(), 1e300.into(), f64::NAN.into(), FieldValue::NULL];
        assert_eq!(values.map(|value| value.0), ["42", r#""42""#, r#""a\"\n""#, "true", "1e300", "NaN", "null"]);
    }
}
