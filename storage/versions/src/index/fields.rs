//! Parses, checks and prints the definition of a secondary index: up to three JSON Pointers, and some options.
//!
//! Clients write a definition as JSON. Between nodes it travels as a list of strings, its [words](IndexFields::words).
//!
//! | JSON | words |
//! |---|---|
//! | `["/status","/created"]` | `/status`, `/created` |
//! | `["group","/status"]` | `group`, `/status` |
//! | `{"fields":["/status"]}` | `/status`, `keep_missing`, `through_arrays` |
//!
//! A list has all options off, whereas an object has two of them on unless it says otherwise. The word `group` before
//! the pointers makes an index whose queries stay within one group of keys.
//!
//! The `IndexOptions` apply to all fields: `keep_missing` indexes a JSON value even if it lacks the second or third
//! field, `ignore_case` compares texts without regard to case, and `through_arrays` lets a pointer lead into each item
//! of an array.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::options::IndexOptions;
use super::term::Literal;
use crate::document::{DEPTH_MAX, Path};

/// Stands before the pointers of an index whose queries stay within one group of keys.
const GROUP: &str = "group";

/// The fields of an index, in the order by which it is sorted, and its options.
///
/// In JSON it is a list of JSON Pointers (RFC 6901) if it has no option, and otherwise an object with `fields` and all
/// options. The hash of this JSON names the index on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub struct IndexFields {
    /// One for each pointer. Unlike the method `fields()` and the JSON member `fields`, this never includes `group`.
    fields: Arc<[Field]>,
    is_grouped: bool,
    options: IndexOptions,
}

/// A JSON Pointer such as `/a/b`, its segments (`names`: `a` and `b`), and copies of two options of its index.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Field {
    pointer: String,
    pub(super) names: Vec<String>,
    pub(super) ignores_case: bool,
    pub(super) leads_through_arrays: bool,
}

/// Why a JSON value is not a valid index definition. The message says what is allowed.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum FieldsError {
    #[error("a list of 1 to {} distinct JSON Pointers, such as [\"/status\"]", IndexFields::MAX)]
    Count,
    #[error("JSON Pointers, which begin with a slash and use ~ only in ~0 and ~1, such as \"/status\"")]
    Syntax,
    #[error("JSON Pointers of up to {} bytes and {DEPTH_MAX} segments", IndexFields::POINTER_BYTES_MAX)]
    Length,
    #[error("an object with fields, and with true or false for any of {}", IndexOptions::NAMES.join(", "))]
    Options,
}

impl IndexFields {
    /// The maximum number of fields, without the group.
    pub const MAX: usize = 3;
    /// The maximum number of [words](Self::words).
    pub const WORDS_MAX: usize = 1 + Self::MAX + IndexOptions::NAMES.len();
    /// The maximum length of a pointer in bytes.
    pub const POINTER_BYTES_MAX: usize = 256;

    /// Checks a definition. `fields` has the pointers, optionally preceded by the word `group`.
    pub fn new(fields: &[String], options: IndexOptions) -> Result<Self, FieldsError> {
        let is_grouped = fields.first().is_some_and(|first| first == GROUP);
        let pointers = if is_grouped { &fields[1..] } else { fields };

        if pointers.is_empty() || pointers.len() > Self::MAX {
            return Err(FieldsError::Count);
        }
        let has_repeats = pointers.iter().enumerate().any(|(index, pointer)| pointers[..index].contains(pointer));
        if has_repeats {
            return Err(FieldsError::Count);
        }

        let fields = pointers.iter().map(|pointer| Field::new(pointer, options)).collect::<Result<_, _>>()?;
        Ok(Self { fields, is_grouped, options })
    }

    /// Like [`new`](Self::new), for fields that are a JSON list of strings, or a single string.
    fn of_json_fields(fields: Value, options: IndexOptions) -> Result<Self, FieldsError> {
        if let Value::String(only) = fields {
            return Self::new(&[only], options);
        }
        let list = Vec::<String>::deserialize(fields).map_err(|_| FieldsError::Count)?;
        Self::new(&list, options)
    }

    /// The pointers.
    pub fn pointers(&self) -> impl ExactSizeIterator<Item = &str> {
        self.fields.iter().map(|field| field.pointer.as_str())
    }

    /// The fields as a client writes them: the pointers, after the word `group` if the index has it.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        let group: &[&str] = if self.is_grouped { &[GROUP] } else { &[] };
        group.iter().copied().chain(self.pointers())
    }

    /// Whether queries stay within one group of keys. Each index entry then begins with the group of its key.
    pub fn is_grouped(&self) -> bool {
        self.is_grouped
    }

    /// The options.
    pub fn options(&self) -> IndexOptions {
        self.options
    }

    /// Whether the index has neither `group` nor options. Any other index needs cluster version 9.
    pub fn is_plain(&self) -> bool {
        !self.is_grouped && self.options == IndexOptions::NONE
    }

    /// The definition as it travels between nodes: the fields, and then the names of the options that are on. For
    /// example, `["group", "/status", "ignore_case"]`.
    pub fn words(&self) -> Vec<String> {
        let options = self.options.named().into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name);
        self.fields().map(str::to_owned).chain(options.map(str::to_owned)).collect()
    }

    /// Reads [words](Self::words).
    pub fn of_words(mut words: Vec<String>) -> Result<Self, FieldsError> {
        // The options are at the end, in a fixed order. What remains are the fields.
        let mut options = IndexOptions::NONE;
        for name in IndexOptions::NAMES.into_iter().rev() {
            let is_on = words.pop_if(|last| *last == name).is_some();
            options.set(name, is_on)?;
        }
        Self::new(&words, options)
    }

    /// Brings a value from a query into the form that the index stores, by folding its case if the index ignores case.
    /// `None` if that form is too long.
    pub fn compared(&self, value: Literal) -> Option<Literal> {
        if self.options.ignore_case { value.folded() } else { Some(value) }
    }

    pub(super) fn all(&self) -> &[Field] {
        &self.fields
    }

    /// Whether a value is indexed even if it lacks the field with this number. The first field, 0, is always required.
    pub(super) fn may_lack(&self, field_number: usize) -> bool {
        self.options.keep_missing && field_number > 0
    }
}

impl Field {
    fn new(pointer: &str, options: IndexOptions) -> Result<Self, FieldsError> {
        let names = Path::names_of(pointer).ok_or(FieldsError::Syntax)?;
        if pointer.len() > IndexFields::POINTER_BYTES_MAX || names.len() > DEPTH_MAX {
            return Err(FieldsError::Length);
        }

        let IndexOptions { ignore_case, through_arrays, .. } = options;
        Ok(Self { pointer: pointer.into(), names, ignores_case: ignore_case, leads_through_arrays: through_arrays })
    }
}

impl TryFrom<Vec<String>> for IndexFields {
    type Error = FieldsError;

    fn try_from(fields: Vec<String>) -> Result<Self, FieldsError> {
        Self::new(&fields, IndexOptions::NONE)
    }
}

impl TryFrom<Value> for IndexFields {
    type Error = FieldsError;

    fn try_from(definition: Value) -> Result<Self, FieldsError> {
        let Value::Object(mut members) = definition else {
            return Self::of_json_fields(definition, IndexOptions::NONE);
        };

        // Every member other than `fields` must be an option. Unlike `NONE`, the defaults have `keep_missing` and
        // `through_arrays` on.
        let fields = members.remove("fields").ok_or(FieldsError::Options)?;
        let mut options = IndexOptions::default();
        for (name, value) in &members {
            let is_on = value.as_bool().ok_or(FieldsError::Options)?;
            options.set(name, is_on)?;
        }

        Self::of_json_fields(fields, options)
    }
}

impl From<IndexFields> for Value {
    fn from(index: IndexFields) -> Self {
        let fields = Self::from_iter(index.fields());
        if index.options == IndexOptions::NONE {
            return fields;
        }

        // The names are sorted, so the text is the same whether or not `serde_json` keeps their order. That
        // matters because the hash of the text names the index on disk.
        let IndexOptions { keep_missing, ignore_case, through_arrays } = index.options;
        json!({"fields": fields, "ignore_case": ignore_case, "keep_missing": keep_missing, "through_arrays": through_arrays})
    }
}

impl fmt::Display for IndexFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Value::from(self.clone()).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_definition_has_one_text_and_survives_its_words() {
        let all = r#"{"fields":["group","/a"],"ignore_case":true,"keep_missing":true,"through_arrays":true}"#;
        for (sent, shown) in [
            (json!("/a"), r#"["/a"]"#),
            (json!(["group", "/a", "", "/c"]), r#"["group","/a","","/c"]"#),
            (json!({"fields": ["/a"], "keep_missing": false, "through_arrays": false}), r#"["/a"]"#),
            (json!({"ignore_case": true, "fields": ["group", "/a"]}), all),
        ] {
            let index = IndexFields::try_from(sent).unwrap();
            assert_eq!(serde_json::to_string(&index).unwrap(), shown);
            assert_eq!(serde_json::from_str::<IndexFields>(shown).unwrap(), index);
            assert_eq!(index.is_plain(), shown == r#"["/a"]"#);
            assert_eq!(IndexFields::of_words(index.words()), Ok(index));
        }
    }

    #[test]
    fn what_is_no_definition_is_refused() {
        for (sent, error) in [
            (json!({}), FieldsError::Options),
            (json!({"fields": ["/a"], "unique": true}), FieldsError::Options),
            (json!({"fields": ["/a"], "ignore_case": 1}), FieldsError::Options),
            (json!({"fields": {"fields": ["/a"]}}), FieldsError::Count),
            (json!(["group"]), FieldsError::Count),
            (json!(["/a", "group"]), FieldsError::Syntax),
            (json!(["/a", "ignore_case"]), FieldsError::Syntax),
        ] {
            assert_eq!(IndexFields::try_from(sent), Err(error));
        }
    }
}
