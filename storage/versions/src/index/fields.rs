//! The definition of an index.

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
/// In JSON it is a list of JSON Pointers (RFC 6901) if it has no option, and otherwise an object with `fields` and all options.
/// The hash of this JSON names the index on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub struct IndexFields {
    fields: Arc<[Field]>,
    is_grouped: bool,
    options: IndexOptions,
}

/// A JSON Pointer, the names in it, and how its values are read.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Field {
    pointer: String,
    pub(super) names: Vec<String>,
    pub(super) ignores_case: bool,
    pub(super) leads_through_arrays: bool,
}

/// Why a value is no index. The message says what is allowed.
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

    /// Checks the fields: pointers, before which the word `group` may stand.
    pub fn new(fields: &[String], options: IndexOptions) -> Result<Self, FieldsError> {
        let is_grouped = fields.first().is_some_and(|first| first == GROUP);
        let pointers = &fields[usize::from(is_grouped)..];
        let is_repeated = |(place, pointer)| pointers[..place].contains(pointer);
        if !(1..=Self::MAX).contains(&pointers.len()) || pointers.iter().enumerate().any(is_repeated) {
            return Err(FieldsError::Count);
        }
        let fields = pointers.iter().map(|pointer| Field::new(pointer, options)).collect::<Result<_, _>>()?;
        Ok(Self { fields, is_grouped, options })
    }

    /// The pointers.
    pub fn pointers(&self) -> impl ExactSizeIterator<Item = &str> {
        self.fields.iter().map(|field| field.pointer.as_str())
    }

    /// The fields as a client writes them: the pointers, after the word `group` if the index has it.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        self.is_grouped.then_some(GROUP).into_iter().chain(self.pointers())
    }

    /// Whether its entries begin with the group of their key.
    pub fn is_grouped(&self) -> bool {
        self.is_grouped
    }

    /// The options.
    pub fn options(&self) -> IndexOptions {
        self.options
    }

    /// Whether it has only pointers. Any other index needs cluster version 9.
    pub fn is_plain(&self) -> bool {
        !self.is_grouped && self.options == IndexOptions::NONE
    }

    /// The form in which it travels between nodes: the fields, and then the names of the options that it has.
    pub fn words(&self) -> Vec<String> {
        let options = self.options.named().into_iter().filter_map(|(name, is_on)| is_on.then_some(name));
        self.fields().map(str::to_owned).chain(options.map(str::to_owned)).collect()
    }

    /// Reads [words](Self::words).
    pub fn of_words(mut words: Vec<String>) -> Result<Self, FieldsError> {
        let mut options = IndexOptions::NONE;
        for name in IndexOptions::NAMES.into_iter().rev() {
            options.set(name, words.pop_if(|last| *last == name).is_some())?;
        }
        Self::new(&words, options)
    }

    /// A value of a query in the form that the entries have. `None` if that is too long.
    pub fn compared(&self, value: Literal) -> Option<Literal> {
        if self.options.ignore_case { value.folded() } else { Some(value) }
    }

    pub(super) fn all(&self) -> &[Field] {
        &self.fields
    }

    /// Whether a value is in the index although it lacks the field at this place.
    pub(super) fn may_lack(&self, place: usize) -> bool {
        self.options.keep_missing && place > 0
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
        let (fields, options) = match definition {
            Value::Object(mut members) => {
                let (fields, mut options) = (members.remove("fields"), IndexOptions::default());
                for (name, value) in &members {
                    options.set(name, value.as_bool().ok_or(FieldsError::Options)?)?;
                }
                (fields.ok_or(FieldsError::Options)?, options)
            }
            fields => (fields, IndexOptions::NONE),
        };
        match fields {
            Value::String(only) => Self::new(&[only], options),
            list => Self::new(&Vec::<String>::deserialize(list).map_err(|_| FieldsError::Count)?, options),
        }
    }
}

impl From<IndexFields> for Value {
    fn from(index: IndexFields) -> Self {
        let fields = Self::from_iter(index.fields());
        if index.options == IndexOptions::NONE {
            return fields;
        }
        // The names are sorted, so the text is the same whether or not `serde_json` keeps their order.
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
