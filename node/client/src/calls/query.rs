//! The options that make a listing a query: it then finds keys by fields of their JSON values.

use std::borrow::Cow;
use std::fmt::Debug;

use rondo_ring::KeyGroup;

use crate::Listing;

/// What a query compares a field with: a text, a number, a boolean, or [`NULL`](Self::NULL). Its type counts, so `42` does
/// not find `"42"`.
#[derive(Clone, Debug)]
pub struct FieldValue(Cow<'static, str>);

impl FieldValue {
    /// JSON's `null`. A value that lacks the field does not have it.
    pub const NULL: Self = Self(Cow::Borrowed("null"));

    /// Takes a JSON literal as it is written, such as a number with more digits than an `f64` has. The node checks it.
    pub fn literal(json: impl Into<String>) -> Self {
        Self(json.into().into())
    }
}

macro_rules! written_as {
    ($write:expr, $($kind:ty),*) => {$(
        impl From<$kind> for FieldValue {
            fn from(value: $kind) -> Self {
                Self::literal($write(&value))
            }
        }
    )*};
}

written_as!(quoted, &str, &String, String);
written_as!(ToString::to_string, bool, i8, i16, i32, i64, u8, u16, u32, u64, usize);
written_as!(ToString::to_string, serde_json::Value, &serde_json::Value);
written_as!(fraction, f32, f64);

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// `serde_json` would write NaN as `null`, and so find other keys. The node refuses this spelling.
fn fraction(number: &impl Debug) -> String {
    format!("{number:?}")
}

impl Listing {
    /// Finds keys through this index of the bucket. They come in the order of the fields that [`eq`](Self::eq) leaves open,
    /// and then of their names. The listing's prefix is that of the first open field. The node refuses `after`, `end` and
    /// `delimiter`.
    ///
    /// While the index is being built, the query waits. When the client's timeout is over, it fails as
    /// [`Unavailable`](crate::ErrorKind::Unavailable) with the problem `index-building`.
    pub fn index(self, name: &str) -> Self {
        Self { is_query: true, ..self.with("index", name).with("typed", "true") }
    }

    /// Finds only keys of this group. It is required if the index's first field is `"group"`, and rejected otherwise.
    pub fn group(self, name: &str) -> Self {
        let request = self.request.within(KeyGroup::of_key(&self.bucket, name));
        Self { request, ..self }.with("group", name)
    }

    /// The next field of the index equals this value. Call it once for each leading field.
    pub fn eq(self, value: impl Into<FieldValue>) -> Self {
        self.with("eq", &value.into().0)
    }

    /// The first open field is greater than this value.
    pub fn gt(self, value: impl Into<FieldValue>) -> Self {
        self.with("gt", &value.into().0)
    }

    /// The first open field is at least this value.
    pub fn gte(self, value: impl Into<FieldValue>) -> Self {
        self.with("gte", &value.into().0)
    }

    /// The first open field is less than this value.
    pub fn lt(self, value: impl Into<FieldValue>) -> Self {
        self.with("lt", &value.into().0)
    }

    /// The first open field is at most this value.
    pub fn lte(self, value: impl Into<FieldValue>) -> Self {
        self.with("lte", &value.into().0)
    }

    /// Lists the keys that the index has skipped because they exceed one of its limits. A query can miss these.
    pub fn skipped(self) -> Self {
        self.with("skipped", "true")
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
