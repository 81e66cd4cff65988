//! A condition on one field of a JSON value.

use bytes::Bytes;

use super::json::{self, Cursor};
use super::{DocumentError, Path, spelling};

/// Holds if the field has one of some values. They are compared as in the `test` of a JSON Patch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldTest {
    pointer: String,
    names: Vec<String>,
    /// Canonical JSON.
    values: Vec<Bytes>,
}

impl FieldTest {
    /// The maximum number of values. One in a URL has no type, so it can stand for a number and for a text.
    pub const VALUES_MAX: usize = 2;
    /// The maximum size of a value, in bytes of JSON.
    pub const VALUE_BYTES_MAX: usize = 1_024;

    /// Takes a JSON Pointer and JSON texts. `None` if one of them is invalid, or beyond its limit.
    pub fn new(pointer: &str, values: &[impl AsRef<[u8]>]) -> Option<Self> {
        let names = Path::names_of(pointer).filter(|names| Path::new(names).is_ok())?;
        let fits = |json: &&[u8]| json.len() <= Self::VALUE_BYTES_MAX;
        let read = |json: &[u8]| canonical(Some(json).filter(fits)?).ok().filter(|json| fits(&&json[..]));
        let values: Vec<Bytes> = values.iter().map(|json| read(json.as_ref())).collect::<Option<_>>()?;
        (1..=Self::VALUES_MAX).contains(&values.len()).then(|| Self { pointer: pointer.into(), names, values })
    }

    /// The JSON Pointer to the field.
    pub fn pointer(&self) -> &str {
        &self.pointer
    }

    /// The values, as JSON.
    pub fn values(&self) -> &[Bytes] {
        &self.values
    }

    /// Whether all tests hold for a stored value. None does if that is not JSON. A missing field is not `null`.
    pub(crate) fn all_hold(tests: &[Self], stored: &[u8]) -> bool {
        let pointers = Vec::from_iter(tests.iter().map(|test| &test.names[..]));
        let Ok(parts) = json::select_each(stored, &pointers) else { return false };
        tests.iter().zip(parts).all(|(test, part)| matches!(part, Ok(Some(part)) if test.accepts(part)))
    }

    fn accepts(&self, part: &[u8]) -> bool {
        let Ok(found) = canonical(part) else { return false };
        self.values.iter().any(|value| spelling::is_same(Some(&found[..]), Some(&value[..])))
    }
}

fn canonical(text: &[u8]) -> Result<Bytes, DocumentError> {
    json::canonical(&mut Cursor::checked(text)?).map(Bytes::from)
}
