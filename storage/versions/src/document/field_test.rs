//! A condition on one field of a JSON value, such as "`/status` is `"open"`".
//!
//! A conditional write carries these tests in its [`Condition`](crate::Condition), and is applied only if all of them
//! hold for the stored value.

use bytes::Bytes;

use super::json::{self, Cursor};
use super::{DocumentError, Path, spelling};

/// Holds if the field equals one of the given values. They are compared as in the `test` of a JSON Patch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldTest {
    pointer: String,
    /// The names in the pointer, such as `a` and `b` for `/a/b`.
    names: Vec<String>,
    /// Canonical JSON: without white space, with sorted members and the fewest escapes.
    values: Vec<Bytes>,
}

impl FieldTest {
    /// The maximum number of values. A value in a URL has no type, so it can stand for both a number and a string.
    pub const VALUES_MAX: usize = 2;
    /// The maximum size of a value, in bytes of JSON.
    pub const VALUE_BYTES_MAX: usize = 1_024;

    /// Takes a JSON Pointer and JSON texts. `None` if one of them is invalid, or beyond its limit.
    pub fn new(pointer: &str, values: &[impl AsRef<[u8]>]) -> Option<Self> {
        let names = Path::names_of(pointer)?;
        if Path::new(&names).is_err() {
            return None;
        }

        let values: Vec<Bytes> = values.iter().map(|json| Self::parse_value(json.as_ref())).collect::<Option<_>>()?;
        if values.is_empty() || values.len() > Self::VALUES_MAX {
            return None;
        }
        Some(Self { pointer: pointer.into(), names, values })
    }

    /// Returns the canonical form of a value. The size limit applies both to the text as sent and to that form.
    fn parse_value(json: &[u8]) -> Option<Bytes> {
        if json.len() > Self::VALUE_BYTES_MAX {
            return None;
        }
        canonical(json).ok().filter(|value| value.len() <= Self::VALUE_BYTES_MAX)
    }

    /// The JSON Pointer to the field.
    pub fn pointer(&self) -> &str {
        &self.pointer
    }

    /// The values, as JSON.
    pub fn values(&self) -> &[Bytes] {
        &self.values
    }

    /// Whether all tests hold for a stored value. No test holds if the value is not JSON, and a missing field does
    /// not equal `null`.
    pub(crate) fn all_hold(tests: &[Self], stored: &[u8]) -> bool {
        let pointers = Vec::from_iter(tests.iter().map(|test| &test.names[..]));
        let Ok(parts) = json::select_each(stored, &pointers) else { return false };
        tests.iter().zip(parts).all(|(test, part)| matches!(part, Ok(Some(part)) if test.accepts(part)))
    }

    fn accepts(&self, part: &[u8]) -> bool {
        let Ok(found) = canonical(part) else { return false };
        // `is_same` ignores differences in how equal values are written.
        self.values.iter().any(|value| spelling::is_same(Some(&found[..]), Some(&value[..])))
    }
}

fn canonical(text: &[u8]) -> Result<Bytes, DocumentError> {
    json::canonical(&mut Cursor::checked(text)?).map(Bytes::from)
}
